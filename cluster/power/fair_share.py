"""Weighted max-min fair allocation targets.

The nodes of a rack divide the power above their fixed floors in units of *shares*. Each node
reports a `PowerDemand` in watts. From all reports, `target` computes how many shares each node
should hold, and the nodes then trade towards those targets. `budget_watts` is always what all
shares together are worth.

The calculation has three levels, each with its own type:

- A `ShareRange` is one node's minimum, demand and maximum, converted to shares.
- A `Claimant` is what competes for shares: a single node, or a *gang*, the nodes of one job that
  runs at the pace of its slowest node. It has a range for each member.
- A `ShareClaim` is the input of `water_fill`: only a weight and two bounds. Each pass of the
  allocation makes one from each claimant.

The method is *water-filling*: one level rises for all claims, and each gets its weight times that
level, within its own bounds, until the total is used up. If not even all minima fit, some claimants
are *parked*: they stop their jobs.

It is deterministic, so nodes with the same reports agree. Targets are advisory and cannot affect
safety.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.rows import PRIORITY_WEIGHTS, PowerDemand
from cluster.power.units import shares_of

WEIGHT_SCALE = 1000
"""Weights are in thousandths, to keep arithmetic exact."""
LEVEL_SCALE = 1 << 64
"""Distinguishes any two fill levels, since weights are far below 2**32."""


class ShareClaim(NamedTuple):
    """A weight and bounds for water-filling."""

    weight: int
    """Above 0."""
    low: int
    high: int
    """Not below `low`."""


class ShareRange(NamedTuple):
    """A node's minimum, demand and maximum, in shares."""

    minimum: int
    """The least with which the node's jobs can run."""
    demand: int
    """What its work would use now."""
    maximum: int
    """The most that its hardware can use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Claimant:
    """A node, or a gang of nodes allocated as a unit."""

    members: tuple[NodeId, ...]
    """Sorted by ID."""
    ranges: tuple[ShareRange, ...]
    """One for each member, in the same order."""
    weight: int
    """The sum of the members' weights."""
    priority: int
    """The highest priority among the members; 0 is the highest."""

    def bounds(self) -> tuple[list[int], list[int]]:
        """Minimum and demand of each member."""
        return [share_range.minimum for share_range in self.ranges], [
            share_range.demand for share_range in self.ranges
        ]

    def claim(self, low: Sequence[int], high: Sequence[int]) -> ShareClaim:
        """Sum per-member bounds into one claim."""
        return ShareClaim(self.weight, sum(low), sum(high))


def water_fill(total: int, claims: Sequence[ShareClaim]) -> tuple[int, ...]:
    """Allocate `total` by weighted max-min fairness within each claim's bounds.

    The result sums to `total`, or to all upper bounds if less. If the lower bounds do not fit, they
    are used as upper bounds.
    """
    low_total = sum(claim.low for claim in claims)
    if low_total > total:
        return water_fill(total, [ShareClaim(claim.weight, 0, claim.low) for claim in claims])
    if sum(claim.high for claim in claims) <= total:
        return tuple(claim.high for claim in claims)

    # At any level, a claim is either fixed at one of its bounds, or rising with the level.
    parts = [claim.low for claim in claims]
    fixed_total = low_total
    rising: set[int] = set()
    rising_weight = 0
    for amount, weight, index, is_upper_bound in _turning_points(claims):
        # The level is `amount / weight`. Multiplying by the weight keeps the comparison exact.
        if fixed_total * weight + rising_weight * amount >= total * weight:
            break
        claim = claims[index]
        if is_upper_bound:
            parts[index] = claim.high
            fixed_total += claim.high
            rising_weight -= claim.weight
            rising.remove(index)
        else:
            fixed_total -= claim.low
            rising_weight += claim.weight
            rising.add(index)

    indexes = sorted(rising)
    rising_parts = split(total - fixed_total, [claims[index].weight for index in indexes])
    for index, part in zip(indexes, rising_parts, strict=True):
        parts[index] = part
    return tuple(parts)


def _turning_points(claims: Sequence[ShareClaim]) -> list[tuple[int, int, int, bool]]:
    """Return where claims start or stop rising, by ascending level (`amount / weight`).

    Each point is (amount, weight, the claim's index, whether the amount is its upper bound).
    """
    points = []
    for index, (weight, low, high) in enumerate(claims):
        if high > low:
            points.append((low * LEVEL_SCALE // weight, low, weight, index, False))
            points.append((high * LEVEL_SCALE // weight, high, weight, index, True))
    points.sort()
    return [point[1:] for point in points]


def split(total: int, weights: Sequence[int]) -> tuple[int, ...]:
    """Split `total` by weight with the largest remainder method; ties go to the first."""
    total_weight = sum(weights)
    if total_weight <= 0:
        return tuple(0 for _ in weights)
    parts = [total * weight // total_weight for weight in weights]
    remainder = total - sum(parts)
    if remainder:
        by_fraction = sorted(
            range(len(weights)), key=lambda i: (-(total * weights[i] % total_weight), i)
        )
        for index in by_fraction[:remainder]:
            parts[index] += 1
    return tuple(parts)


def target(
    total_shares: int, demands: Mapping[NodeId, PowerDemand], budget_watts: int
) -> dict[NodeId, int]:
    """Return each node's target, summing to exactly `total_shares`.

    Minima are filled first, then demand, then burst headroom; the rest is split equally. `parked`
    nodes get only a part of that rest. A gang has the combined weight of its ranks, and each rank
    gets the same fraction of its range, so that none outruns the slowest.
    """
    claimants = claimants_of(demands, budget_watts)
    parked_nodes = parked_of(total_shares, claimants)
    running = [claimant for claimant in claimants if claimant.members[0] not in parked_nodes]
    targets = dict.fromkeys((node for claimant in claimants for node in claimant.members), 0)
    filled = water_fill(total_shares, [claimant.claim(*claimant.bounds()) for claimant in running])
    for claimant, part in zip(running, filled, strict=True):
        split_among_members(claimant, part, *claimant.bounds(), targets)
    distribute_surplus(total_shares, running, targets)
    return targets


def claimants_of(demands: Mapping[NodeId, PowerDemand], budget_watts: int) -> tuple[Claimant, ...]:
    """Group nodes by gang, ordered by lowest node ID."""
    gangs: dict[tuple[str, bytes], list[NodeId]] = {}
    for node_id in sorted(demands):
        gang = demands[node_id].gang
        # A node without a gang is a group of its own.
        gangs.setdefault((gang, b"" if gang else node_id), []).append(node_id)
    claimants = []
    for members in gangs.values():
        nodes = [_node_input(demands[node_id], budget_watts) for node_id in members]
        claimants.append(
            Claimant(
                members=tuple(members),
                ranges=tuple(node.room for node in nodes),
                weight=sum(node.weight for node in nodes),
                priority=min(node.priority for node in nodes),
            )
        )
    return tuple(claimants)


def parked(
    total_shares: int, demands: Mapping[NodeId, PowerDemand], budget_watts: int
) -> tuple[NodeId, ...]:
    """Return the nodes that must stop their jobs so that the remaining minima fit.

    The lowest priority parks first, then the lowest node ID. A gang parks as a whole, by its
    highest priority and lowest ID. A parked node must keep reporting its minimum, or it would be
    unparked at once.
    """
    stopped = parked_of(total_shares, claimants_of(demands, budget_watts))
    return tuple(sorted(stopped))


def parked_of(total_shares: int, claimants: Iterable[Claimant]) -> dict[NodeId, None]:
    """Like `parked`, for grouped claimants."""
    with_jobs = [
        claimant
        for claimant in claimants
        if any(share_range.minimum for share_range in claimant.ranges)
    ]
    needed = sum(share_range.minimum for claimant in with_jobs for share_range in claimant.ranges)
    parked_nodes: dict[NodeId, None] = {}
    for claimant in sorted(
        with_jobs, key=lambda claimant: (-claimant.priority, claimant.members[0])
    ):
        if needed <= total_shares:
            break
        needed -= sum(share_range.minimum for share_range in claimant.ranges)
        parked_nodes.update(dict.fromkeys(claimant.members))
    return parked_nodes


def distribute_surplus(
    total_shares: int, running: Sequence[Claimant], targets: dict[NodeId, int]
) -> None:
    """Distribute surplus shares as burst headroom, then equally."""
    surplus = total_shares - sum(targets.values())
    if surplus <= 0:
        return
    headrooms = [
        [
            share_range.maximum - targets[node]
            for node, share_range in zip(claimant.members, claimant.ranges, strict=True)
        ]
        for claimant in running
    ]
    # Headroom serves load that has not started, so the present gain does not count.
    claims = [
        ShareClaim(PRIORITY_WEIGHTS[claimant.priority] * len(headroom), 0, sum(headroom))
        for claimant, headroom in zip(running, headrooms, strict=True)
    ]
    filled = water_fill(surplus, claims)
    for claimant, part, headroom in zip(running, filled, headrooms, strict=True):
        split_among_members(claimant, part, [0] * len(headroom), headroom, targets)
    surplus -= sum(filled)
    if surplus > 0:
        for node, part in zip(targets, split(surplus, [1] * len(targets)), strict=True):
            targets[node] += part


def split_among_members(
    claimant: Claimant,
    part: int,
    low: Sequence[int],
    high: Sequence[int],
    targets: dict[NodeId, int],
) -> None:
    """Split `part` so that each member gets the same fraction of its range."""
    if len(claimant.members) == 1:
        targets[claimant.members[0]] += part
        return
    widths = [upper - lower for lower, upper in zip(low, high, strict=True)]
    extras = split(part - sum(low), widths)
    for node, lower, extra in zip(claimant.members, low, extras, strict=True):
        targets[node] += lower + extra


class _NodeInput(NamedTuple):
    """One node's demand converted to shares, before the nodes are grouped into claimants."""

    room: ShareRange
    """The node's entry in `Claimant.ranges`."""
    weight: int
    priority: int


@lru_cache(maxsize=4096)  # demand rarely changes between ticks
def _node_input(demand: PowerDemand, budget_watts: int) -> _NodeInput:
    maximum = max(0, demand.maximum_watts)
    minimum = min(max(0, demand.minimum_watts), maximum)
    wanted = min(max(minimum, demand.demand_watts), maximum)
    return _NodeInput(
        room=ShareRange(*(_shares(watts, budget_watts) for watts in (minimum, wanted, maximum))),
        weight=max(1, round(demand.weight * WEIGHT_SCALE)),
        priority=min(max(demand.priority, 0), len(PRIORITY_WEIGHTS) - 1),
    )


def _shares(watts: int, budget_watts: int) -> int:
    return shares_of(watts, budget_watts) if watts else 0
