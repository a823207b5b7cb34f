"""Progress reports, and the polling loop that produces them."""

import time
from collections.abc import Callable, Mapping
from typing import Any, Literal

from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.sdk.base.errors import InvalidRequest

POLL_SECONDS = 0.5
_LONG_SECONDS = 3.0
"""A check that takes longer than this is repeated once if it spans the deadline."""
QUIET_SECONDS = 1.0
"""A wait that ends sooner reports only its result."""

ProgressKind = Literal["signed", "accepted", "waiting", "status", "note"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """One report of a running change. `str()` gives the message."""

    kind: ProgressKind
    """``signed``: the agent accepted a record, and more follow. ``accepted``: it accepted the last
    record. ``waiting``: what a wait still needs; replaces the previous such report. ``status``: an
    observation. ``note``: an unusual condition that does not stop the change."""
    message: str
    document: Mapping[str, Any] | None = None
    """Details: a migration's state, or the ``limit_id`` of an accepted limit."""

    def __str__(self) -> str:
        return self.message


OnProgress = Callable[[Progress], object]
Check = Callable[[], tuple[bool, str]]
"""Returns whether a goal is reached, and a progress line."""


def check_seconds(name: str, seconds: float) -> None:
    """Reject a negative duration, and NaN."""
    if not seconds >= 0:
        raise InvalidRequest(f"{name} must be 0 or more, not {seconds}")


def poll(
    check: Check,
    seconds: float,
    on_progress: OnProgress | None,
    pause_seconds: float = POLL_SECONDS,
) -> tuple[bool, str]:
    """Call `check` until it succeeds or `seconds` have passed; return its last result.

    An unreachable agent may be restarting, so it does not end the wait.
    """
    from esnode.client import AgentUnreachable
    from esnode.client.routes import patient_reads

    started_at = monotonic_seconds()
    reported = ""
    while True:
        began = monotonic_seconds()
        is_outdated = False
        try:
            with patient_reads(is_on=False):  # this loop retries, and must keep its deadline
                is_done, line = check()
            # A long pass over many racks must not fail for what it read before the deadline.
            is_outdated = began < min(started_at + seconds, monotonic_seconds() - _LONG_SECONDS)
        except AgentUnreachable as error:
            is_done = False
            line = str(error)
        elapsed = monotonic_seconds() - started_at
        if on_progress and line != reported and (is_done or elapsed > QUIET_SECONDS):
            on_progress(Progress(kind="status" if is_done else "waiting", message=line))
            reported = line
        if is_done or (elapsed >= seconds and not is_outdated):
            return is_done, line
        time.sleep(max(0.0, min(pause_seconds, seconds - elapsed)))
