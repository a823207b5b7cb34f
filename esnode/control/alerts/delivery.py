"""Delivers alerts to Alertmanager and webhooks, with a bounded queue and bounded retries."""

import contextlib
import math
from collections import Counter
from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import urlsplit

import trio

from cluster.base.structs import dataclass
from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.config import Config
from esnode.control.alerts.formats import (
    ALERTMANAGER,
    NTFY,
    WEBHOOK,
    Entry,
    format_of,
    is_ntfy_answer,
)
from esnode.control.alerts.post import Answer, post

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
    is_notice: bool = False
    """It reports that a job has ended, and so neither fires nor resolves."""

    @property
    def status(self) -> str:
        """``firing``, ``resolved``, or ``ended`` for a notice."""
        if self.is_notice:
            return "ended"
        return "firing" if self.ended_unix_seconds is None else "resolved"

    @property
    def line(self) -> str:
        """The alert as one line of text."""
        if self.is_notice:
            return self.summary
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
        self.configured_url = url
        self.url = parts._replace(fragment="").geturl()
        known_format = ALERTMANAGER if is_alertmanager else format_of(url)
        self.format = known_format or WEBHOOK
        self._may_be_ntfy = known_format is None
        """Nothing in the URL of a site's own ntfy server identifies it, but its answer does."""
        self._wait_until = 0.0
        """The end of the receiver's `Retry-After`."""
        self.attempted_at = 0.0
        self.host = parts.netloc.rpartition("@")[2]  # the rest of the URL may be a secret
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
            failures = 0
            while batch and failures <= len(self._retry_seconds):
                await trio.sleep(self._retry_seconds[failures - 1] if failures else 0)
                await trio.sleep_until(self._wait_until)
                count, answer = await self.deliver_some(batch)
                self.results += Counter(delivered=count)
                batch = batch[count:]
                failures = 1 if count else failures + 1
                if not answer.may_retry:
                    break
            self.results += Counter(dropped=len(batch))

    async def deliver(self, batch: list[Notification]) -> bool:
        """Try once, without the queue, and return whether the receiver accepted the batch."""
        _, answer = await self.deliver_some(batch)
        return not answer.failure

    async def deliver_some(self, batch: Sequence[Notification]) -> tuple[int, Answer]:
        """Send the batch in as many messages as it needs, and stop at the first failure.

        Returns how many of the first notifications were accepted, and the last answer.
        """
        if (seconds := self._wait_until - trio.current_time()) > 0:
            return 0, Answer(f"it has asked to wait for another {math.ceil(seconds)} s")
        entries = [_entry_of(alert) for alert in batch]
        accepted = 0
        count_max = len(entries)
        answer = Answer("")
        while remaining := entries[accepted : accepted + count_max]:
            count = self.format.count_fitting(remaining)
            message = self.format.render(remaining[:count])
            answer = await post(self.url, message, TIMEOUT_SECONDS)
            if self._may_be_ntfy and is_ntfy_answer(answer.text):
                self.format = NTFY
                self._may_be_ntfy = False
            elif answer.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE and count > 1:
                count_max = count // 2
            elif answer.failure:
                self._wait_until = trio.current_time() + answer.retry_after_seconds
                break
            else:
                accepted += count
        # A rate limit in the middle of a large batch is routine: the rest follows.
        is_paced = accepted > 0 and answer.status == HTTPStatus.TOO_MANY_REQUESTS
        failure = "" if is_paced else answer.failure
        self.error = f"cannot deliver alerts to {self.host}: {failure}" if failure else ""
        self.attempted_at = trio.current_time()
        return accepted, answer


def make_receivers(config: Config) -> list[Receiver]:
    """Return a receiver for each configured URL."""
    return [
        *(Receiver(url, is_alertmanager=True) for url in dict.fromkeys(config.alertmanager_url)),
        *(Receiver(url, is_alertmanager=False) for url in dict.fromkeys(config.alert_webhook_url)),
    ]


def _entry_of(alert: Notification) -> Entry:
    is_urgent = alert.status == "firing" and alert.labels["severity"] == "critical"
    return Entry(alert.line, alert.document(unix_seconds()), alert.status, is_urgent)
