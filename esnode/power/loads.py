"""Extracts power loads from telemetry snapshots.

Meter and device readings are compared only when both are fresh and steady.
"""

from collections.abc import Iterable, Mapping

from cluster.base.structs import dataclass
from esnode.power.draws import DeviceLoad
from esnode.power.limits.split import NodePart
from esnode.power.limits.supply import Efficiency
from esnode.power.limits.uncapped_load import UncappedLoadEstimator
from esnode.readings.gpu import SW_POWER_CAP
from esnode.readings.snapshot import GpuState, Snapshot

FRESH_SECONDS = 2.0
"""Maximum age for meter and device readings to count as simultaneous."""
METER_SECONDS_MAX = 10.0
"""An older meter reading, by itself, is only an estimate of the present draw."""
STILL_RATIO = 0.03
"""Maximum relative change between samples for a draw to count as steady."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDraw:
    """The node's total draw at the inlet."""

    watts: float | None
    source: str
    is_estimated: bool
    age_seconds: float | None = None
    """Set if the devices have brought the meter's reading up to date."""


def device_loads(snapshot: Snapshot) -> dict[str, DeviceLoad]:
    """Return the load of each GPU and CPU package."""
    loads = {state.uuid: _gpu_load(state) for state in snapshot.gpus}
    for zone in snapshot.power.zones:
        if zone.power_watts is not None:
            loads[zone.path] = DeviceLoad(draw_watts=zone.power_watts, is_capped=None)
    return loads


def gpus_without_limit(snapshot: Snapshot) -> dict[str, bool]:
    """Map each GPU to whether it reports that power limits are unsupported.

    A secondary die is omitted, because the primary die's limit bounds it.
    """
    return {
        state.uuid: _lacks_limit_support(state)
        for state in snapshot.gpus
        if not (state.reading and state.reading.is_secondary_die)
    }


def gpus_without_persistence(snapshot: Snapshot) -> frozenset[str]:
    """Return GPUs without persistence mode, which lose their limit when last closed."""
    return frozenset(
        state.uuid
        for state in snapshot.gpus
        if state.reading is not None and state.reading.is_persistence_enabled is False
    )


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


def node_draw(
    snapshot: Snapshot,
    devices_watts: float | None,
    rest: UncappedLoadEstimator,
    efficiency: Efficiency,
) -> NodeDraw:
    """Return the draw that telemetry reports, or else a bound from the reserved uncapped load."""
    power = snapshot.power.node
    if power is not None:
        is_estimated = power.is_estimated or power.age_seconds > METER_SECONDS_MAX
        return NodeDraw(watts=power.power_watts, source=power.source, is_estimated=is_estimated)
    if devices_watts is None:
        return NodeDraw(watts=None, source="", is_estimated=True)
    watts = efficiency.wall_watts(devices_watts + rest.watts)
    return NodeDraw(watts=watts, source="bound", is_estimated=True)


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


def _lacks_limit_support(state: GpuState) -> bool:
    """Whether the GPU reports that limits are unsupported, ignoring transient errors."""
    absence = None if state.reading is None else state.reading.why_no_limit
    return absence is not None and not absence.is_passing


def _gpu_load(state: GpuState) -> DeviceLoad:
    reading = state.reading
    if reading is None:
        return DeviceLoad(draw_watts=None, is_capped=None)
    reasons = reading.throttle_reasons
    return DeviceLoad(
        draw_watts=reading.power_watts,
        is_capped=None if reasons is None else SW_POWER_CAP in reasons,
        age_seconds=state.age_seconds,
    )
