"""Delivers alerts to Alertmanager and webhooks, with a bounded queue and bounded retries."""

import contextlib
import json
import logging
from collections import Counter
from collections.abc import Sequence
from urllib.parse import urlsplit

import trio

from cluster.base.structs import dataclass
from esnode.runtime.clock import unix_seconds
from esnode.runtime.times import utc_text

QUEUE_MAX = 1000
RETRY_SECONDS = (1.0, 2.0, 4.0, 8.0)
"""The delay before each retry of a failed delivery."""
TIMEOUT_SECONDS = 10.0
RESEND_SECONDS = 60.0
"""Alertmanager resolves an alert after four missed repeats, as it does with Prometheus."""
_API_PATH = "/api/v2/alerts"


@dataclass(frozen=True, slots=True, kw_only=True)
class Notification:
    """A firing or resolved alert."""

    labels: dict[str, str]
    summary: str
    description: str
    started_unix_seconds: float
    ended_unix_seconds: float | None = None

    @property
    def status(self) -> str:
        """``firing`` or ``resolved``."""
        return "firing" if self.ended_unix_seconds is None else "resolved"

    @property
    def line(self) -> str:
        """The alert as one line of text."""
        return f"[{self.labels['severity']}, {self.status}] {self.summary} ({self.description})"

    def document(self, now: float) -> dict[str, object]:
        """Return the alert in Alertmanager's format."""
        return {
            "labels": self.labels,
            "annotations": {"summary": self.summary, "description": self.description},
            "startsAt": utc_text(self.started_unix_seconds),
            "endsAt": utc_text(self.ended_unix_seconds or now + 4 * RESEND_SECONDS),
        }


class Receiver:
    """One URL and its queue. A slow receiver delays neither policies nor other receivers."""

    def __init__(
        self, url: str, *, is_alertmanager: bool, retry_seconds: Sequence[float] = RETRY_SECONDS
    ) -> None:
        parts = urlsplit(url)
        if is_alertmanager:
            parts = parts._replace(path=parts.path.rstrip("/").removesuffix(_API_PATH) + _API_PATH)
        self._url = parts.geturl()
        self._host = parts.netloc.rpartition("@")[2]  # the rest of the URL may be a secret
        self._retry_seconds = retry_seconds
        self._sender, self._queue = trio.open_memory_channel[Notification](QUEUE_MAX)
        self.is_alertmanager = is_alertmanager
        self.results: Counter[str] = Counter()
        """Notification counts, by "delivered" or "dropped"."""
        self.error = ""
        """Why the last delivery failed; empty if it succeeded."""

    def send(self, notification: Notification) -> None:
        """Queue a notification, or count it as dropped."""
        try:
            self._sender.send_nowait(notification)
        except trio.WouldBlock:
            self.results["dropped"] += 1

    async def run(self) -> None:
        """Deliver notifications in order and in batches, until cancelled."""
        async for first in self._queue:
            batch = [first]
            with contextlib.suppress(trio.WouldBlock):
                while True:
                    batch.append(self._queue.receive_nowait())
            for delay in (0.0, *self._retry_seconds):
                await trio.sleep(delay)
                failure, may_retry = await self._post(self._body(batch))
                if not may_retry:
                    break
            self._record_failure(failure)
            self.results["dropped" if failure else "delivered"] += len(batch)

    async def deliver(self, batch: list[Notification]) -> bool:
        """Try once, without the queue, and return whether the receiver accepted the batch."""
        failure, _ = await self._post(self._body(batch))
        self._record_failure(failure)
        return not failure

    def _record_failure(self, failure: str) -> None:
        self.error = f"cannot deliver alerts to {self._host}: {failure}" if failure else ""

    def _body(self, batch: list[Notification]) -> object:
        now = unix_seconds()
        if self.is_alertmanager:
            return [alert.document(now) for alert in batch]
        text = "\n".join(alert.line for alert in batch)
        return {
            "schema": "esnode.alerts/1",
            # Chat services read <...> as a link or a mention.
            "text": text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;"),
            "alerts": [{"status": alert.status} | alert.document(now) for alert in batch],
        }

    async def _post(self, body: object) -> tuple[str, bool]:
        """Send one request. Return the failure (empty on success), and whether a retry
        may succeed.
        """
        import httpx

        logging.getLogger("httpx").setLevel(logging.WARNING)  # it logs whole URLs
        headers = {"Content-Type": "application/json"}
        try:
            with trio.fail_after(TIMEOUT_SECONDS):
                client = await trio.to_thread.run_sync(httpx.AsyncClient)  # loads certificates
                request = client.stream(
                    "POST", self._url, content=json.dumps(body), headers=headers
                )
                async with client, request as response:
                    status = response.status_code
        except (trio.TooSlowError, httpx.TimeoutException):
            return "timed out", True
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError, ImportError) as error:
            return type(error).__name__, True  # the last two come from unusable proxy settings
        failure = "" if status < 300 else f"HTTP {status}"
        may_retry = status >= 500 or status in (408, 429)
        return failure, may_retry
