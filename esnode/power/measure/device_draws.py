"""Tracks device draw from limit polls (one to five per second) and telemetry snapshots.

Decisions use polls if a device reports its draw in them. Comparisons with the node meter use
snapshots, which sample meter and devices together.

A device's *demand* is the limit that its work needs: its highest recent draw, which is *held*
through pauses. A *serving reserve* is a minimum demand for a GPU of a model server, whose requests
arrive in bursts. A *decode* worker only generates tokens, and needs little power. A node is
*lending* while feedback regulates its draw, as under a *peak*, where the caps may total more than
the budget. Peers can then use what the node leaves unused.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from math import inf
from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.totals import sum_if_complete
from esnode.power.forecast.hold_rule import held_demand
from esnode.power.measure.compliance import ComplianceMonitor
from esnode.power.measure.demand.gang_balance import GangBalance
from esnode.power.measure.demand.gpu_uses import GpuUse
from esnode.power.measure.demand.hold import HOLD_SECONDS, STEP_WATTS, DemandHold
from esnode.power.measure.demand.serving_reserve import ReserveRequest, ReserveView
from esnode.power.measure.settling import SettleTimeTracker

POLL_AGE_SECONDS_MAX = 2.0
"""Fall back to the snapshot when the last poll is older than this."""
PEAK_SECONDS = 0.3
"""Peak-hold window. Jobs often stall briefly on data or other ranks, and released power takes
seconds to regain.
"""
SIGNIFICANT_CHANGE_WATTS = 25.0
"""The smallest change in draw that `has_changed` reports."""
_DECODE_RATIO = 0.35
"""The demand of a worker that computes no prompts, as a part of its highest limit."""
_DECODE_CLOCK_RATIO_MIN = 0.6
"""Decode waits for memory, and loses little above this part of the highest SM clock."""
_THROTTLED_SECONDS = 15.0
"""A node still counts as throttled during a pause of this length."""
_AT_LIMIT_RATIO = 0.97
"""Without a throttle flag, a draw this close to the limit counts as throttled. A steady draw with
its headroom must stay below that.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceLoad:
    """A device's draw and throttle state."""

    draw_watts: float | None
    is_capped: bool | None
    """Whether the power limit is throttling the device; None if unknown."""
    age_seconds: float | None = None
    """Age of the draw reading; None if unknown."""
    clock_hertz: float | None = None
    """The SM clock. Polls have it only while the device is throttled."""
    clock_max_hertz: float | None = None
    """Only snapshots have it."""
    is_idle: bool = False
    """The device ran no work. Only snapshots show that."""


class _Poll(NamedTuple):
    load: DeviceLoad
    at_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reserve:
    request: ReserveRequest
    view: ReserveView


class DrawTracker:
    """Tracks each device's draw, its demand and its compliance with limits.

    Every reading goes to `compliance` (does the device obey its limit?), to `settling` (how fast?),
    to the device's `DemandHold` (which limit does it need?) and, while it is throttled, to the gang
    balance. `demand_watts` combines the held demand with any serving reserve.
    """

    def __init__(self, settle_seconds: float) -> None:
        self.settling = SettleTimeTracker()
        self.compliance = ComplianceMonitor(settle_seconds)
        self.snapshot_loads: Mapping[str, DeviceLoad] = {}
        """Loads from the latest snapshot."""
        self._polls: dict[str, list[_Poll]] = {}
        """Each device's polls within `PEAK_SECONDS` of its latest."""
        self._reported_loads: dict[str, DeviceLoad] = {}
        """Loads as last reported by `has_changed`."""
        self._new_alarms: list[str] = []
        """Alarms that polls have raised since the last snapshot."""
        self._now_seconds = 0.0
        self._holds: dict[str, DemandHold] = {}
        self._limits: dict[str, int | None] = {}
        self._throttled_seconds = -inf
        self._low_clock_seconds: dict[str, float] = {}
        """When a limit last slowed each decode worker notably."""
        self._equal_watts: Mapping[str, int] = {}
        self._demands: Mapping[str, int | None] = {}
        """The demands of the latest revision."""
        self.demand_revision = 0
        """Increases whenever a device's demand changes."""
        self.gang_balance = GangBalance()
        self.reserves: Mapping[str, _Reserve] = {}
        self.is_lending = False
        """Whether other nodes can borrow the power that this node leaves unused."""

    def track(self, ranges: Iterable[LimitRange]) -> None:
        """Follow the demand of these devices."""
        for limits in ranges:
            known = self._holds.get(limits.device)
            if known is None or known.range != limits:
                self._holds[limits.device] = DemandHold(limits)

    def demand_watts(self, device: str) -> int | None:
        """Return the limit that a device asks for; None while its draw is unknown.

        The basis is the device's held demand. A serving reserve raises the result or, for a decode
        worker, replaces it. While power is lent, a device that holds its demand asks for at least
        its equal limit.
        """
        hold = self._holds.get(device)
        load = self.snapshot_loads.get(device)
        is_known = self._is_polled(device) or (load is not None and load.draw_watts is not None)
        if hold is None or not is_known or (watts := hold.watts) is None:
            return None
        tuned_watts = None
        if self.is_lending and hold.is_holding:
            tuned_watts = self._equal_watts.get(device)
        watts = held_demand(watts, hold.recent_watts or watts, tuned_watts)
        if reserve := self.reserves.get(device):
            # A decode worker gets only its reserve, unless that has lately slowed it notably.
            is_slowed = self._now_seconds - self._low_clock_seconds.get(device, -inf) < HOLD_SECONDS
            is_ceiling = reserve.request.is_decode_only and not is_slowed
            watts = max(reserve.view.watts, (tuned_watts or 0) if is_ceiling else watts)
        return watts

    @property
    def is_throttled(self) -> bool:
        """Whether a limit has lately slowed a device. Held demand alone slows nothing."""
        return self.unthrottled_seconds <= _THROTTLED_SECONDS

    @property
    def unthrottled_seconds(self) -> float:
        """The time since a limit last slowed a device."""
        return self._now_seconds - self._throttled_seconds

    def set_reserves(self, requests: Mapping[str, ReserveRequest]) -> None:
        """Replace the serving reserves."""
        self.reserves = {
            gpu: _make_reserve(request, self._holds[gpu].range)
            for gpu, request in requests.items()
            if gpu in self._holds
        }

    def has_short_hold(self, device: str) -> bool:
        """Whether a device gives up its watts after a few idle seconds."""
        return device in self._holds and self._holds[device].is_short

    def set_short_holds(self, gpus: Container[str]) -> None:
        """Replace the GPUs that give up their watts after a few idle seconds."""
        for device, hold in self._holds.items():
            hold.is_short = device in gpus

    def set_lending(self, *, is_lending: bool) -> None:
        """Record whether other nodes can borrow unused power."""
        self.is_lending = is_lending

    def set_equal_limits(self, limits_watts: Mapping[str, int]) -> None:
        """Record what an equal share gives each GPU. While lending, work asks for at least that."""
        if any(
            abs(watts - self._equal_watts.get(gpu, 0)) >= STEP_WATTS
            for gpu, watts in limits_watts.items()
        ):
            self._equal_watts = limits_watts

    def set_uses(self, uses: Mapping[str, GpuUse]) -> None:
        """Record each GPU's work. CPUs hold their demand while any GPU does."""
        self.gang_balance.set_uses(
            {gpu: use for gpu, use in uses.items() if gpu not in self.reserves}
        )
        gpus = [hold for hold in self._holds.values() if hold.range.kind == "gpu"]
        for hold in gpus:
            if hold.range.device in uses:
                hold.set_use(uses[hold.range.device])
        cpu_use = GpuUse(is_open=any(hold.is_holding for hold in gpus))
        for hold in self._holds.values():
            if hold.range.kind != "gpu":
                hold.set_use(cpu_use)

    def _record_demand(self, device: str, load: DeviceLoad, now: float) -> None:
        """Feed a reading to the device's demand, and note the clock of a throttled device."""
        hold = self._holds.get(device)
        if hold is None or load.draw_watts is None:
            return
        limit = self._limits.get(device)
        is_throttled = load.is_capped

        # If the driver does not say, a draw close to the limit counts as throttled.
        if is_throttled is None:
            is_throttled = limit is not None and load.draw_watts >= _AT_LIMIT_RATIO * limit
        hold.observe(load.draw_watts, is_throttled=is_throttled, now=now)
        if not is_throttled:
            return
        self._throttled_seconds = now
        clock_max_hertz = (self.snapshot_loads.get(device) or load).clock_max_hertz
        clock_ratio = (
            load.clock_hertz / clock_max_hertz if load.clock_hertz and clock_max_hertz else None
        )
        if clock_ratio:
            self.gang_balance.observe(hold.range, limit or load.draw_watts, clock_ratio, now)
        is_decoding = device in self.reserves and self.reserves[device].request.is_decode_only
        if is_decoding and (clock_ratio is None or clock_ratio < _DECODE_CLOCK_RATIO_MIN):
            self._low_clock_seconds[device] = now

    def _update_revision(self, now: float) -> None:
        demands = {device: self.demand_watts(device) for device in self._holds}
        if self.gang_balance.update(now) or demands != self._demands:
            self.demand_revision += 1
        self._demands = demands

    def record_poll(self, limits: Iterable[EnforcedLimit], now: float) -> None:
        """Record draws from a limit poll."""
        self._now_seconds = now
        draws: dict[str, tuple[float, float]] = {}
        for limit in limits:
            self._limits[limit.device] = limit.enforced_watts
            if limit.draw_watts is not None:
                load = DeviceLoad(
                    draw_watts=float(limit.draw_watts),
                    is_capped=limit.is_held_back,
                    age_seconds=0.0,
                    clock_hertz=limit.clock_megahertz and limit.clock_megahertz * 1e6,
                )
                recent = [
                    poll
                    for poll in self._polls.get(limit.device, [])
                    if now - poll.at_seconds < PEAK_SECONDS
                ]
                self._polls[limit.device] = [*recent, _Poll(load, now)]
                draws[limit.device] = (float(limit.draw_watts), 0.0)
                self._record_demand(limit.device, load, now)
        self._check_draws(draws, now)
        if draws:
            self._update_revision(now)

    def record_loads(self, loads: Mapping[str, DeviceLoad], now: float) -> tuple[str, ...]:
        """Record draws from a snapshot and return new alarms for exceeded limits."""
        self.snapshot_loads = loads
        self._now_seconds = now
        draws = {
            device: (load.draw_watts, load.age_seconds)
            for device, load in loads.items()
            if load.draw_watts is not None
            and load.age_seconds is not None
            and not self._is_polled(device)
        }
        self._check_draws(draws, now)
        for device, load in loads.items():
            if not self._is_polled(device):
                self._record_demand(device, load, now)
            elif load.is_capped:  # polls can fall into the pauses of several steps in a row
                read_seconds = now - (load.age_seconds or 0.0)
                self._throttled_seconds = max(self._throttled_seconds, read_seconds)
        self._update_revision(now)
        alarms = tuple(self._new_alarms)
        self._new_alarms = []
        return alarms

    def newest(self, device: str) -> DeviceLoad | None:
        """Return the device's current load, or None if unknown."""
        if not self._is_polled(device):
            return self.snapshot_loads.get(device)
        loads = [poll.load for poll in self._polls[device]]
        is_capped = None
        if loads[-1].is_capped is not None:
            is_capped = any(load.is_capped for load in loads)
        return DeviceLoad(
            draw_watts=max(load.draw_watts or 0.0 for load in loads),
            is_capped=is_capped,
            age_seconds=0.0,
        )

    def loads(self, devices: Iterable[str]) -> dict[str, DeviceLoad]:
        """Return current loads, omitting devices without data."""
        loads = {device: self.newest(device) for device in devices}
        return {device: load for device, load in loads.items() if load is not None}

    def total_watts(self, devices: Iterable[str]) -> float | None:
        """Return the total draw in the last snapshot, or None if any is unknown."""
        return _total_draw_watts([self.snapshot_loads.get(device) for device in devices])

    def newest_watts(self, devices: Iterable[str]) -> float | None:
        """Return the current total draw, or None if any is unknown."""
        return _total_draw_watts([self.newest(device) for device in devices])

    def has_changed(self) -> bool:
        """Whether any device's throttle state or draw changed notably since last reported.

        A changed load counts as reported from this call on.
        """
        is_new = False
        for device, load in self.loads(self._polls).items():
            known = self._reported_loads.get(device)
            if known is None or known.is_capped != load.is_capped or _differs_notably(known, load):
                self._reported_loads[device] = load
                is_new = True
        return is_new

    def _is_polled(self, device: str) -> bool:
        """Whether a recent poll has reported the device's draw."""
        polls = self._polls.get(device, [])
        return bool(polls) and self._now_seconds - polls[-1].at_seconds <= POLL_AGE_SECONDS_MAX

    def _check_draws(self, draws: Mapping[str, tuple[float, float]], now: float) -> None:
        self.settling.record_draws(draws, now)
        self._new_alarms += self.compliance.record_draws(draws, now)


def _make_reserve(request: ReserveRequest, limits: LimitRange) -> _Reserve:
    """Size a reserve within the device's range."""
    highest = limits.maximum_watts
    watts = request.watts
    if watts is None and request.is_decode_only:
        watts = round(_DECODE_RATIO * highest)
    view = ReserveView(
        watts=min(highest, max(watts or highest, limits.minimum_watts)),
        burst_watts=None if watts else highest,
        reason=request.reason,
    )
    return _Reserve(request=request, view=view)


def _total_draw_watts(loads: Sequence[DeviceLoad | None]) -> float | None:
    return sum_if_complete(load.draw_watts if load else None for load in loads)


def _differs_notably(load: DeviceLoad, other: DeviceLoad) -> bool:
    return abs((load.draw_watts or 0.0) - (other.draw_watts or 0.0)) > SIGNIFICANT_CHANGE_WATTS
