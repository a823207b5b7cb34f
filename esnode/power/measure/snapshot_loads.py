"""Extracts power loads from telemetry snapshots.

A *load* is one device's draw and throttle state. The *uncapped* load, called `rest`, is everything
without a power limit, such as fans and memory. The *inlet* draw also includes the losses of the
power supplies.
"""

from cluster.base.structs import dataclass
from esnode.model.readings.clock_causes import (
    core_clock_hertz,
    core_clock_max_hertz,
    is_idle,
    is_power_throttled,
)
from esnode.model.readings.gpu_capabilities import LimitControl
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.supply import Efficiency
from esnode.power.measure.uncapped_estimate import UncappedLoadEstimator

FRESH_SECONDS = 2.0
"""Maximum age for meter and device readings to count as simultaneous."""
METER_SECONDS_MAX = 10.0
"""An older meter reading, by itself, is only an estimate of the present draw."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDraw:
    """The node's total draw at the inlet."""

    watts: float | None
    source: str
    is_estimated: bool
    age_seconds: float | None = None
    """Set if the devices have updated or replaced the meter's reading."""
    is_adjusted: bool = False
    """Whether the model has moved a metered draw well away from the reading. For display only."""


def device_loads(snapshot: Snapshot) -> dict[str, DeviceLoad]:
    """Return the load of each GPU and CPU package."""
    loads = {state.uuid: gpu_load(state) for state in snapshot.gpus}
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


def gpus_with_unknown_limit(snapshot: Snapshot) -> list[str]:
    """Return the GPUs that are down, or whose limit may be unreadable at present.

    A settable GPU whose limit becomes unsupported looks like one whose firmware sets the limit. The
    setter tells them apart: it has a bound only for the latter.
    """
    controls = (LimitControl.UNKNOWN, LimitControl.FIRMWARE)
    return [
        state.uuid
        for state in snapshot.gpus
        if state.is_up is False or (state.reading and state.reading.capabilities.limit in controls)
    ]


def gpus_without_persistence(snapshot: Snapshot) -> frozenset[str]:
    """Return GPUs without persistence mode, which lose their limit when last closed."""
    return frozenset(
        state.uuid
        for state in snapshot.gpus
        if state.reading is not None
        and state.reading.is_persistence_enabled is False
        and state.reading.capabilities.limit not in (LimitControl.FIXED, LimitControl.FIRMWARE)
    )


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


def _lacks_limit_support(state: GpuState) -> bool:
    """Whether the GPU reports that limits are unsupported, ignoring transient errors."""
    return state.reading is not None and state.reading.capabilities.limit is LimitControl.NONE


def gpu_load(state: GpuState) -> DeviceLoad:
    """Return a GPU's load as the planner needs it."""
    reading = state.reading
    if reading is None:
        return DeviceLoad(draw_watts=None, is_capped=None)
    return DeviceLoad(
        draw_watts=reading.power_watts,
        is_capped=is_power_throttled(reading),
        is_idle=is_idle(reading),
        age_seconds=state.age_seconds,
        clock_hertz=core_clock_hertz(reading),
        clock_max_hertz=core_clock_max_hertz(reading),
    )
