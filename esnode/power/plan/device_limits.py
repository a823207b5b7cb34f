"""Decides each device's power limit under the node's cap, and which writes are safe now. No I/O.

After a limit is lowered, a device may draw at the old limit for the *settle time*; its *peak* is
its highest limit within that time. A *claim* is a controller's upper bound on one device, and a
*contested* device is one whose limit another program keeps raising.

Invariant: the cap reported as enforced bounds the combined draw, even while limits change, provided
that the devices obey them and no other program raises them. Each device counts at its highest limit
within the last settle time, and a raise must fit under the cap on that basis, so it waits for other
devices' reductions to settle. Limits that use only part of the cap are reported as the whole cap.
"""

from functools import lru_cache

from cluster.base.structs import replace
from esnode.model.readings.limits import Limit
from esnode.power.measure.supply import Efficiency
from esnode.power.measure.uncapped_bound import (
    EFFICIENCY,
)
from esnode.power.plan.arbiter import ClaimSource, LimitClaim, arbitrate, narrow
from esnode.power.plan.device_views import DeviceViews
from esnode.power.plan.external_writers import SETTLE_SECONDS, ExternalWriters
from esnode.power.plan.rejected_raises import PROBE_WATTS
from esnode.power.plan.split import (
    NodePart,
    split,
    split_equally,
)

_STEP_WATTS_MIN = 25
"""The smallest partial raise that is worth a write."""


class PowerDevices(DeviceViews):
    """Plans the limits of all power-limited devices on this node.

    `plan` splits the cap into a target for each device, and returns the writes that are safe now:
    every reduction, and as much of each raise as the settled reductions have made room for. The
    caller writes them, reports the outcomes and calls `plan` again. `DeviceStates` defines the
    terms.
    """

    def __init__(
        self,
        *,
        settle_seconds: float,
        rest_watts: int | None,
        efficiency: Efficiency = EFFICIENCY,
        may_exceed_originals: bool = False,
        may_be_workstation: bool = True,
        socket_count: int = 0,
    ) -> None:
        """`rest_watts` is the configured maximum uncapped load, if any."""
        writers = ExternalWriters(settle_seconds=max(settle_seconds, SETTLE_SECONDS))
        super().__init__(
            settle_seconds,
            rest_watts,
            efficiency,
            writers,
            may_exceed_originals=may_exceed_originals,
            may_be_workstation=may_be_workstation,
            socket_count=socket_count,
        )
        self._cached_split = lru_cache(maxsize=2)(split)
        """`split` depends only on its immutable arguments, which repeat under a steady load."""
        self.is_raise_waiting = False
        """A raise is waiting for another device to settle."""

    def plan(self, now: float, *, can_raise: bool = True) -> tuple[Limit, ...]:
        """Return the limits that can safely be written now to approach the cap."""
        self.is_raise_waiting = False
        if self.cap_watts is None:
            return self._plan_without_cap(now)
        cap_watts = self.cap_watts
        if self.unbounded:
            # One device's draw has no bound, so the others get their lowest limits.
            cap_watts = min(cap_watts, self.lowest_watts)
        parts = self.parts()
        chassis = self.chassis
        if not can_raise and not self.is_within_bounds:  # lower no more than the cap needs
            parts = tuple(map(_without_raise, parts))
        settable = [part for part in parts if part.is_settable]
        # The watts that stay free even if every device draws at its peak.
        room_watts = (
            chassis.allowed_load_watts(cap_watts)
            - chassis.rest_watts
            - sum(part.range.maximum_watts for part in parts if not part.is_settable)
            - sum(self._peak(part.range.device, now) for part in settable)
        )
        immediate: list[Limit] = []
        # Raises are collected apart, because together they must fit into `room_watts`.
        raises: list[Limit] = []
        for part, limit in zip(settable, self._split(cap_watts, parts), strict=True):
            upper_watts = self.upper_bound_watts(limit.device)
            limit = self._writable_limit(limit)
            if upper_watts is not None and limit.watts >= upper_watts:
                if self._raises.is_backing_off(limit.device, now):
                    continue
                if self._raises.is_probe_due(limit.device, now):  # bypass the deadband
                    limit = replace(
                        limit, watts=min(upper_watts + PROBE_WATTS, part.range.maximum_watts)
                    )
                    limit = self._writable_limit(limit)
            if upper_watts is None:
                immediate.append(
                    self._limit_for_unreadable(limit, room_watts + self._peak(limit.device, now))
                )
            elif limit.watts == self._settling_watts(limit.device, now):
                continue  # already accepted
            elif limit.watts < upper_watts:
                immediate.append(limit)
            elif limit.watts > upper_watts:
                raises.append(limit)
            elif self._settling_watts(limit.device, now) or self._is_unowned(limit):
                # The device is at its target. Write it to cancel a pending reduction, or to
                # make the limit this agent's.
                immediate.append(limit)
        return (
            *immediate,
            *self._fit_raises(raises, room_watts, now),
            *self._contested_limits(cap_watts, parts, can_raise=can_raise),
        )

    def _split(self, cap_watts: int, parts: tuple[NodePart, ...]) -> tuple[Limit, ...]:
        """Divide the cap by demand, or equally if the policy says so."""
        if not (self.policy.is_frozen or self.policy.is_static):
            return self._cached_split(cap_watts, parts, self.chassis)
        highest = {device: entry.maximum_watts for device, entry in self.ranges.items()}
        return split_equally(cap_watts, parts, self.chassis, highest)

    def equal_gpu_limits(self, cap_watts: int) -> dict[str, int]:
        """Return the GPUs' limits under this cap if all of them were busy."""
        parts = [
            replace(part, demand_watts=None, weight=1, enforced_watts=None, requested_watts=None)
            if part.range.kind == "gpu"
            else part
            for part in self.parts()
        ]
        return {
            limit.device: limit.watts
            for limit in self._cached_split(cap_watts, tuple(parts), self.chassis)
            if self.ranges[limit.device].kind == "gpu"
        }

    def test_reductions(self) -> tuple[Limit, ...]:
        """Return limits one watt below the lowest of the current, pending and claimed ones."""
        limits = []
        for part in self.parts():
            is_testable = part.is_settable or self._refuses_reduction(part.range.device)
            if is_testable and part.enforced_watts:
                watts = min(part.requested_watts or part.enforced_watts, part.range.maximum_watts)
                watts = max(part.range.minimum_watts, watts - 1)
                limits.append(self._writable_limit(Limit(device=part.range.device, watts=watts)))
        return tuple(limits)

    def restored_limits(self) -> tuple[Limit, ...]:
        """Return the limits that end a node cap: the originals, unless a claim is lower."""
        limits = []
        for device, entry in self.ranges.items():
            original = self.original_watts(device) or entry.default_watts or entry.maximum_watts
            claims = (claim.watts for claim in self._lasting_claims(device))
            watts = min(original, entry.maximum_watts, *claims)
            if not self._is_locked(entry) and watts >= entry.minimum_watts:
                limits.append(Limit(device=device, watts=watts))
        return tuple(limits)

    def _is_unowned(self, limit: Limit) -> bool:
        """Whether another program set this limit, so that it must be rewritten to be watched."""
        written_watts = self.external_writers.written_watts(limit.device)
        is_writable = limit.watts >= self.ranges[limit.device].minimum_watts
        return is_writable and (written_watts is None or written_watts < limit.watts)

    def _writable_limit(self, limit: Limit) -> Limit:
        """Return the limit to write for a planned one.

        A device that cannot reach its minimum limit is planned at the lowest draw that it has
        shown. It is written its minimum all the same, so that a fall in its draw is noticed.
        """
        if limit.watts > (self.draws.compliance.lowest_draw_watts(limit.device) or 0):
            return limit
        return replace(limit, watts=self._allowed(self.ranges[limit.device]).minimum_watts)

    def _fit_raises(self, raises: list[Limit], room_watts: int, now: float) -> list[Limit]:
        """Scale raises to the watts that have settled, so that a job's GPUs rise together."""
        peaks = [self._peak(limit.device, now) for limit in raises]

        # Only the part of a raise above the device's `_peak` takes any of `room_watts`.
        extras = [max(0, limit.watts - peak) for limit, peak in zip(raises, peaks, strict=True)]
        if sum(extras) <= room_watts or not raises:
            return raises
        self.is_raise_waiting = True
        if room_watts < 0:
            # Not even a raise within a device's own peak is safe: the others may be at theirs.
            return []
        scaled = (
            replace(limit, watts=min(limit.watts, peak + extra * room_watts // sum(extras)))
            for limit, peak, extra in zip(raises, peaks, extras, strict=True)
        )

        # Drop the raises that scaling has made too small to be worth a write.
        return [
            limit
            for limit, full in zip(scaled, raises, strict=True)
            if limit == full
            or limit.watts - (self.upper_bound_watts(limit.device) or 0) >= _STEP_WATTS_MIN
        ]

    def _limit_for_unreadable(self, limit: Limit, room_watts: int) -> Limit:
        """Plan a device whose limit is unreadable: exceed its last limit only within the room."""
        lowest = self.ranges[limit.device].minimum_watts
        last_watts = self.external_writers.written_watts(limit.device) or lowest
        # A reduction that was reported as failed may have applied.
        last_watts = min(last_watts, self._lowest_known_watts.get(limit.device, last_watts))
        return replace(limit, watts=min(limit.watts, max(last_watts, room_watts, lowest)))

    def _contested_limits(
        self, cap_watts: int, parts: tuple[NodePart, ...], *, can_raise: bool
    ) -> list[Limit]:
        """Return the normal split for contested or refusing devices, which count at more."""
        counted_watts = {
            part.range.device: part.range.maximum_watts
            for part in parts
            if not (part.is_settable or self._is_locked(part.range))
        }
        if not counted_watts:
            return []
        limits = []
        for limit in self._split(cap_watts, self._parts(counts_raises=False)):
            device = limit.device
            current_watts = self.pending_lower_watts(device) or self.upper_bound_watts(device)
            if device not in counted_watts or current_watts is None:
                continue
            # The cap has room for the limit at which the device counts, and for no higher one.
            highest_watts = counted_watts[device] if can_raise else current_watts
            limit = self._writable_limit(replace(limit, watts=min(limit.watts, highest_watts)))
            if limit.watts != current_watts:
                limits.append(limit)
            elif self._refuses_reduction(device):
                del self._refusals[device]  # the reduction is no longer wanted
        return limits

    def _plan_without_cap(self, now: float) -> tuple[Limit, ...]:
        """Return limits for claimed devices only, for use without a node cap."""
        targets: list[Limit] = []
        for device in dict.fromkeys(device for _, device in self._claims):
            limits = self.ranges.get(device)
            claim = arbitrate(self._claims_on(device, is_capped=False))
            if limits is None or claim is None:
                continue
            watts = min(max(claim.watts, limits.minimum_watts), limits.maximum_watts)
            upper_watts = self.upper_bound_watts(device)
            is_raise = upper_watts is not None and watts > upper_watts
            if watts == upper_watts and self.external_writers.written_watts(device) is not None:
                continue  # a limit that is not yet ours is written, to detect later changes
            if not (is_raise and self._raises.is_backing_off(device, now)):
                targets.append(Limit(device=device, watts=watts))
        return tuple(targets)

    def _lasting_claims(self, device: str) -> list[LimitClaim]:
        """Return the claims that outlast a node cap: all but the bound on rejected raises."""
        claims = self._claims_on(device, is_capped=False)
        return [claim for claim in claims if claim.source is not ClaimSource.DEVICE]


def _without_raise(part: NodePart) -> NodePart:
    """Narrow a device's range so that `split` cannot raise its limit."""
    watts = part.requested_watts or part.enforced_watts
    if watts is None or not part.is_settable:
        return part
    claim = LimitClaim(source=ClaimSource.DEVICE, watts=max(watts, part.range.minimum_watts))
    return replace(part, range=narrow(part.range, claim))
