"""Says whether alerts arrive: a condition for each failing receiver, and a test alert."""

import re
from collections.abc import Iterator, Sequence
from urllib.parse import unquote, urlsplit

import trio

from cluster.status.conditions import Condition, ConditionKind
from esnode.agent.api.access.requests import caller_name
from esnode.agent.api.web import Request
from esnode.base.clock import unix_seconds
from esnode.config.values import MASK
from esnode.control.alerts.delivery import Notification, Receiver
from esnode.control.alerts.formats import NTFY, format_of
from esnode.model.documents.control import AlertTest, AlertTestResult
from esnode.model.routes.node import TEST_ALERT

FAILURE_SECONDS = 3600.0
"""How long a failure stays a condition if this node has nothing more to send."""
_SECRET_CHARACTERS_MIN = 4


def delivery_conditions(receivers: Sequence[Receiver]) -> Iterator[Condition]:
    """Yield a condition for each host to which the last delivery failed."""
    errors = {
        receiver.host: receiver.error
        for receiver in receivers
        if receiver.error and trio.current_time() - receiver.attempted_at < FAILURE_SECONDS
    }
    for host, error in errors.items():
        yield Condition.of(ConditionKind.ALERT_UNDELIVERED, error[0].upper() + error[1:], host)


async def answer_test_request(
    request: Request, receivers: Sequence[Receiver], node_name: str, gets_cluster_alerts: bool
) -> AlertTest:
    """Send a test alert to all receivers at once, and return their answers."""
    alert = Notification(
        labels={"alertname": "test-alert", "severity": "info", "node": node_name},
        summary=f"{node_name}: test alert from esnode",
        description=f"sent by {await caller_name(request)}; no action is needed",
        started_unix_seconds=unix_seconds(),
    )
    rows: dict[Receiver, AlertTestResult] = {}

    async def test(receiver: Receiver) -> None:
        _, answer = await receiver.deliver_some([alert])
        url = receiver.configured_url
        rows[receiver] = {
            "host": receiver.host,
            "format": receiver.format.name,
            "is_recognized_by_answer": receiver.format is NTFY and not format_of(url),
            "is_accepted": not answer.failure,
            "http_status": answer.status,
            "error": answer.failure or None,
            "answer": _without_secrets(answer.text, receiver.url),
        }

    async with trio.open_nursery() as nursery:
        for receiver in receivers:
            nursery.start_soon(test, receiver)
    listed = [rows[receiver] for receiver in receivers]
    return AlertTest(
        schema=TEST_ALERT.schema, receivers=listed, gets_cluster_alerts=gets_cluster_alerts
    )


def _without_secrets(text: str, url: str) -> str:
    """Mask the URL's parts: a receiver may repeat them, and a node operator may not know them."""
    parts = urlsplit(url)
    values = [pair.rpartition("=")[2] for pair in parts.query.split("&")]
    pieces = [parts.password or "", parts.username or "", *parts.path.split("/"), *values]
    secrets = {form for piece in pieces for form in (piece, unquote(piece))}
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _SECRET_CHARACTERS_MIN:
            text = re.sub(rf"(?<![A-Za-z]){re.escape(secret)}(?![A-Za-z])", MASK, text)
    return text
