"""An httpx transport with one overall deadline. Import lazily: it loads httpx and httpcore."""

import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import httpcore
import httpx

Remaining = Callable[[], float]
"""Seconds until the deadline."""


class DeadlineTransport(httpx.BaseTransport):
    """A single-connection transport whose socket operations share one deadline."""

    def __init__(self, remaining_seconds: Remaining, tls: ssl.SSLContext | None) -> None:
        self._pool = httpcore.ConnectionPool(
            ssl_context=tls,
            max_connections=1,
            max_keepalive_connections=1,
            network_backend=_DeadlineNetwork(remaining_seconds),
        )

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request and return a streaming response."""
        with _mapped_errors():
            response = self._pool.handle_request(
                httpcore.Request(
                    method=request.method,
                    url=httpcore.URL(
                        scheme=request.url.raw_scheme,
                        host=request.url.raw_host,
                        port=request.url.port,
                        target=request.url.raw_path,
                    ),
                    headers=request.headers.raw,
                    content=request.stream,
                )
            )
        return httpx.Response(
            status_code=response.status,
            headers=response.headers,
            stream=_Body(response),
            extensions=response.extensions,
        )

    def close(self) -> None:
        """Close the pooled connection."""
        self._pool.close()


class _Body(httpx.SyncByteStream):
    """A response body whose errors are those of httpx."""

    def __init__(self, response: httpcore.Response) -> None:
        self._response = response

    def __iter__(self) -> Iterator[bytes]:
        with _mapped_errors():
            yield from self._response.iter_stream()

    def close(self) -> None:
        self._response.close()


class _DeadlineNetwork(httpcore.NetworkBackend):
    """Opens connections that use the shared deadline in place of their own timeouts."""

    def __init__(self, remaining_seconds: Remaining) -> None:
        self._remaining_seconds = remaining_seconds
        self._network = httpcore.SyncBackend()

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[Any] | None = None,
    ) -> httpcore.NetworkStream:
        stream = self._network.connect_tcp(
            host,
            port,
            timeout=_timeout_seconds(self._remaining_seconds),
            local_address=local_address,
            socket_options=socket_options,
        )
        return _DeadlineStream(stream, self._remaining_seconds)


class _DeadlineStream(httpcore.NetworkStream):
    """A connection whose every operation times out at the shared deadline."""

    def __init__(self, stream: httpcore.NetworkStream, remaining_seconds: Remaining) -> None:
        self._stream = stream
        self._remaining_seconds = remaining_seconds

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._stream.read(max_bytes, timeout=_timeout_seconds(self._remaining_seconds))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        self._stream.write(buffer, timeout=_timeout_seconds(self._remaining_seconds))

    def close(self) -> None:
        self._stream.close()

    def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> httpcore.NetworkStream:
        stream = self._stream.start_tls(
            ssl_context, server_hostname, timeout=_timeout_seconds(self._remaining_seconds)
        )
        return _DeadlineStream(stream, self._remaining_seconds)

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)


def _timeout_seconds(remaining_seconds: Remaining) -> float:
    """Return the remaining seconds.

    Raises:
        httpcore.ReadTimeout: the deadline passed. (A socket timeout of 0 means non-blocking.)
    """
    seconds = remaining_seconds()
    if seconds <= 0:
        raise httpcore.ReadTimeout("the deadline has passed")
    return seconds


@contextmanager
def _mapped_errors() -> Iterator[None]:
    """Turn httpcore's failures into httpx's, as httpx's own transport does."""
    try:
        yield
    except httpcore.TimeoutException as error:
        raise httpx.ReadTimeout(str(error)) from error
    except httpcore.NetworkError as error:
        raise httpx.NetworkError(str(error)) from error
    except (httpcore.ProtocolError, httpcore.UnsupportedProtocol) as error:
        raise httpx.ProtocolError(str(error)) from error
