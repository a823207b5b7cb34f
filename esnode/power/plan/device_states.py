"""Tracks each device's power limit: as read, as written, as claimed and while settling. No I/O.

Terms:

- The *enforced* limit is the one that the device applies. The *requested* limit is the last one
  that its driver accepted. They differ while a change is applied, or under a lower BMC limit.
- The *upper bound* is the higher of the two.
- The *settle time* is how long a device may still draw at a limit after it was replaced.
- The *peak* is the highest limit that a device has had within the settle time.
- A device is *locked* if it is a CPU that rejects limits, or a lost GPU. It counts at its maximum.
- A device is *contested* if another program keeps raising its limit. Each raise is reverted. If the
  cap has room for the raises, the device counts at the highest limit seen, so that the cap holds
  during a raise too. Otherwise the node is *held above* its cap: it reports that the budget is not
  enforced, and plans the device like any other, because slowing the rest would not restore the cap.
- A GPU that *refuses* a lower limit counts at its present one, so that the others make up for it.
  The lower limit is retried.
- A device is *settable* unless it counts at a limit that this agent did not choose.

Invariant: no device that obeys its limit is counted below what it may draw, except that another
program's raise counts only from the next poll. A raise counts from the moment it is requested, and
a reduction only once it is read back. An unknown limit counts as the maximum, or makes the node's
cap unknown.

A *claim* is an upper bound that a controller, such as thermal control, puts on one device's limit.
A device's *original* is the limit that it would have without this agent. The *reserve*, or `rest`,
is the power set aside for parts without a limit, and the node's *floor* is its cap with every
device at its minimum.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from cluster.base.structs import replace
from esnode.model.documents.floors import FloorParts
from esnode.model.readings.clock_causes import is_far_below_limit
from esnode.model.readings.gpu_problem import GpuProblem
from esnode.model.readings.limits import (
    EnforcedLimit,
    Limit,
    LimitOutcome,
    LimitRange,
    LimitRefused,
)
from esnode.power.measure.chassis import NodeChassis
from esnode.power.measure.compliance import floor_share_watts, is_near_minimum
from esnode.power.measure.device_draws import DeviceLoad, DrawTracker
from esnode.power.measure.idle_draws import IdleDraws
from esnode.power.measure.settling import was_lowered_unconfirmed
from esnode.power.measure.supply import Chassis, Efficiency
from esnode.power.measure.uncapped_estimate import UncappedLoadEstimator
from esnode.power.plan.arbiter import ClaimSource, LimitClaim, arbitrate, narrow
from esnode.power.plan.external_writers import ExternalWriters, Finding
from esnode.power.plan.lost_gpus import LostGpus
from esnode.power.plan.policy import CapPolicy
from esnode.power.plan.rejected_raises import PROBE_WATTS, RejectedRaises
from esnode.power.plan.split import (
    NodePart,
    bound_watts,
    floor_watts,
    lowest_counted_watts,
    maximum_watts,
)
from esnode.power.unmet.node import OutdatedFloor

if TYPE_CHECKING:
    from esnode.power.plan.originals import OriginalLimits


class _TimedLimit(NamedTuple):
    """A limit, and the end of its settle time."""

    until_seconds: float
    watts: int


class DeviceStates:
    """The state of all power-limited devices on this node.

    The cap writer reports discoveries, polls, writes and their outcomes. Controllers add claims,
    and telemetry adds loads. From these, `parts` describes the devices for `split`, and
    `in_force_watts` gives the cap that the hardware enforces now.

    Three collaborators follow devices that misbehave: `external_writers` (another program changes a
    limit), `draws` (a device exceeds its limit) and `_raises` (a device rejects raises). The
    subclass `DeviceViews` adds descriptions, and `PowerDevices` adds planning.
    """

    def __init__(
        self,
        settle_seconds: float,
        rest_watts: int | None,
        efficiency: Efficiency,
        external_writers: ExternalWriters,
        *,
        may_exceed_originals: bool,
        may_be_workstation: bool = True,
        socket_count: int = 0,
    ) -> None:
        self.originals: OriginalLimits | None = None
        """Set once the persisted records are loaded."""
        self._may_exceed_originals = may_exceed_originals
        self.settle_seconds = settle_seconds
        self.efficiency = efficiency
        self.node_chassis = NodeChassis(
            rest_watts, efficiency, may_be_workstation=may_be_workstation, socket_count=socket_count
        )
        self.idle_draws = IdleDraws()
        self.external_writers = external_writers

        self.ranges: dict[str, LimitRange] = {}
        self._limits: dict[str, EnforcedLimit] = {}
        self._peaks: dict[str, list[_TimedLimit]] = {}
        """Each device's recent limits, which may still affect its draw. Highest first."""
        self._reductions: dict[str, list[_TimedLimit]] = {}
        """Accepted reductions that have not been read back yet, oldest first."""
        self.draws = DrawTracker(settle_seconds)
        self._refusals: dict[str, LimitRefused] = {}
        self._lowest_known_watts: dict[str, int] = {}
        """The lowest limit that each device may have, from the last read and the writes since."""
        self._raises = RejectedRaises()
        self._gpus: Mapping[str, bool] = {}
        """Whether each GPU reports that it supports no limits."""
        self._lost: Mapping[str, str] = {}
        """The reason for each GPU that did not respond to the last discovery."""
        self._listed: Collection[str] = ()
        """The devices that answered the last discovery."""
        self._inherited: Mapping[str, LimitRange] = {}
        """The GPUs that an earlier agent found in this boot, and this agent has not."""
        self.lost_gpus = LostGpus()
        self._unknown_limits: Iterable[str] = ()
        self.unlisted: tuple[str, ...] = ()
        """One message per accelerator that this node has, but no driver lists."""
        self._claims: dict[tuple[ClaimSource, str], LimitClaim] = {}
        self.policy = CapPolicy()
        self.cap_watts: int | None = None
        """The last requested node cap, at the inlet."""
        self.lowered_seconds: float | None = None
        """When a device last accepted a lower limit, or was first seen with one."""

    def set_policy(self, policy: CapPolicy) -> None:
        """Plan under this policy from now on."""
        self.policy = policy

    def set_cap(self, watts: int | None) -> None:
        """Plan towards this cap at the inlet; None ends the cap."""
        self.cap_watts = watts

    def set_unlisted(self, messages: Iterable[str]) -> None:
        """Record the accelerators that the node has, but no driver lists."""
        self.unlisted = tuple(messages)
        if len(self.unlisted) <= len(self._inherited.keys() & self.ranges.keys()):
            self.unlisted = ()  # they were listed earlier in this boot, so their ranges are known

    def inherit_gpus(self, ranges: Iterable[LimitRange]) -> None:
        """Record, before discovery, the GPUs that were all of this boot's accelerators."""
        self._inherited = {entry.device: entry for entry in ranges}

    def track_originals(self, originals: OriginalLimits) -> None:
        """Respect and maintain the persisted original limits."""
        self.originals = originals

    def claim(self, source: ClaimSource, claims: Mapping[str, LimitClaim]) -> None:
        """Replace all of a source's claims.

        Without a node cap, only claimed devices are written, and they move up or down to the claim.
        A source must therefore never claim more than the original limit.
        """
        others = {
            (owner, device): claim
            for (owner, device), claim in self._claims.items()
            if owner is not source
        }
        self._claims = others | {(source, device): claim for device, claim in claims.items()}

    @property
    def claim_sources(self) -> set[ClaimSource]:
        """The controllers of this agent that have a claim."""
        return {source for source, _ in self._claims}

    def lowest_claim(self, device: str) -> LimitClaim | None:
        """Return the lowest claim of this agent's controllers on a device."""
        return arbitrate(claim for (_, claimed), claim in self._claims.items() if claimed == device)

    def record_discovery(
        self,
        ranges: Iterable[LimitRange],
        *,
        lost: Mapping[str, str] | None = None,
        silent: Collection[str] = (),
    ) -> None:
        """Record discovery results. Devices are never dropped: lost ones may still draw power.

        A `silent` device did not answer, and its range is from an earlier discovery.
        """
        self._lost = lost or {}
        found = {entry.device: entry for entry in ranges}
        self._listed = found.keys() - silent
        if not self._listed.isdisjoint(self._inherited):
            self.ranges = {**self._inherited, **self.ranges}
        self.ranges = self.ranges | found
        self._inherited = {gpu: entry for gpu, entry in self._inherited.items() if gpu not in found}
        self.draws.track(self.ranges.values())
        if self.ranges:
            self.node_chassis.record_devices(self.ranges)

    def record_gpus(self, gpus: Mapping[str, bool]) -> None:
        """Record all GPUs, each mapped to whether it reports that limits are unsupported."""
        self._gpus = gpus

    def record_unknown_limits(self, gpus: Iterable[str]) -> None:
        """Record the GPUs whose limit telemetry cannot read."""
        self._unknown_limits = tuple(gpus)

    @property
    def unbounded(self) -> tuple[str, ...]:
        """One message per GPU with unbounded draw. Any such GPU leaves the node unbounded."""
        return tuple(map(str, self.gpu_problems))

    @property
    def gpu_problems(self) -> tuple[str, ...]:
        """The same messages. Each that names a known GPU is a `GpuProblem`."""
        lost = [
            GpuProblem.of(gpu, f"not responding ({reason})") for gpu, reason in self._lost.items()
        ]
        # Discovery names a lost GPU only by its index, so the counts are compared.
        missing_count = sum(gpu not in self._listed for gpu in self.gpu_names) if lost else 0
        if len(lost) <= missing_count < len(self.gpu_names):
            lost = []
        uncounted = self.node_chassis.uncounted(self._gpus, self.ranges)
        # Without a cap, this shows in a preview that the gate would stay closed. Under a cap, such
        # a GPU keeps the limit that it has accepted, so the others need not fall to their lowest.
        unreadable = (
            GpuProblem.of(gpu, "its power limit cannot be read")
            for gpu in (self._unknown_limits if self.cap_watts is None else ())
            if gpu in self.ranges
            and self.upper_bound_watts(gpu) is None
            and gpu not in self.lost_gpus.names
        )
        return (*lost, *self.unlisted, *uncounted, *unreadable)

    @property
    def is_rest_configured(self) -> bool:
        """Whether an operator set `power_rest_watts`."""
        return self.node_chassis.is_configured

    def refused_reductions(self, *, only_uncapped: bool = False) -> tuple[str, ...]:
        """Describe each GPU that rejected its last reduction.

        With `only_uncapped`, omit GPUs that still enforce an earlier limit of this agent.
        """
        messages = []
        for device, refusal in self._refusals.items():
            upper_watts = self.upper_bound_watts(device) or 0
            is_capped = upper_watts <= (self.external_writers.written_watts(device) or 0)
            if not self._has_failed_reduction(device) or (only_uncapped and is_capped):
                continue
            messages.append(f"{device}: the driver refused a lower power limit: {refusal.reason}")
        return tuple(messages)

    def _has_failed_reduction(self, device: str) -> bool:
        """Whether the last write to a GPU was a reduction that failed or timed out."""
        refusal = self._refusals.get(device)
        if refusal is None or refusal.is_postponed or self.ranges[device].kind != "gpu":
            return False
        return refusal.asked_watts < (self.upper_bound_watts(device) or 0)

    def _refuses_reduction(self, device: str) -> bool:
        """Whether a GPU has rejected a lower limit, so that the other devices must make room."""
        return self._has_failed_reduction(device) and not self._refusals[device].may_have_applied

    @property
    def is_any_settable(self) -> bool:
        """Whether any device accepts a limit."""
        return not all(map(self._is_locked, self.ranges.values()))

    @property
    def names(self) -> tuple[str, ...]:
        """The devices that have a limit range."""
        return tuple(self.ranges)

    @property
    def gpu_names(self) -> tuple[str, ...]:
        """The GPUs that have a limit range."""
        return tuple(device for device, entry in self.ranges.items() if entry.kind == "gpu")

    @property
    def lost_gpus_watts(self) -> dict[str, int]:
        """The maximum of each lost GPU, at which it counts."""
        return {gpu: self.ranges[gpu].maximum_watts for gpu in self.lost_gpus.names}

    def draw_under_raises_watts(self, read_watts: float, since_seconds: float) -> float:
        """Return the most that the devices drew, if other programs' raises escaped the readings."""
        excess_watts = self.external_writers.raised_excess_watts(since_seconds)
        highest_watts = sum(limits.maximum_watts for limits in self.ranges.values())
        return max(read_watts, min(read_watts + excess_watts, highest_watts))

    @property
    def rest(self) -> UncappedLoadEstimator:
        """The meter-based estimate of uncapped load."""
        return self.node_chassis.rest

    @property
    def chassis(self) -> Chassis:
        """Maximum uncapped load and power supply efficiency."""
        return self.node_chassis.for_devices(self.ranges, self.policy.slot_floor_watts)

    @property
    def outdated_floor(self) -> OutdatedFloor | None:
        """Set while the slot's floor has no room for the whole default reserve."""
        return self.node_chassis.outdated_floor(self.ranges, self.policy.slot_floor_watts)

    @property
    def needed_floor_watts(self) -> int | None:
        """The floor that the default reserve needs, if the slot's is lower; otherwise None."""
        return outdated.needed_watts if (outdated := self.outdated_floor) else None

    @property
    def lowest_watts(self) -> int:
        """Lowest enforceable cap, allowing for fans and CPUs at full load."""
        return floor_watts(self._bounds(counts_raises=self._counts_raises), self.chassis)

    @property
    def floor_parts(self) -> FloorParts:
        """The floor that this node needs. A GPU that idles above its lowest limit raises it."""
        # The remedy for a contested device is to stop the other program, not a higher floor.
        parts = tuple(map(self._with_idle_draw, self._bounds(counts_raises=False)))
        chassis = self.chassis
        lowest = {"gpu": 0, "cpu": 0}
        for part in parts:
            lowest[part.range.kind] += lowest_counted_watts(part)
        return {
            "floor_watts": floor_watts(parts, chassis),
            "gpus_watts": lowest["gpu"],
            "cpus_watts": lowest["cpu"],
            "reserve_watts": chassis.rest_watts,
            "reserve_source": self.node_chassis.reserve_source(self.ranges, chassis.rest_watts),
        }

    def least_draw_watts(self, device: str) -> float:
        """Return a device's lowest limit, or its idle draw if that is higher and plausible."""
        limits = self.ranges[device]
        idle = self.idle_draws.watts(device) or 0.0
        is_plausible = is_near_minimum(limits.minimum_watts, idle, limits.maximum_watts)
        return max(limits.minimum_watts, idle if is_plausible else 0.0)

    def _with_idle_draw(self, part: NodePart) -> NodePart:
        """Raise a device's minimum to cover an idle draw that is above it."""
        minimum = self.ranges[part.range.device].minimum_watts
        if (idle := self.least_draw_watts(part.range.device)) <= minimum:
            return part
        watts = max(part.range.minimum_watts, floor_share_watts(minimum, idle))
        highest = max(watts, part.range.maximum_watts)
        return replace(part, range=replace(part.range, minimum_watts=watts, maximum_watts=highest))

    @property
    def highest_without_modules_watts(self) -> int | None:
        """`highest_watts` if no module had a limit; None without modules."""
        if (chassis := self.chassis).load_watts_max is None:
            return None
        unclaimed = self._bounds(counts_raises=False, ignore_claims=True)
        return maximum_watts(unclaimed, replace(chassis, load_watts_max=None))

    @property
    def highest_watts(self) -> int:
        """Maximum node draw, ignoring this agent's claims."""
        unclaimed = self._bounds(counts_raises=False, ignore_claims=True)
        return maximum_watts(unclaimed, self.chassis)

    @property
    def in_force_watts(self) -> int | None:
        """The cap that current device limits enforce; None if any limit is unknown."""
        limits_watts = 0
        counts_raises = self._counts_raises
        for limits in self.ranges.values():  # as `bound_watts`; `parts` is too slow for each poll
            if not self._is_settable(limits, counts_raises=counts_raises):
                limits_watts += self._counted_range(limits).maximum_watts
            elif (watts := self.upper_bound_watts(limits.device)) is None:
                return None
            else:
                limits_watts += watts
        if self.unbounded:
            return None
        chassis = self.chassis
        bound = chassis.inlet_watts(chassis.rest_watts + limits_watts)
        # Limits below the cap are reported as the whole cap, because rebalancing may raise them.
        return bound if self.cap_watts is None else max(bound, self.cap_watts)

    @property
    def is_within_bounds(self) -> bool:
        """Whether the limits are this agent's, and meet the node's cap and every claim."""
        if self.cap_watts is None or self.in_force_watts != self.cap_watts:
            return False
        for device, limits in self.ranges.items():
            if self._is_locked(limits):
                continue
            watts = self.pending_lower_watts(device) or self.upper_bound_watts(device) or 0
            written_watts = self.external_writers.written_watts(device) or 0
            if watts > min(self._allowed(limits).maximum_watts, written_watts):
                return False
        return True

    @property
    def is_held_above(self) -> bool:
        """Whether an external writer raises devices too high for the others to compensate."""
        return (
            self.is_any_contested
            and self.cap_watts is not None
            and floor_watts(self._bounds(counts_raises=True), self.chassis) > self.cap_watts
        )

    @property
    def is_any_contested(self) -> bool:
        """Whether another program keeps overwriting the limit of any device."""
        return any(map(self.external_writers.is_contested, self.ranges))

    @property
    def _counts_raises(self) -> bool:
        """Whether contested devices count at their highest limit, and refusing ones at theirs."""
        is_any_refusing = any(map(self._refuses_reduction, self._refusals))
        return (self.is_any_contested or is_any_refusing) and not self.is_held_above

    @property
    def keeps_watts_for_raises(self) -> bool:
        """Whether the node's cap covers another program's repeated raises."""
        return self.is_any_contested and not self.is_held_above

    def drawn_watts(self, now: float) -> int | None:
        """Bound the draw, counting noncompliant devices as measured; None if all comply."""
        drawn = {device: self.draws.compliance.drawn_watts(device, now) for device in self.ranges}
        if not any(drawn.values()):
            return None
        counted = []
        for part in self.parts():
            if part.enforced_watts is not None:
                watts = max(part.enforced_watts, drawn[part.range.device] or 0)
                part = replace(part, enforced_watts=watts)
            counted.append(part)
        return bound_watts(counted, self.chassis)

    @property
    def is_draw_measured(self) -> bool:
        """Whether a reading confirms that every device respects its current limit."""
        return bool(self.ranges) and all(map(self.draws.compliance.is_measured, self.ranges))

    def record_poll(self, limits: Iterable[EnforcedLimit], now: float) -> tuple[Finding, ...]:
        """Record polled limits and return new findings about external writers."""
        polls = []
        for poll in limits:
            if poll.device in self.ranges:
                polls.append(self._with_throttle_flag(poll))
            else:
                self.node_chassis.record_unlimited(poll)
        for poll in polls:
            self._note_current(poll.device, now)
            if was_lowered_unconfirmed(self._limits.get(poll.device), poll):
                self.lowered_seconds = now
            self._limits[poll.device] = poll
            if watts := poll.requested_watts or poll.enforced_watts:
                self._lowest_known_watts[poll.device] = watts
            self.node_chassis.record_module(poll)
            if self.originals and poll.enforced_watts is not None:
                requested = poll.requested_watts or poll.enforced_watts
                self.originals.record_poll(self.ranges[poll.device], requested, now)
            reductions = self._reductions.pop(poll.device, None)
            if reductions and self.pending_lower_watts(poll.device):
                # Only the reductions that this poll does not confirm remain pending.
                upper_watts = poll.reported_watts or 0
                self._reductions[poll.device] = [
                    reduction for reduction in reductions if reduction.watts < upper_watts
                ]
            reach = self.ranges[poll.device]
            self.draws.compliance.record_limit(
                poll.device, poll.reported_watts, now, reach.minimum_watts, reach.maximum_watts
            )
            self.draws.compliance.record_driver_mean(poll.device, poll.mean_draw_watts, now)
        self.draws.record_poll(polls, now)
        is_readable = {gpu: self.upper_bound_watts(gpu) is not None for gpu in self.gpu_names}
        self.lost_gpus.update(is_readable, self._listed, now)
        return self.external_writers.detect(polls, now)

    def _with_throttle_flag(self, poll: EnforcedLimit) -> EnforcedLimit:
        """Check a poll's throttle flag against telemetry, or fill in a missing one.

        A job with idle gaps is throttled while it draws well below its limit, so the flag is taken
        for any device that draws at least half of its limit. Below that, an idle device's is false.
        """
        load = self.draws.snapshot_loads.get(poll.device)
        if load is None:
            return poll
        if is_far_below_limit(poll.draw_watts or 0, poll.enforced_watts):
            return replace(poll, is_held_back=False) if load.is_idle and poll.is_held_back else poll
        is_missing = poll.is_held_back is None
        return replace(poll, is_held_back=True) if is_missing and load.is_capped else poll

    def forget_timeouts(self) -> None:
        """Stop reporting the writes that a busy driver left unanswered as refusals."""
        self._refusals = {
            device: refusal
            for device, refusal in self._refusals.items()
            if not refusal.may_have_applied
        }

    def record_request(self, limits: Iterable[Limit], now: float) -> None:
        """Record limits about to be written. Raises count from this moment."""
        for limit in limits:
            self._note_peak(limit.device, limit.watts, now)
            self._note_current(limit.device, now)
            self.external_writers.record_request(limit.device, limit.watts)
            if self.originals:
                self.originals.record_request(limit.device, limit.watts)

    def record_outcomes(self, outcomes: Iterable[LimitOutcome], now: float) -> None:
        """Record the outcomes of a write."""
        for outcome in outcomes:
            device = outcome.device
            before = self._limits.get(outcome.device)
            upper_watts = self.upper_bound_watts(device)
            self._note_current(device, now)  # the old limit may have applied until now
            is_raise = upper_watts is not None and outcome.asked_watts > upper_watts
            if isinstance(outcome, LimitRefused):
                self._refusals[device] = outcome
                self._reductions.pop(device, None)
                self.external_writers.record_refusal(outcome)
                if is_raise:
                    self._raises.record_rejection(device, now, is_postponed=outcome.is_postponed)
                requested = None if before is None else before.requested_watts
                # A failed write may have applied all the same.
                lowest_watts = self._lowest_known_watts.get(device, outcome.asked_watts)
                self._lowest_known_watts[device] = min(lowest_watts, outcome.asked_watts)
            else:
                self._refusals.pop(device, None)
                is_lowering = upper_watts is not None and outcome.asked_watts < upper_watts
                if is_raise or is_lowering:
                    self.draws.settling.record_limit(
                        device, outcome.asked_watts, is_lowering=is_lowering, now=now
                    )
                if is_lowering:
                    self.lowered_seconds = now
                self._note_accepted(device, outcome.asked_watts, is_lowering=is_lowering, now=now)
                if is_raise:
                    self._raises.record_acceptance(device)
                requested = outcome.asked_watts
                self._lowest_known_watts[device] = requested
                self.external_writers.record_write(device, requested, now)
            self._limits[device] = EnforcedLimit(
                device=device, enforced_watts=outcome.enforced_watts, requested_watts=requested
            )
            self.draws.compliance.record_limit(device, self.upper_bound_watts(device), now)

    def release(self) -> None:
        """Forget external writes because an operator released the devices."""
        for device in self.ranges:
            self.external_writers.release(device)

    def record_loads(self, loads: Mapping[str, DeviceLoad], now: float) -> tuple[str, ...]:
        """Record device loads and return new alarms for exceeded limits."""
        return self.draws.record_loads(loads, now)

    @property
    def devices_watts(self) -> float | None:
        """Total device draw in the last snapshot; None if any is unknown."""
        return self.draws.total_watts(self.ranges)

    def parts(self) -> tuple[NodePart, ...]:
        """Return the devices as input for `split`."""
        return self._parts(counts_raises=self._counts_raises)

    def _parts(self, *, counts_raises: bool) -> tuple[NodePart, ...]:
        return tuple(
            self._part(limits, counts_raises=counts_raises) for limits in self.ranges.values()
        )

    def original_watts(self, device: str) -> int | None:
        """Return the limit that the device would have without this agent; None if unknown."""
        return self.originals.watts(device) if self.originals else None

    def _is_locked(self, limits: LimitRange) -> bool:
        """Whether the device is a lost GPU, or a CPU that has rejected its last limit."""
        if limits.device in self.lost_gpus.names:
            return True
        refused = self._refusals.get(limits.device)
        return limits.kind == "cpu" and refused is not None and not refused.is_postponed

    def _is_settable(self, limits: LimitRange, *, counts_raises: bool) -> bool:
        device = limits.device
        is_stuck = self.external_writers.is_contested(device) or self._refuses_reduction(device)
        return not ((counts_raises and is_stuck) or self._is_locked(limits))

    def _bounds(self, *, counts_raises: bool, ignore_claims: bool = False) -> list[NodePart]:
        """Like `parts`, without the demands, on which the node's lowest and highest draw do not
        depend. `ignore_claims` omits this agent's claims and the original limits.
        """
        parts = []
        for limits in self.ranges.values():
            if is_settable := self._is_settable(limits, counts_raises=counts_raises):
                reach = self._reachable_range(limits, ignore_claims=ignore_claims)
            else:
                reach = self._counted_range(limits)
            parts.append(
                NodePart(
                    range=reach, demand_watts=None, is_settable=is_settable, enforced_watts=None
                )
            )
        return parts

    def _found_watts(self, limits: LimitRange) -> int:
        return max(limits.minimum_watts, self._enforced(limits.device) or limits.maximum_watts)

    def _counted_range(self, limits: LimitRange) -> LimitRange:
        """For a limit beyond this agent's control, count the most that it may become."""
        worst = limits.maximum_watts
        if not self._is_locked(limits):
            # A limit that another program has raised may be set again at any moment.
            raised = self.external_writers.raised_watts(limits.device)
            upper = self.upper_bound_watts(limits.device) or limits.maximum_watts
            worst = max(self._found_watts(limits), raised, upper)
        return replace(limits, maximum_watts=max(limits.minimum_watts, worst))

    def _reachable_range(self, limits: LimitRange, *, ignore_claims: bool = False) -> LimitRange:
        allowed = self._allowed(limits, ignore_claims=ignore_claims)
        if (lowest := self.draws.compliance.lowest_draw_watts(limits.device)) is None:
            return allowed
        # The device cannot reach its minimum limit, so it needs the watts that it draws.
        highest = max(lowest, allowed.maximum_watts)
        return replace(allowed, minimum_watts=lowest, maximum_watts=highest)

    def _part(self, limits: LimitRange, *, counts_raises: bool) -> NodePart:
        """Describe a device for `split`."""
        device = limits.device
        demand = self.draws.demand_watts(device)
        if not self._is_settable(limits, counts_raises=counts_raises):
            return NodePart(
                range=self._counted_range(limits),
                demand_watts=demand,
                is_settable=False,
                enforced_watts=self._found_watts(limits),
            )
        return NodePart(
            range=self._reachable_range(limits),
            demand_watts=demand,
            is_settable=True,
            enforced_watts=self.upper_bound_watts(device),
            weight=self.policy.weights.get(device, 1),
            scale_watts=limits.maximum_watts * self.draws.gang_balance.shifts.get(device, 1.0),
            requested_watts=self.pending_lower_watts(device),
        )

    def _allowed(self, limits: LimitRange, *, ignore_claims: bool = False) -> LimitRange:
        """Narrow a range to the lowest claim and the original limit."""
        claims = self._claims_on(limits.device, ignore_claims=ignore_claims)
        original = self.original_watts(limits.device)
        may_exceed = self._may_exceed_originals and not (
            self.policy.is_frozen or self.policy.keeps_originals
        )
        is_original_binding = not (ignore_claims or may_exceed)
        if is_original_binding and original is not None and original < limits.maximum_watts:
            claims.append(LimitClaim(source=ClaimSource.OTHER, watts=original))
        if module_watts := self.node_chassis.module_watts(limits.device):
            # The module's own limit binds first, so a higher limit would waste watts.
            watts = max(module_watts, limits.minimum_watts)
            claims.append(LimitClaim(source=ClaimSource.OTHER, watts=watts))
        return narrow(limits, arbitrate(claims)) if claims else limits

    def _claims_on(
        self, device: str, *, ignore_claims: bool = False, is_capped: bool = True
    ) -> list[LimitClaim]:
        """Return claims from this agent, external writers and the device's rejected raises.

        A BMC enforces its own limit. Only a node cap follows it, to use the watts above elsewhere.
        """
        own_claims = () if ignore_claims else self._claims.items()
        claims = [claim for (_, claimed), claim in own_claims if claimed == device]
        ceiling = self._foreign_ceiling_watts(device)
        if ceiling and (is_capped or not self.external_writers.is_ceiling_out_of_band(device)):
            claims.append(LimitClaim(source=ClaimSource.OTHER, watts=ceiling))
        if (
            self._raises.is_refusing(device)
            and (upper_watts := self.upper_bound_watts(device)) is not None
        ):
            # The watts that the device cannot take go to the others, except for a probe.
            claims.append(LimitClaim(source=ClaimSource.DEVICE, watts=upper_watts + PROBE_WATTS))
        return claims

    def _foreign_ceiling_watts(self, device: str) -> int | None:
        """Return the ceiling imposed by an external writer, if any.

        For an out-of-band ceiling, request one watt more: the request bounds the device when the
        ceiling is lifted, and the extra watt reveals that it was.
        """
        ceiling = self.external_writers.ceiling_watts(device)
        if ceiling is None or not self.external_writers.is_ceiling_out_of_band(device):
            return ceiling
        return max(ceiling, self.ranges[device].minimum_watts) + PROBE_WATTS

    def _enforced(self, device: str) -> int | None:
        limit = self._limits.get(device)
        return None if limit is None else limit.enforced_watts

    def upper_bound_watts(self, device: str) -> int | None:
        """Return the higher of the enforced and pending limits, or None if unknown."""
        limit = self._limits.get(device)
        return None if limit is None else limit.reported_watts

    def pending_lower_watts(self, device: str) -> int | None:
        """Return a lower limit that the device has accepted but does not enforce yet."""
        limit = self._limits.get(device)
        if limit is None or limit.requested_watts is None or limit.enforced_watts is None:
            return None
        return limit.requested_watts if limit.requested_watts < limit.enforced_watts else None

    def _note_accepted(self, device: str, watts: int, *, is_lowering: bool, now: float) -> None:
        """Update the pending reductions after an accepted write. Any other write ends them."""
        earlier = self._reductions.pop(device, [])
        if is_lowering:
            pending = [reduction for reduction in earlier if reduction.watts >= watts]
            self._reductions[device] = [*pending, _TimedLimit(now + self.settle_seconds, watts)]

    def _settling_watts(self, device: str, now: float) -> int | None:
        """Return the accepted lower limit, unless the device is late in applying it."""
        reductions = self._reductions.get(device)
        if reductions and now <= reductions[0].until_seconds:
            return reductions[-1].watts
        return None

    def _note_current(self, device: str, now: float) -> None:
        """Count the current limit for one more settle time.

        A limit settles from the write that replaced it, unless the read-back comes late.
        """
        self._note_peak(
            device, self._settling_watts(device, now) or self.upper_bound_watts(device), now
        )

    def _note_peak(self, device: str, watts: int | None, now: float) -> None:
        """Count a limit for one settle time from now; an unknown one as the maximum."""
        if watts is None:
            watts = self.ranges[device].maximum_watts
        higher = [
            peak
            for peak in self._peaks.get(device, [])
            if peak.until_seconds > now and peak.watts > watts
        ]
        self._peaks[device] = [*higher, _TimedLimit(now + self.settle_seconds, watts)]

    def _peak(self, device: str, now: float) -> int:
        """Return the highest limit that may still affect the draw."""
        upper_watts = self.upper_bound_watts(device)
        if upper_watts is None:
            upper_watts = self.ranges[device].maximum_watts
        lowest_draw_watts = self.draws.compliance.lowest_draw_watts(device) or 0
        unsettled = (peak.watts for peak in self._peaks.get(device, []) if peak.until_seconds > now)
        return max(upper_watts, lowest_draw_watts, *unsettled)
