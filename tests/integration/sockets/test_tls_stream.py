"""A TLS connection over a real socket pair detects bytes that were changed in transit."""

import ssl

import pytest
import trio
import trustme

from cluster.transport.connection import handshake


class CorruptingStream:
    """A socket stream that corrupts the last bytes of each read while `is_corrupting` is set."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self.is_corrupting = False

    async def send_all(self, data: bytes) -> None:
        await self._stream.send_all(data)

    async def receive_some(self, count: int | None = None) -> bytes:
        data = await self._stream.receive_some(count)
        return data[:-1] + bytes([data[-1] ^ 1]) if self.is_corrupting else bytes(data)


async def test_tampered_tls_record_raises_even_after_valid_records() -> None:
    authority = trustme.CA()
    serving, calling = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
    )
    authority.issue_cert("node").configure_cert(serving)
    authority.configure_trust(calling)
    calling.check_hostname = False
    one, two = trio.socket.socketpair()
    way_in = CorruptingStream(trio.SocketStream(one))
    server = trio.SSLStream(way_in, serving, server_side=True, https_compatible=True)
    client = trio.SSLStream(trio.SocketStream(two), calling, https_compatible=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(handshake, server)
        nursery.start_soon(handshake, client)

    await client.send_all(b"good")
    await client.send_all(b"changed")
    await trio.sleep(0.05)  # so that the server receives both records in one read
    way_in.is_corrupting = True

    assert await server.receive_some() == b"good"
    for _ in range(2):
        with pytest.raises(trio.BrokenResourceError):
            await server.receive_some()
    one.close()
    two.close()
