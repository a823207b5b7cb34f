"""Tracks device draw from limit polls (one to five per second) and telemetry snapshots.

Decisions use polls if a device reports its draw in them. Comparisons with the node meter use
snapshots, which sample meter and devices together.
"""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

from cluster.base.structs import dataclass
from esnode.power.measure.compliance import ComplianceMonitor
from esnode.power.measure.demand._lockstep import GpuUse, LockstepLoads
from esnode.power.measure.demand.forecast import DemandCurve, DemandForecast, RecentLoad
from esnode.power.measure.demand.serving_reserve import ReserveRequest, ServingReserve
from esnode.power.measure.settling import SettleTimeTracker
from esnode.readings.limits import EnforcedLimit, LimitRange
from esnode.readings.totals import sum_if_complete

POLL_AGE_SECONDS_MAX = 2.0
"""Fall back to the snapshot when the last poll is older than this."""
PEAK_SECONDS = 0.3
"""Peak-hold window. Jobs often stall briefly on data or other ranks, and released power takes
seconds to regain.
"""
SIGNIFICANT_CHANGE_WATTS = 25.0
"""The smallest change in draw that `has_changed` reports."""
_AT_LIMIT_RATIO = 0.95
"""Without a throttle flag, a draw this close to the limit counts as throttled."""
_FLICKER_SECONDS, _FLICKER_RATIO = 2.0, 0.99
"""The flag can flicker: it holds this long while the draw stays this close to the limit."""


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


class DrawTracker:
    """Tracks each device's draw and its compliance with limits."""

    def __init__(self, settle_seconds: float) -> None:
        self.settling = SettleTimeTracker()
        self.compliance = ComplianceMonitor(settle_seconds)
        self.snapshot_loads: Mapping[str, DeviceLoad] = {}
        """Loads from the latest snapshot."""
        self._polls: dict[str, list[tuple[DeviceLoad, float]]] = {}
        self._known: dict[str, DeviceLoad] = {}
        """Loads as last reported by `has_changed`."""
        self._lines: list[str] = []
        self._now_seconds = 0.0
        self._forecasts: dict[str, DemandForecast] = {}
        self._limits: dict[str, int | None] = {}
        self._flagged_seconds: dict[str, float] = {}
        self.forecast_revision = 0
        """Increases whenever a device's demand curve changes."""
        self.lockstep = LockstepLoads()
        self.reserves: Mapping[str, ServingReserve] = {}
        self.is_lending = False
        """Whether other nodes can borrow the power that the reserves leave unused."""

    def track(self, ranges: Iterable[LimitRange]) -> None:
        """Forecast the demand of these devices."""
        for limits in ranges:
            known = self._forecasts.get(limits.device)
            if known is None or known.range != limits:
                self._forecasts[limits.device] = DemandForecast(limits)

    def curve(self, device: str) -> DemandCurve | None:
        """Return a device's demand forecast; None while its draw is unknown."""
        load, forecast = self.snapshot_loads.get(device), self._forecasts.get(device)
        is_known = self._is_polled(device) or (load is not None and load.draw_watts is not None)
        curve = forecast.curve if forecast is not None and is_known else None
        if curve is None or device not in self.reserves:
            return curve and (self.lockstep.curve(device) or curve)
        return self.reserves[device].adjust(curve, is_lending=self.is_lending)

    def set_reserves(self, requests: Mapping[str, ReserveRequest]) -> None:
        """Replace the serving reserves. One that is requested again keeps what it has learned."""
        kept = {gpu: one for gpu, one in self.reserves.items() if one.request == requests.get(gpu)}
        self.reserves = {
            gpu: kept.get(gpu) or ServingReserve(request, self._forecasts[gpu].range)
            for gpu, request in requests.items()
            if gpu in self._forecasts
        }

    def set_lending(self, *, is_lending: bool) -> None:
        """Record whether other nodes can borrow unused reserves."""
        self.is_lending = is_lending

    def set_uses(self, uses: Mapping[str, GpuUse]) -> None:
        """Record each GPU's job. A server keeps its reserve, and an ended job leaves no demand."""
        others = {gpu: use for gpu, use in uses.items() if gpu not in self.reserves}
        for gpu in self.lockstep.set_uses(others):
            self._forecasts[gpu] = DemandForecast(self._forecasts[gpu].range)

    def recent_gpu_loads(self) -> dict[str, RecentLoad]:
        """Return what the last seconds reveal about each GPU whose draw is known."""
        return {
            device: forecast.recent
            for device, forecast in self._forecasts.items()
            if forecast.range.kind == "gpu" and self.curve(device) is not None
        }

    def _forecast(self, device: str, load: DeviceLoad, now: float) -> None:
        forecast, limit = self._forecasts.get(device), self._limits.get(device)
        if forecast is None or load.draw_watts is None:
            return
        is_throttled = load.is_capped
        if is_throttled:
            self._flagged_seconds[device] = now
        elif is_throttled is None:
            is_throttled = limit is not None and load.draw_watts >= _AT_LIMIT_RATIO * limit
        elif limit is not None and now - self._flagged_seconds.get(device, -inf) < _FLICKER_SECONDS:
            is_throttled = load.draw_watts >= _FLICKER_RATIO * limit
        has_changed = forecast.observe(load.draw_watts, is_throttled=is_throttled, now=now)
        if has_changed and self.lockstep.curve(device) is None:
            self.forecast_revision += 1
        fastest = (self.snapshot_loads.get(device) or load).clock_max_hertz
        ratio = load.clock_hertz / fastest if load.clock_hertz and fastest else None
        throttled_watts = (limit or load.draw_watts) if is_throttled else None
        self.lockstep.observe(forecast.range, load.draw_watts, throttled_watts, ratio, now)
        if (reserve := self.reserves.get(device)) is not None:
            if is_throttled and load.is_capped is False and fastest:
                return  # the flag has flickered, so the poll has no clock
            # A throttled GPU is at its limit, although its sensor may show a lower mean.
            watts = max(load.draw_watts, limit or 0) if is_throttled else load.draw_watts
            if reserve.observe(watts, is_throttled=is_throttled, clock_ratio=ratio, now=now):
                self.forecast_revision += 1

    def seen(self, limits: Iterable[EnforcedLimit], now: float) -> None:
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
                    known
                    for known in self._polls.get(limit.device, [])
                    if now - known[1] < PEAK_SECONDS
                ]
                self._polls[limit.device] = [*recent, (load, now)]
                draws[limit.device] = (float(limit.draw_watts), 0.0)
                self._forecast(limit.device, load, now)
        self._check_draws(draws, now)
        if draws:
            self.forecast_revision += self.lockstep.update(now)

    def loaded(self, loads: Mapping[str, DeviceLoad], now: float) -> tuple[str, ...]:
        """Record draws from a snapshot and return new alarms for exceeded limits."""
        self.snapshot_loads, self._now_seconds = loads, now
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
                self._forecast(device, load, now)
        self.forecast_revision += self.lockstep.update(now)
        lines, self._lines = tuple(self._lines), []
        return lines

    def newest(self, device: str) -> DeviceLoad | None:
        """Return the device's current load, or None if unknown."""
        if not self._is_polled(device):
            return self.snapshot_loads.get(device)
        loads = [load for load, _ in self._polls[device]]
        return DeviceLoad(
            draw_watts=max(load.draw_watts or 0.0 for load in loads),
            is_capped=None
            if loads[-1].is_capped is None
            else any(load.is_capped for load in loads),
            age_seconds=0.0,
        )

    def loads(self, devices: Iterable[str]) -> dict[str, DeviceLoad]:
        """Return current loads, omitting devices without data."""
        loads = {device: self.newest(device) for device in devices}
        return {device: load for device, load in loads.items() if load is not None}

    def total_watts(self, devices: Iterable[str]) -> float | None:
        """Return the total draw in the last snapshot, or None if any is unknown."""
        return _sum([self.snapshot_loads.get(device) for device in devices])

    def newest_watts(self, devices: Iterable[str]) -> float | None:
        """Return the current total draw, or None if any is unknown."""
        return _sum([self.newest(device) for device in devices])

    def has_changed(self) -> bool:
        """Whether any device's throttle state or draw changed notably since last reported."""
        is_new = False
        for device, load in self.loads(self._polls).items():
            known = self._known.get(device)
            if known is None or known.is_capped != load.is_capped or _is_far(known, load):
                self._known[device], is_new = load, True
        return is_new

    def _is_polled(self, device: str) -> bool:
        polls = self._polls.get(device, [])
        return bool(polls) and self._now_seconds - polls[-1][1] <= POLL_AGE_SECONDS_MAX

    def _check_draws(self, draws: Mapping[str, tuple[float, float]], now: float) -> None:
        self.settling.drew(draws, now)
        self._lines += self.compliance.drew(draws, now)


def _sum(loads: Sequence[DeviceLoad | None]) -> float | None:
    return sum_if_complete(load.draw_watts if load else None for load in loads)


def _is_far(load: DeviceLoad, other: DeviceLoad) -> bool:
    return abs((load.draw_watts or 0.0) - (other.draw_watts or 0.0)) > SIGNIFICANT_CHANGE_WATTS
