"""Released code that the agent no longer uses."""

from collections import deque
from collections.abc import Iterable, Mapping

from cluster.base.structs import replace
from esnode._aliases._retired.forecast import DemandCurve, RecentLoad
from esnode.power.admin.inventory import Document
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.snapshot_loads import FRESH_SECONDS
from esnode.power.measure.supply import Efficiency
from esnode.power.measure.uncapped_estimate import UncappedLoadEstimator
from esnode.power.plan.split import NodePart
from esnode.readings.snapshot import Snapshot

STILL_RATIO = 0.03
"""Maximum relative change between samples for a draw to count as steady."""


def limit_at_value(part: NodePart, value: float) -> float:
    """Return the highest limit at which a watt is worth more than `value` to this device."""
    if not part.is_settable:
        return part.range.maximum_watts
    lowest, highest = part.range.minimum_watts, part.range.maximum_watts
    curve = part.curve or DemandCurve.saturated(lowest, highest)
    return min(max(curve.watts_at(value), lowest), highest)


def held_back_watts(
    loads: Mapping[str, DeviceLoad], parts: Iterable[NodePart], efficiency: Efficiency
) -> float | None:
    """Return the extra inlet power that throttled devices could draw at their maximum limits.

    None if no device reports its throttle state.
    """
    room: list[int] = []
    for part in parts:
        load = loads.get(part.range.device)
        if load is None or load.is_capped is None:
            continue
        more = part.range.maximum_watts - (part.enforced_watts or 0)
        room.append(max(0, more) if load.is_capped else 0)
    if not room:
        return None
    return efficiency.wall_watts(sum(room)) if any(room) else 0.0


class UncappedLoadSampler:
    """Feeds simultaneous meter and device readings to the uncapped load estimator."""

    def __init__(self) -> None:
        self._before: tuple[float, float] | None = None

    def observe(
        self,
        rest: UncappedLoadEstimator,
        snapshot: Snapshot,
        devices_watts: float | None,
        *,
        kept: tuple[int, float] | None,
        efficiency: Efficiency,
        now: float,
    ) -> None:
        """Process a snapshot. `kept` is the settled cap and when it settled.

        Earlier readings do not count as an excess over that cap.
        """
        power = snapshot.power.node
        if power is None or power.is_estimated or power.age_seconds > FRESH_SECONDS:
            return
        is_fresh = all((gpu.age_seconds or 0.0) <= FRESH_SECONDS for gpu in snapshot.gpus)
        seen = None
        if devices_watts is not None and is_fresh:
            both = (power.power_watts, devices_watts)
            if self._before is not None and self._before != both:
                is_still = all(
                    abs(one - before) <= STILL_RATIO * max(one, before)
                    for one, before in zip(both, self._before, strict=True)
                )
                seen = devices_watts if is_still else None
            self._before = both
        rest.observe(
            draw_watts=power.power_watts,
            devices_watts=seen,
            cap_watts=None if kept is None or now - power.age_seconds < kept[1] else kept[0],
            efficiency=efficiency,
            now=now,
        )


_MEMORY_SECONDS = 60.0
"""Counted only while the draw is visible."""
_WAIT_SECONDS = 3.0
"""Throttling that ends sooner is not worth a probe."""
_CONFIRM_SECONDS = 10.0
_AGREE_RATIO = 1.06
_PROBE_RATIO = 1.7
_PROBE_SECONDS_MAX = 12.0
_BUSY_RATIO = 0.6
"""A GPU above this part of the measured demand is in the same phase of the job."""
_STALL_FACTOR = 2.0
"""A node that waits for its watts also stalls its peers, so it releases them less readily."""
_IDLE_RATIO = 0.2
"""A draw in this bottom part of the limit range says nothing about the job's demand."""
_STARVED_RATIO = 0.3
"""In this bottom part of the range, a probe costs more than equal slowdown gains."""


class GangDemand:
    """The demand of one busy GPU of the node's part of a gang."""

    def __init__(self, gang: str = "") -> None:
        self.gang = gang
        self.probe: tuple[str, float] | None = None
        """The GPU to raise, and its limit."""
        self._seen: deque[tuple[float, float]] = deque()
        """(visible seconds, watts) of the measurements."""
        self._visible_seconds = 0.0
        self._observed_seconds: float | None = None
        self._hidden_seconds = 0.0
        """For how long the GPUs have been throttled since the last measurement or probe."""
        self._rose_seconds: float | None = None
        """When a measurement was well above the earlier ones; None once another confirms it."""
        self._highest_watts = 0.0
        self._is_assumed = False
        """The last probe was still throttled, so the maximum stands in for a measurement."""

    @property
    def _known_watts(self) -> float | None:
        return max((watts for _, watts in self._seen), default=None)

    def adjust(self, part: NodePart) -> NodePart:
        """Bound a GPU's forecast by the measured demand, and count the cost of a stall.

        Up to that demand, a watt is worth as much as on any throttled GPU. Valuing it less would
        keep the job throttled, and hide that its demand has grown since the measurement.
        """
        known, curve = self._known_watts, part.curve
        if not self.gang or curve is None or part.range.kind != "gpu":
            return part
        is_busy = known is not None and curve.likely_watts >= _BUSY_RATIO * known
        weighted = [min(1.0, _STALL_FACTOR * one) for one in curve.probabilities]
        return replace(
            part,
            demand_watts=known if is_busy else curve.likely_watts,
            curve=DemandCurve.of(curve.limits_watts, weighted),
        )

    def observe(self, loads: Mapping[str, RecentLoad], now: float) -> None:
        """Update the measurement, and start or end a probe."""
        elapsed, self._observed_seconds = now - (self._observed_seconds or now), now
        throttled = [
            (load.throttled_at_watts, gpu) for gpu, load in loads.items() if load.throttled_at_watts
        ]
        if not throttled:
            self.probe, self._hidden_seconds = None, 0.0
            busy = [
                load.demand_watts or 0
                for load in loads.values()
                if _is_above(load, load.demand_watts, _IDLE_RATIO)
            ]
            if busy:
                self._visible_seconds += elapsed
                self._record(max(busy), now)
            return
        limit, gpu = max(throttled)
        known, highest = self._known_watts, loads[gpu].range.maximum_watts
        if known and known < highest and _AGREE_RATIO * limit >= known:
            self._seen.clear()  # still throttled at the measured demand
            self._highest_watts = 0.0
        self._hidden_seconds += elapsed
        if self.probe is not None:
            self._finish_probe(*self.probe, loads, now)
        elif self._is_probe_due(is_affordable=_is_above(loads[gpu], limit, _STARVED_RATIO)):
            self.probe, self._hidden_seconds = (gpu, min(highest, _PROBE_RATIO * limit)), 0.0

    def _is_probe_due(self, *, is_affordable: bool) -> bool:
        if not self._seen:
            return is_affordable and self._hidden_seconds >= _WAIT_SECONDS
        return self._rose_seconds is not None and self._hidden_seconds >= _CONFIRM_SECONDS

    def _finish_probe(
        self, gpu: str, watts: float, loads: Mapping[str, RecentLoad], now: float
    ) -> None:
        load = loads.get(gpu)
        if load is not None:
            is_raised = _AGREE_RATIO * (load.throttled_at_watts or 0) >= watts
            if not (load.demand_watts or is_raised or self._hidden_seconds > _PROBE_SECONDS_MAX):
                return
            self._rose_seconds = None
            self._record(
                load.demand_watts or load.range.maximum_watts, now, is_assumed=not load.demand_watts
            )
        self.probe, self._hidden_seconds = None, 0.0

    def _record(self, watts: float, now: float, *, is_assumed: bool = False) -> None:
        if self._is_assumed and not is_assumed:
            self._seen.clear()
            self._highest_watts = 0.0
        self._is_assumed = is_assumed
        if watts > _AGREE_RATIO * self._highest_watts:
            self._rose_seconds, self._highest_watts = now, watts
        elif (
            self._rose_seconds is not None
            and now - self._rose_seconds >= _CONFIRM_SECONDS
            and _AGREE_RATIO * watts >= self._highest_watts
        ):
            self._rose_seconds = None
        self._seen.append((self._visible_seconds, watts))
        while self._visible_seconds - self._seen[0][0] > _MEMORY_SECONDS:
            self._seen.popleft()


def _is_above(load: RecentLoad, watts: float | None, ratio: float) -> bool:
    low, high = load.range.minimum_watts, load.range.maximum_watts
    return watts is not None and watts > low + ratio * (high - low)


def is_outside(power: Document) -> bool:
    """Whether the queried node is parked because it has no slot."""
    return power["state"] == "parked" and not any(
        slot.get("node") == power["node"]
        for domain in power["currencies"]
        for slot in domain["slots"]
    )
