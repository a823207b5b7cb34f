"""Converts between a node cap and device power limits.

A cap is in whole watts at the inlet. It covers the limits of settable devices, the maximum of other
devices, uncapped load (fans, NICs, memory, drives) and power supply losses.

Every device gets its minimum. Devices then rise to their demand by weighted max-min fairness, and
the rest is burst headroom. The total never exceeds a cap of at least `floor_watts`.
Changes below `DEADBAND_RATIO` of the range are skipped unless the cap needs them.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.model.readings.limits import Limit, LimitRange
from esnode.power.measure.supply import Chassis, round_up

DEADBAND_RATIO = 0.03
"""Fraction of a device's range: 15 W for 200 to 700 W. Demand jitters every second, and writing
eight limits blocks the driver for 160 ms.
"""

_LEVELS_PER_WATT = 1000
"""Resolution of the water-level search; the remainder is distributed watt by watt."""
_FINE_DEADBAND_RATIO = 0.006
"""Applies once any limit must change, so that the GPUs of one job keep equal limits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePart:
    """One device, as input to `split`."""

    range: LimitRange
    demand_watts: float | None
    """Unthrottled draw. None (unknown) is treated as the maximum."""
    is_settable: bool
    """If False, the device counts at the maximum of its range."""
    enforced_watts: int | None
    """None if unknown."""
    weight: int = 1
    """Relative share under contention."""
    requested_watts: int | None = None
    """A lower limit that the device has accepted but does not enforce yet."""
    scale_watts: float | None = None
    """Busy devices get equal fractions of this, or equal watts without it."""


def bound_watts(parts: Sequence[NodePart], chassis: Chassis) -> int | None:
    """Return the maximum inlet draw under current limits; None if a settable one is unknown."""
    load = chassis.rest_watts
    for part in parts:
        if not part.is_settable:
            load += part.range.maximum_watts
        elif part.enforced_watts is None:
            return None
        else:
            load += part.enforced_watts
    return chassis.inlet_watts(load)


def floor_watts(parts: Sequence[NodePart], chassis: Chassis) -> int:
    """Return the lowest enforceable cap, with every settable device at its minimum."""
    load = chassis.rest_watts + sum(lowest_counted_watts(part) for part in parts)
    return chassis.inlet_watts(load)


def maximum_watts(parts: Sequence[NodePart], chassis: Chassis) -> int:
    """Return the inlet draw with every device at its maximum."""
    load = chassis.rest_watts + sum(part.range.maximum_watts for part in parts)
    return chassis.inlet_watts(load)


def split(cap_watts: int, parts: Sequence[NodePart], chassis: Chassis) -> tuple[Limit, ...]:
    """Divide the cap into one limit per settable device, in input order.

    Below `floor_watts`, every device gets its minimum; the caller must detect the unmet cap.
    """
    settable = [part for part in parts if part.is_settable]
    fixed_watts = sum(part.range.maximum_watts for part in parts if not part.is_settable)
    load = chassis.allowed_load_watts(cap_watts)
    available = load - chassis.rest_watts - fixed_watts

    lowest = [lowest_counted_watts(part) for part in settable]

    # Scale each weight by the device's `scale_watts`. A device without one counts as the largest.
    largest = max((part.scale_watts or 1 for part in settable), default=1)
    weights = [part.weight * (part.scale_watts or largest) / largest for part in settable]
    # First meet the demands, then hand out what is left as burst headroom.
    needed = _water_fill(available, lowest, list(map(_needed_watts, settable)), weights)
    targets = _water_fill(
        available, needed, [part.range.maximum_watts for part in settable], weights
    )

    # The deadband suppresses small changes of a limit. Use the finer one if limits are written
    # anyway, or if the coarse one would cost speed.
    watts = _apply_deadband(available, settable, targets, DEADBAND_RATIO)
    is_measured = any(part.scale_watts and part.demand_watts for part in settable)
    has_changes = watts != list(map(_current_watts, settable))
    if is_measured and (has_changes or _deadband_costs_speed(settable, targets)):
        watts = _apply_deadband(available, settable, targets, _FINE_DEADBAND_RATIO)
    return tuple(
        Limit(device=part.range.device, watts=part_watts)
        for part, part_watts in zip(settable, watts, strict=True)
    )


def split_equally(
    cap_watts: int, parts: Sequence[NodePart], chassis: Chassis, highest_watts: Mapping[str, int]
) -> tuple[Limit, ...]:
    """Like `split`, but give all devices one limit, whatever their demand.

    `highest_watts` has the hardware's maxima. What a claim withholds below them stays unused, so
    that one device's claim never changes the limit of another.
    """
    settable = [part.range for part in parts if part.is_settable]
    fixed_watts = sum(part.range.maximum_watts for part in parts if not part.is_settable)
    available = chassis.allowed_load_watts(cap_watts) - chassis.rest_watts - fixed_watts

    def total(level: int) -> int:
        return sum(
            max(limits.minimum_watts, min(level, highest_watts[limits.device]))
            for limits in settable
        )

    # Find the highest common limit that fits.
    levels = range(max(highest_watts.values(), default=0) + 1)
    level = bisect_right(levels, available, key=total) - 1
    return tuple(
        Limit(
            device=limits.device, watts=min(max(level, limits.minimum_watts), limits.maximum_watts)
        )
        for limits in settable
    )


def _deadband_costs_speed(parts: Sequence[NodePart], targets: Sequence[int]) -> bool:
    """Whether differences within the deadband still cost speed.

    They do if they leave part of the cap unused, or throttled devices unequal: the slowest device
    paces a job.
    """
    # How far each limit is below its target, as a fraction of its range.
    errors = [
        (target - (_current_watts(part) or 0))
        / max(1, part.range.maximum_watts - lowest_counted_watts(part))
        for part, target in zip(parts, targets, strict=True)
    ]
    throttled = [
        error
        for part, error in zip(parts, errors, strict=True)
        if _needed_watts(part) > (_current_watts(part) or 0)
    ]
    return bool(throttled) and (
        sum(errors) > _FINE_DEADBAND_RATIO * len(parts)
        or max(throttled) > 2 * _FINE_DEADBAND_RATIO
        or max(throttled) - min(throttled) > 2 * _FINE_DEADBAND_RATIO
    )


def _current_watts(part: NodePart) -> int | None:
    return part.requested_watts or part.enforced_watts


def lowest_counted_watts(part: NodePart) -> int:
    """Return the least that a device can be counted at."""
    return part.range.minimum_watts if part.is_settable else part.range.maximum_watts


def _needed_watts(part: NodePart) -> int:
    """Return a device's demand within its range; the maximum if it is unknown."""
    if part.demand_watts is None:
        return part.range.maximum_watts
    demand = round_up(part.demand_watts)
    return min(max(demand, part.range.minimum_watts), part.range.maximum_watts)


def _water_fill(
    available: int, lowest: Sequence[int], highest: Sequence[int], weights: Sequence[float]
) -> list[int]:
    """Raise all devices together from `lowest`, until they reach `highest` or power runs out.

    At a given *level*, each device has that level times its weight, within its own bounds.
    """

    def limits_at(level: int) -> list[int]:
        return [
            min(max(int(level * weight) // _LEVELS_PER_WATT, low), high)
            for weight, low, high in zip(weights, lowest, highest, strict=True)
        ]

    if sum(highest) <= available:
        return list(highest)
    if sum(limits_at(0)) >= available:
        return limits_at(0)
    # Bisect for the highest level that fits.
    low = 0
    high = round_up(_LEVELS_PER_WATT * max(highest) / min(1, *weights))
    while low < high:
        middle = (low + high + 1) // 2
        if sum(limits_at(middle)) <= available:
            low = middle
        else:
            high = middle - 1

    # Hand out the watts that rounding has left, to the devices that would rise next.
    filled = limits_at(low)
    spare_watts = available - sum(filled)
    for index, ceiling in enumerate(highest):
        if (
            spare_watts > 0
            and filled[index] < ceiling
            and limits_at(low + 1)[index] > filled[index]
        ):
            filled[index] += 1
            spare_watts -= 1
    return filled


def _apply_deadband(
    available: int, parts: Sequence[NodePart], targets: Sequence[int], ratio: float
) -> list[int]:
    """Skip changes within the deadband where the cap allows."""
    watts = []
    for part, target in zip(parts, targets, strict=True):
        unchanged = _limit_within_deadband(part, target, ratio)
        watts.append(target if unchanged is None else unchanged)

    # Skipped reductions must not break the cap. Apply them, largest first, until it is met.
    excess = sum(watts) - available
    by_reduction = sorted(
        range(len(parts)), key=lambda index: (targets[index] - watts[index], index)
    )
    for index in by_reduction:
        if excess <= 0 or watts[index] <= targets[index]:
            break
        excess -= watts[index] - targets[index]
        watts[index] = targets[index]
    return watts


def _limit_within_deadband(part: NodePart, target: int, ratio: float) -> int | None:
    """Return the current limit if it is in range and within the deadband of the target."""
    enforced = _current_watts(part)
    limits = part.range
    if enforced is None or not limits.minimum_watts <= enforced <= limits.maximum_watts:
        return None
    deadband = ratio * (limits.maximum_watts - limits.minimum_watts)
    return enforced if abs(target - enforced) < deadband else None
