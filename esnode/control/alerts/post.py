"""Posts one message to an alert receiver."""

import logging
import ssl
from email.utils import parsedate_to_datetime
from typing import NamedTuple

import trio

from esnode.base.clock import unix_seconds
from esnode.base.tls import load_context, why_untrusted
from esnode.control.alerts.formats import Message

RETRY_AFTER_SECONDS_MAX = 3600.0
_ANSWER_BYTES_MAX = 2000


class Answer(NamedTuple):
    """The result of one request."""

    failure: str
    """Empty on success. Safe to publish: it has no part of the URL or of the receiver's text."""
    status: int | None = None
    """None if the receiver did not answer."""
    text: str = ""
    """The start of the body, which may repeat the URL's secret."""
    retry_after_seconds: float = 0.0

    @property
    def may_retry(self) -> bool:
        """Whether the same request may succeed later."""
        return self.status is None or self.status >= 500 or self.status in (408, 429)


async def post(url: str, message: Message, timeout_seconds: float) -> Answer:
    """Send one request. A failure is part of the answer."""
    import httpx

    def trusted_authorities() -> ssl.SSLContext:
        # The bundled authorities serve a container that has none; the system's, a site's own.
        context = httpx.create_ssl_context()
        context.load_default_certs()
        return context

    def make_client() -> httpx.AsyncClient:
        return httpx.AsyncClient(verify=load_context(trusted_authorities), timeout=timeout_seconds)

    logging.getLogger("httpx").setLevel(logging.WARNING)  # it logs whole URLs
    response: httpx.Response | None = None
    body = b""
    try:
        with trio.fail_after(timeout_seconds):
            client = await trio.to_thread.run_sync(make_client)  # loads certificates
            headers = {**message.headers, "Accept-Encoding": "identity"}
            request = client.stream("POST", url, content=message.body, headers=headers)
            async with client, request as response:
                async for chunk in response.aiter_raw():
                    body += chunk
                    if len(body) >= _ANSWER_BYTES_MAX:
                        break
    except trio.TooSlowError, httpx.TimeoutException:
        if response is None:
            return Answer("timed out")
    # The last two come from unusable proxy settings.
    except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError, ImportError) as error:
        if response is None:
            return Answer(why_untrusted(error) or _describe(error))
    assert response is not None
    status = response.status_code
    return Answer(
        failure="" if status < 300 else f"HTTP {status}",
        status=status,
        text=body[:_ANSWER_BYTES_MAX].decode(errors="replace"),
        retry_after_seconds=retry_after_seconds(response.headers.get("Retry-After", "")),
    )


def retry_after_seconds(header: str) -> float:
    """Read `Retry-After`, which is a number of seconds or a date. Anything else is no wait."""
    try:
        seconds = float(header)
    except ValueError:
        try:
            seconds = parsedate_to_datetime(header).timestamp() - unix_seconds()
        except ValueError, OverflowError:
            return 0.0
    return min(seconds, RETRY_AFTER_SECONDS_MAX) if seconds > 0 else 0.0


def _describe(error: BaseException) -> str:
    """Name the cause. The text of an httpx error may contain the URL, so it is not used."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, OSError) and cause.strerror:
            # trio appends the address to the system's message.
            return cause.strerror.rpartition(": ")[2].lower()
        if isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        else:
            cause = cause.__cause__ or cause.__context__
    return type(error).__name__
