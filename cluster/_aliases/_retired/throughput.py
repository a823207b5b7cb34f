"""Throughput-maximizing allocation, an alternative to `fair_share` that needs fitted curves.

Throughput is concave in power, so the optimum equalizes marginal gain; bisection finds that
multiplier. Floating-point differences between nodes amount to a share or two, far below the
deadband. Minima, parking, gangs and surplus follow `fair_share`.

Source: S. Boyd and L. Vandenberghe, Convex Optimization, section 5.5.3 (the KKT conditions).
"""

from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.fair_share import (
    Claimant,
    ShareClaim,
    claimants_of,
    distribute_surplus,
    parked_of,
    split_among_members,
    water_fill,
)
from cluster.rack.rows import PowerDemand

BISECTIONS = 96
"""Bisection steps on the multiplier's logarithm; resolves one share in 10**9."""
WORTH_LOG_MAX = 64.0
"""Bounds the absolute base-2 logarithm of any share's marginal gain."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Curve:
    """Relative throughput as a function of p, the fraction of maximum power.

    ``((p - start) / (1 - start)) ** exponent``: zero below `start_ratio`, flat above `knee_ratio`.
    """

    start_ratio: float = 0.0
    """Fixed power overhead; below 1."""
    exponent: float = 1.0
    """In (0, 1], which keeps the curve concave."""
    knee_ratio: float = 1.0
    """The saturation point; above `start_ratio`."""


STRAIGHT = Curve()
"""The linear default for nodes without a fitted curve."""


@dataclass(frozen=True, slots=True)
class _Slope:
    """One claimant's curve in shares."""

    claim: ShareClaim
    """Ranges from the minimum to the saturation point."""
    start: float
    span: float
    """From the start to the maximum."""
    exponent: float

    def part_at(self, worth: float) -> int:
        """Return the largest allocation whose marginal gain is at least `worth`."""
        weight, low, high = self.claim
        if self.span <= 0:
            return low
        first = weight * self.exponent / self.span
        if self.exponent >= 1.0:
            return high if first >= worth else low
        # Solve w a / span * ((x - start) / span) ** (a - 1) = worth for x. Clamping the base to 1
        # avoids overflow and stops at the maximum.
        ratio = min(1.0, first / worth) ** (1.0 / (1.0 - self.exponent))
        return min(high, max(low, int(self.start + self.span * ratio)))


def throughput_target(
    total_shares: int,
    wants: Mapping[NodeId, PowerDemand],
    budget_watts: int,
    curves: Mapping[NodeId, Curve],
) -> dict[NodeId, int]:
    """Return targets that maximize weighted throughput and sum to `total_shares`.

    A gang uses the curve of its lowest node ID, since its ranks do the same work.
    """
    claimants = claimants_of(wants, budget_watts)
    stopped = parked_of(total_shares, claimants)
    running = [claimant for claimant in claimants if claimant.members[0] not in stopped]
    slopes = [_slope(claimant, curves.get(claimant.members[0], STRAIGHT)) for claimant in running]
    owned = dict.fromkeys((node for claimant in claimants for node in claimant.members), 0)
    for claimant, part in zip(running, _parts(total_shares, slopes), strict=True):
        split_among_members(claimant, part, *claimant.bounds(), owned)
    distribute_surplus(total_shares, running, owned)
    return owned


def _slope(claimant: Claimant, curve: Curve) -> _Slope:
    low = sum(limits.minimum for limits in claimant.ranges)
    demand = sum(limits.demand for limits in claimant.ranges)
    maximum = sum(limits.maximum for limits in claimant.ranges)
    high = max(low, min(demand, round(curve.knee_ratio * maximum)))
    start = curve.start_ratio * maximum
    return _Slope(
        ShareClaim(claimant.weight, low, high),
        start=start,
        span=maximum - start,
        exponent=curve.exponent,
    )


def _parts(total: int, slopes: Sequence[_Slope]) -> tuple[int, ...]:
    """Allocate so that all claimants strictly within their bounds have equal marginal gain."""
    fewest = [slope.claim.low for slope in slopes]
    most = [slope.claim.high for slope in slopes]
    if sum(fewest) <= total < sum(most):
        cheap, dear = -WORTH_LOG_MAX, WORTH_LOG_MAX
        for _ in range(BISECTIONS):
            middle = (cheap + dear) / 2
            parts = [slope.part_at(2.0**middle) for slope in slopes]
            if sum(parts) > total:
                cheap, most = middle, parts
            else:
                dear, fewest = middle, parts
    # The remainder has equal marginal gain, as on linear curves, so split it by weight.
    return water_fill(
        total,
        [
            ShareClaim(slope.claim.weight, low, max(low, high))
            for slope, low, high in zip(slopes, fewest, most, strict=True)
        ],
    )
