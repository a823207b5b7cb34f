"""Names of release 0.1.0 whose implementation is gone. Reached only through `cluster._aliases`."""

import ssl

import trio

from cluster.transport.connection import handshake

TRANSPORT_BYTES = 128 * 1024


class TlsStream:
    """A wrapper around `trio.SSLStream`."""

    def __init__(
        self, transport: trio.SocketStream, context: ssl.SSLContext, *, server_side: bool
    ) -> None:
        self._stream = trio.SSLStream(
            transport, context, server_side=server_side, https_compatible=True
        )

    @property
    def peer_certificate(self) -> bytes | None:
        """The peer's certificate in DER, after the handshake."""
        certificate: bytes | None = self._stream.getpeercert(binary_form=True)
        return certificate

    async def do_handshake(self) -> None:
        await handshake(self._stream)

    async def send_all(self, data: bytes | bytearray) -> None:
        await self._stream.send_all(data)

    async def receive_some(self) -> bytes:
        return bytes(await self._stream.receive_some())

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)
