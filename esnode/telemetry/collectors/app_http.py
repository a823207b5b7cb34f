"""HTTP GET with an overall deadline.

httpx timeouts apply per read, so a trickling server could block a worker indefinitely. Only DNS
resolution is outside the deadline. httpx is imported lazily.
"""

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from esnode.model.readings.app import display_url
from esnode.telemetry.collectors.base import CollectFailed

if TYPE_CHECKING:
    import httpx

TIMEOUT_SECONDS = 2.0
"""The default deadline: a scrape that takes longer is of no use to a 5 s interval."""

BODY_LIMIT_BYTES = 8 * 1024 * 1024
"""vLLM with several models returns a few hundred kB."""

REDIRECTS_MAX = 3

_SCHEMES = ("http", "https")
_KEY_SEARCH_SECONDS = 30.0
"""A search for a key reads every process's sockets, so one that has failed is repeated rarely."""


class ConnectionRefused(CollectFailed):
    """Nothing listens on the port. After any other failure, the server may be alive and busy."""


class _Unauthorized(CollectFailed):
    """The server demands a key, or another key."""


class Scraper:
    """Fetches one URL over a persistent connection. Not thread-safe.

    The server is untrusted. One deadline covers the whole fetch, the body's size is limited, and
    redirects must stay on the server. Errors name the endpoint without its credentials.
    """

    def __init__(
        self,
        url: str,
        *,
        clock: Callable[[], float],
        timeout_seconds: float,
        body_limit_bytes: int,
        find_key: Callable[[str], str | None] | None = None,
    ) -> None:
        """`find_key` returns the bearer token for a URL, once its server has demanded one."""
        self._find_key = find_key
        self._key_search_due_at = -inf
        self._headers: dict[str, str] = {}
        self._url = url.strip()
        self._endpoint = display_url(url)
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._body_limit_bytes = body_limit_bytes
        self._client: httpx.Client | None = None
        self._deadline_at = 0.0

    def fetch(self) -> bytes:
        """Return the body of a 200 response; raise `CollectFailed` on any error or limit."""
        self._check_url()
        try:
            return self._fetch_once()
        except _Unauthorized:
            if self._find_key is None or self._clock() < self._key_search_due_at:
                raise
            self._key_search_due_at = self._clock() + _KEY_SEARCH_SECONDS
            if (key := self._find_key(self._url)) is None:
                raise
        self._headers = {"authorization": f"Bearer {key}"}
        return self._fetch_once()

    def _fetch_once(self) -> bytes:
        import httpx

        try:
            if self._client is None:
                self._client = self._make_client()
            self._deadline_at = self._clock() + self._timeout_seconds
            return self._follow(self._client, self._url)
        except httpx.TimeoutException:
            raise self._failed(f"no response within {self._timeout_seconds:g} s") from None
        except httpx.InvalidURL:
            # The exception may quote the URL, including a password.
            raise self._failed("invalid URL or redirect target") from None
        except (httpx.HTTPError, httpx.StreamError) as error:
            self._headers = {}  # another server may take the port
            self._key_search_due_at = -inf
            kind = ConnectionRefused if _is_refused(error) else CollectFailed
            raise self._failed(_format_error(error), kind) from None

    def close(self) -> None:
        """Close the connection."""
        if self._client is not None:
            self._client.close()
            self._client = None

    def remaining_seconds(self) -> float:
        """Return the time until the deadline; zero or negative once it has passed."""
        return self._deadline_at - self._clock()

    def _check_url(self) -> None:
        try:
            parts = urlsplit(self._url)
            is_usable = parts.scheme in _SCHEMES and bool(parts.hostname) and parts.port != 0
        except ValueError:
            is_usable = False
        if not is_usable:
            raise self._failed("not an http or https URL with a host")

    def _make_client(self) -> httpx.Client:

        import httpx

        from esnode.base.http_deadline import DeadlineTransport
        from esnode.base.tls import client_context

        url = httpx.URL(self._url)
        tls = client_context() if url.scheme == "https" else None
        transport = DeadlineTransport(self.remaining_seconds, tls)
        # Ignore proxy settings and .netrc: the endpoints are local.
        return httpx.Client(
            transport=transport,
            auth=(url.username, url.password) if url.userinfo else None,
            trust_env=False,
            follow_redirects=False,
            headers={
                "accept": "text/plain;version=0.0.4, text/plain;q=0.5",
                # A decompression bomb would bypass the body size limit.
                "accept-encoding": "identity",
                "user-agent": "esnode",
            },
        )

    def _follow(self, client: httpx.Client, url: str) -> bytes:
        """Fetch a URL, following redirects on the same server only."""
        for _ in range(REDIRECTS_MAX + 1):
            with client.stream("GET", url, headers=self._headers) as response:
                if not response.is_redirect:
                    return self._take_body(response)
                if response.next_request is None:
                    raise self._failed(f"status {response.status_code} without a Location header")
                target = response.next_request.url
                origin = response.request.url
            if (target.scheme, target.host, target.port) != (
                origin.scheme,
                origin.host,
                origin.port,
            ):
                raise self._failed("redirects to another server, which is not followed")
            url = str(target)
        raise self._failed(f"redirects more than {REDIRECTS_MAX} times")

    def _take_body(self, response: httpx.Response) -> bytes:
        if response.status_code != 200:
            status = f"status {response.status_code} {response.reason_phrase}".strip()
            kind = _Unauthorized if response.status_code == 401 else CollectFailed
            raise self._failed(status, kind)
        encoding = response.headers.get("content-encoding", "identity")
        if encoding != "identity":
            raise self._failed(f"the response is unexpectedly compressed ({encoding[:20]})")
        body = bytearray()
        for chunk in response.iter_raw():
            body += chunk
            if len(body) > self._body_limit_bytes:
                raise self._failed(f"the response is larger than {self._body_limit_bytes} bytes")
        return bytes(body)

    def _failed(self, what: str, kind: type[CollectFailed] = CollectFailed) -> CollectFailed:
        return kind(f"{self._endpoint}: {what}")


def _is_refused(error: BaseException | None) -> bool:
    """Httpx raises one error for a refusal, an unknown host and a bad certificate."""
    while error is not None and not isinstance(error, ConnectionRefusedError):
        error = error.__cause__ or error.__context__
    return error is not None


def _format_error(error: Exception) -> str:
    """Format an httpx error as one short line. These errors contain no URL."""
    text = " ".join(str(error).split())
    return f"{type(error).__name__}: {text[:200]}" if text else type(error).__name__
