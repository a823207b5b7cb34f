"""Arbitrates claims on a device's power limit: the lowest wins.

A *claim* is an upper bound that one source, such as thermal control or a job, puts on one device's
limit.

Invariant: a claim can only lower a limit. `narrow` shrinks the device's range, and `split` divides
the node's cap within the narrowed ranges, so no claim can break the cap.
"""

from collections.abc import Iterable
from enum import IntEnum

from cluster.base.structs import dataclass
from esnode.model.readings.limits import LimitRange


class ClaimSource(IntEnum):
    """Origin of a claim. The lower value wins a tie."""

    THERMAL = 0
    OTHER = 1
    """An external writer; see `ExternalWriters`."""
    DEVICE = 2
    """The device rejects raises; see `RejectedRaises`."""
    POLICY = 3
    """An efficiency profile."""
    CALIBRATION = 4
    JOB = 5
    """The GPU's only job asked for the limit."""

    @property
    def text(self) -> str:
        """Name used in logs and status."""
        return self.name.lower()


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitClaim:
    """An upper bound on a device's limit, at most one per source and device."""

    source: ClaimSource
    watts: int


def arbitrate(claims: Iterable[LimitClaim]) -> LimitClaim | None:
    """Return the lowest claim, or None if there are none."""
    return min(claims, key=lambda claim: (claim.watts, claim.source), default=None)


def narrow(limits: LimitRange, claim: LimitClaim | None) -> LimitRange:
    """Clamp a limit range to a claim."""
    if claim is None or claim.watts >= limits.maximum_watts:
        return limits
    return LimitRange(
        device=limits.device,
        kind=limits.kind,
        minimum_watts=min(limits.minimum_watts, max(0, claim.watts)),
        maximum_watts=max(0, claim.watts),
        default_watts=limits.default_watts,
    )
