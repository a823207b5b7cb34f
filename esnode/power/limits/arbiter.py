"""The one arbiter of a device's power: of all that would hold its limit down, the lowest wins.

Pure. Its own file because nothing else may decide how high a limit may be. The rack's share is the
cap of the whole machine and divided among its devices (`split`), each within what is left of its
range here; so a claim can only lower what the division gives, never raise it. It must not know how
watts are divided, nor why anybody claims.
Source: the design's section on rack power (the least of all that bound a device).
"""

from collections.abc import Iterable
from enum import IntEnum

from cluster.base.structs import dataclass
from esnode.readings.limits import LimitRange


class Source(IntEnum):
    """Who may hold a device down; of two at the same watts the first is named."""

    THERMAL = 0
    OTHER = 1
    """A writer that is not this agent, see `ForeignWriters`."""
    DEVICE = 2
    """The device itself, which takes no raise, see `RefusedRaises`."""

    @property
    def text(self) -> str:
        """How journals and people call it."""
        return self.name.lower()


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """One that holds a device down. A source claims once for each device."""

    source: Source
    watts: int
    """The most that it allows."""


def arbitrate(claims: Iterable[Claim]) -> Claim | None:
    """The claim that binds: the lowest; None where nobody claims."""
    return min(claims, key=lambda claim: (claim.watts, claim.source), default=None)


def narrow(limits: LimitRange, claim: Claim | None) -> LimitRange:
    """The range that is left under a claim. The hardware's own lowest limit stays one to set."""
    if claim is None or claim.watts >= limits.maximum_watts:
        return limits
    return LimitRange(
        device=limits.device,
        kind=limits.kind,
        minimum_watts=min(limits.minimum_watts, max(0, claim.watts)),
        maximum_watts=max(0, claim.watts),
        default_watts=limits.default_watts,
    )
