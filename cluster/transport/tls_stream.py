"""TLS over a TCP stream, many records at a time.

Its own file because it is the one place that feeds OpenSSL. `trio.SSLStream` gives one record of 16
KiB for each turn of its scheduler, which bounds a checkpoint's rate by the interpreter; here all
records that have come are decrypted in one go. One task at a time reads or writes, as questions and
answers alternate. It must not know what the bytes mean, nor whose certificates are good.
"""

import contextlib
import ssl

import trio

TRANSPORT_BYTES = 128 * 1024
"""Taken from the socket at once, at most: so much is held of what a peer sends."""
_RECORD_BYTES = 16 * 1024
"""What one TLS record holds. Source: RFC 8446, section 5.1."""


class TlsStream:
    """One end of a TLS connection. A broken one raises as trio's streams do."""

    def __init__(
        self, transport: trio.SocketStream, context: ssl.SSLContext, *, server_side: bool
    ) -> None:
        self._transport = transport
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._error: ssl.SSLError | None = None
        """Met behind good records; OpenSSL tells it once."""

    @property
    def peer_certificate(self) -> bytes | None:
        """What the other end has shown, in DER; None before the handshake."""
        return self._tls.getpeercert(binary_form=True)

    async def do_handshake(self) -> None:
        """Shake hands.

        Raises:
            trio.BrokenResourceError: its cause says why.
        """
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                await self._fill()
            except ssl.SSLError as error:
                with contextlib.suppress(trio.BrokenResourceError):
                    await self._flush()  # the alert that tells the other end why
                raise trio.BrokenResourceError from error
            else:
                await self._flush()
                return

    async def send_all(self, data: bytes | bytearray) -> None:
        """Send all of it; cancelled half-way, the connection is of no more use.

        Raises:
            trio.BrokenResourceError: its cause says why.
        """
        try:
            self._tls.write(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError from error
        await self._flush()

    async def receive_some(self) -> bytes:
        """What has come, at least a byte; empty once the other end has closed.

        Raises:
            trio.BrokenResourceError: its cause says why.
        """
        while True:
            records = self._read_records()
            if records is not None:
                return records
            await self._flush()
            await self._fill()

    def _read_records(self) -> bytes | None:
        """All that is whole here, decrypted; None where nothing is."""
        if self._error is not None:
            raise trio.BrokenResourceError from self._error
        records: list[bytes] = []
        try:
            while record := self._tls.read(_RECORD_BYTES):
                records.append(record)
        except ssl.SSLWantReadError:
            return b"".join(records) if records else None
        except ssl.SSLEOFError:
            pass  # closed without a good-bye, for which nobody waits
        except ssl.SSLError as error:
            self._error = error
            if not records:
                raise trio.BrokenResourceError from error
        return b"".join(records)

    async def _flush(self) -> None:
        data = self._outgoing.read()
        if data:
            await self._transport.send_all(data)

    async def _fill(self) -> None:
        data = await self._transport.receive_some(TRANSPORT_BYTES)
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    async def aclose(self) -> None:
        """Close at once: nobody waits for a good-bye."""
        await trio.aclose_forcefully(self._transport)
