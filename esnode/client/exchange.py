"""One HTTP request and its response, over a Unix socket or TCP, under one deadline.

Commands start for a single request, and importing httpx would take a quarter of their time. This
module therefore uses h11, the parser beneath httpx. It reads no proxy variables, and follows no
redirect. A failed exchange raises an `OSError`, and a missed deadline a `TimeoutError`.
"""

import socket
import zlib
from binascii import b2a_base64
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from string import punctuation
from typing import NamedTuple
from urllib.parse import SplitResult, quote, unquote_to_bytes

import h11

from esnode.base.clock import monotonic_seconds

_READ_BYTES = 256 * 1024
_HEAD_BYTES_MAX = 100 * 1024
"""The status line and the headers together. A proxy can add long cookies."""
_GZIP_FORMAT = 16 + zlib.MAX_WBITS


class UntrustedCertificate(OSError):
    """The server's certificate was rejected. The text gives the reason."""


class Deadline:
    """The time at which an exchange fails. Its owner may move that time."""

    def __init__(self, seconds: float) -> None:
        self.at_seconds = monotonic_seconds() + seconds

    def remaining_seconds(self) -> float:
        """Return the timeout of the next socket operation, or raise `TimeoutError`."""
        seconds = self.at_seconds - monotonic_seconds()
        if seconds <= 0:  # a timeout of 0 would make the socket non-blocking
            raise TimeoutError
        return seconds


class Response(NamedTuple):
    """A response with its whole body."""

    status_code: int
    content: bytes

    @property
    def text(self) -> str:
        """The decoded body. An agent sends only UTF-8."""
        return self.content.decode(errors="replace")


class OpenResponse(NamedTuple):
    """A response whose body is still arriving."""

    status_code: int
    headers: Mapping[str, str]
    """By their names in lower case."""
    chunks: Iterator[bytes]

    def read(self) -> Response:
        """Wait for the whole body."""
        return Response(self.status_code, b"".join(self.chunks))

    def lines(self) -> Iterator[str]:
        """Yield each complete line of the body as soon as it has arrived."""
        rest = b""
        for chunk in self.chunks:
            *lines, rest = (rest + chunk).split(b"\n")
            yield from (line.removesuffix(b"\r").decode(errors="replace") for line in lines)


def connect_unix(path: str, deadline: Deadline) -> socket.socket:
    """Connect to a Unix socket."""
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(deadline.remaining_seconds())
        connection.connect(path)
    except BaseException:
        connection.close()
        raise
    return connection


def connect_tcp(url: SplitResult, deadline: Deadline) -> socket.socket:
    """Connect to a URL's host. HTTPS trusts the system, `SSL_CERT_FILE` and `SSL_CERT_DIR`."""
    is_https = url.scheme == "https"
    default_port = 443 if is_https else 80
    address = url.hostname, default_port if url.port is None else url.port
    connection = socket.create_connection(address, deadline.remaining_seconds())
    if not is_https:
        return connection

    import ssl

    from esnode.base.tls import client_context

    with connection:  # the TLS socket takes over its file descriptor
        context = client_context()
        connection.settimeout(deadline.remaining_seconds())
        try:
            return context.wrap_socket(connection, server_hostname=url.hostname)
        except ssl.SSLCertVerificationError as error:
            raise UntrustedCertificate(error.verify_message) from None


def send_request(
    connection: socket.socket,
    deadline: Deadline,
    method: str,
    url: SplitResult,
    headers: Mapping[str, str],
    body: bytes = b"",
) -> OpenResponse:
    """Send a request, and wait for the response's headers. The caller closes the connection."""
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_HEAD_BYTES_MAX)
    fields = _url_headers(url) | dict(headers)
    if body:
        fields["Content-Length"] = str(len(body))
    try:
        head = h11.Request(
            method=method,
            target=_target(url),
            headers=[(name.encode(), value.encode()) for name, value in fields.items()],
        )
    except h11.LocalProtocolError as error:
        raise OSError(f"invalid request: {error}") from None
    request = http.send(head) + http.send(h11.Data(body)) + http.send(h11.EndOfMessage())
    with suppress(ConnectionError):  # a server can refuse a request before it has read the body
        _send_all(connection, deadline, request)

    def next_event() -> object:
        return _next_event(http, connection, deadline)

    while not isinstance(response := next_event(), h11.Response):
        pass  # an informational response
    received = {name.decode(): value.decode("latin-1") for name, value in response.headers}
    chunks = _body(next_event)
    if received.get("content-encoding", "").lower() == "gzip":
        chunks = _decompressed(chunks)
    return OpenResponse(response.status_code, received, chunks)


def _target(url: SplitResult) -> str:
    """Return the path and the query, with spaces and non-ASCII characters escaped."""
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    return quote(target, safe=punctuation, errors="surrogateescape")


def _url_headers(url: SplitResult) -> dict[str, str]:
    """Return the headers of every request, with the URL's host and login."""
    host = url.netloc.rpartition("@")[2]
    headers = {
        "Host": host if host.isascii() else host.encode("idna").decode(),
        "Accept": "*/*",
        "Accept-Encoding": "gzip",
        "User-Agent": "esnode",
    }
    if url.username or url.password:
        login = unquote_to_bytes(f"{url.username}:{url.password or ''}")
        headers["Authorization"] = f"Basic {b2a_base64(login, newline=False).decode()}"
    return headers


def _send_all(connection: socket.socket, deadline: Deadline, data: bytes) -> None:
    """Send all of `data`. With TLS, `sendall` would give each part a timeout of its own."""
    rest = memoryview(data)
    while rest:
        connection.settimeout(deadline.remaining_seconds())
        rest = rest[connection.send(rest) :]


def _next_event(http: h11.Connection, connection: socket.socket, deadline: Deadline) -> object:
    """Read until the next part of the response is complete."""
    try:
        while (event := http.next_event()) is h11.NEED_DATA:
            connection.settimeout(deadline.remaining_seconds())
            data = connection.recv(_READ_BYTES)
            if not data and http.their_state is h11.SEND_RESPONSE:
                raise ConnectionError("the server disconnected without a response")
            http.receive_data(data)
    except h11.RemoteProtocolError as error:
        raise ConnectionError(str(error)) from None
    return event


def _body(next_event: Callable[[], object]) -> Iterator[bytes]:
    while isinstance(event := next_event(), h11.Data):
        yield bytes(event.data)


def _decompressed(chunks: Iterable[bytes]) -> Iterator[bytes]:
    decompressor = zlib.decompressobj(_GZIP_FORMAT)
    try:
        yield from map(decompressor.decompress, chunks)
    except zlib.error as error:
        raise ConnectionError(f"invalid gzip data: {error}") from None
    if not decompressor.eof:
        raise ConnectionError("the gzip data is incomplete")
