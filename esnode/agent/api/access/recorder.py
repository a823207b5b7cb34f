"""Records each accepted change with its caller, and counts and records refused requests.

Refusals stay out of the timeline and are limited in the audit log. Both drop their oldest entries,
so an unauthenticated client could otherwise erase them.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import structlog
import trio

from esnode.agent.api.access.requests import Origin, Outcome
from esnode.federation.events import ClusterEvents
from esnode.model.codes import EventCode, EventMessage
from esnode.model.routes.route import Interface, Route

log = structlog.get_logger("esnode.control")

WINDOW_SECONDS = 600.0
RECORDS_PER_INTERFACE_MAX = 20
"""Refusals recorded in one window. A flood over TCP thus hides no refusal on the socket."""
RECORDS_PER_CALLER_MAX = 5
_TEXT_CHARACTERS_MAX = 300


class _RefusalLimit:
    """Decides which refusals of one interface are recorded."""

    def __init__(self) -> None:
        self._window_ends_at = -math.inf
        self._recorded: Counter[Origin] = Counter()
        self._skipped_count = 0

    def admit(self, origin: Origin, now: float) -> int | None:
        """Return how many refusals were skipped since the last record; None to skip this one."""
        if now >= self._window_ends_at:
            self._window_ends_at = now + WINDOW_SECONDS
            self._recorded.clear()
        if (
            self._recorded.total() >= RECORDS_PER_INTERFACE_MAX
            or self._recorded[origin] >= RECORDS_PER_CALLER_MAX
        ):
            self._skipped_count += 1
            return None
        self._recorded[origin] += 1
        skipped_count, self._skipped_count = self._skipped_count, 0
        return skipped_count


class AccessRecorder:
    """Writes the records of changes and refusals, for all interfaces."""

    def __init__(self, events: ClusterEvents) -> None:
        self._events = events
        self._limits = {interface: _RefusalLimit() for interface in Interface}
        self.refusals_total = {interface.value: 0 for interface in Interface}
        self._audit: Callable[..., Awaitable[None]] | None = None

    def start_auditing(self, audit: Callable[..., Awaitable[None]]) -> None:
        """Write to the audit log too. Call once the agent has locked its state directory."""
        self._audit = audit

    async def record_change(
        self, origin: Origin, route: Route[Any], outcome: Outcome, status: int
    ) -> None:
        """Record a change. After a server error, it may have taken effect in part."""
        line = f"{origin} {route.change} {_one_line(outcome.subject)}".rstrip()
        if status >= 500:
            line += " (the request ended with an error)"
        if route.adds_event:
            self._events.add(
                "request", "request", reason=EventMessage(line, EventCode.USER_COMMAND)
            )
        about = [_one_line(subject) for subject in outcome.about]
        await self._write(line, origin, route=route.name, about=about, status=status)

    async def record_refusal(
        self, origin: Origin, route: Route[Any] | None, status: int = 403
    ) -> None:
        """Count a refusal, and record it within the limits.

        The record has the route's name in place of the path, into which a client may put a token.
        """
        self.refusals_total[origin.interface] += 1
        skipped_count = self._limits[origin.interface].admit(origin, trio.current_time())
        if skipped_count is None:
            return
        name = None if route is None else route.name
        line = f"refused {name or 'a request'} from {origin} ({origin.interface}, status {status})"
        if skipped_count:
            line += f"; earlier refusals that were only counted: {skipped_count}"
        await self._write(
            line, origin, route=name, about=["refused"], status=status, skipped_count=skipped_count
        )

    async def _write(self, line: str, origin: Origin, **fields: object) -> None:
        line = _one_line(line, 3 * _TEXT_CHARACTERS_MAX)
        if self._audit is None:
            log.info("control", line=line)
            return
        await self._audit(
            line,
            by=origin.user and _one_line(origin.user),
            uid=origin.uid,
            interface=origin.interface.value,
            address=origin.address,
            **fields,
        )


def _one_line(text: str, characters_max: int = _TEXT_CHARACTERS_MAX) -> str:
    """Make a client's text safe for terminals and logs."""
    return "".join(char if char.isprintable() else " " for char in text[:characters_max])
