"""What this machine does, as rack power needs to know it, from a snapshot.

Pure. Its own file because a draw is only worth something beside the moment at which it was read: a
machine's meter and its devices are compared only when both are fresh and both hold still. It must
not know caps.
"""

from collections.abc import Iterable, Mapping

from cluster.base.structs import dataclass
from esnode.power.draws import DeviceLoad
from esnode.power.limits.split import NodePart
from esnode.power.limits.supply import Efficiency
from esnode.power.limits.uncapped_load import Rest
from esnode.readings.gpu import SW_POWER_CAP
from esnode.readings.snapshot import GpuState, Snapshot

FRESH_SECONDS = 2.0
"""Older draws of meter and devices are not of one moment."""
METER_SECONDS_MAX = 10.0
"""An older meter says nothing of the present draw."""
STILL_RATIO = 0.03
"""Of the draw: devices that moved more between two looks do not hold still."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDraw:
    """What the whole machine draws at its inlet."""

    watts: float | None
    source: str
    is_estimated: bool


def device_loads(snapshot: Snapshot) -> dict[str, DeviceLoad]:
    """What each GPU and each processor package does."""
    loads = {state.uuid: _gpu_load(state) for state in snapshot.gpus}
    for zone in snapshot.power.zones:
        if zone.power_watts is not None:
            loads[zone.path] = DeviceLoad(draw_watts=zone.power_watts, is_capped=None)
    return loads


def gpus_without_limit(snapshot: Snapshot) -> dict[str, bool]:
    """The GPUs of this machine; for each, whether it answers and says that it takes no limit."""
    return {state.uuid: _takes_none(state) for state in snapshot.gpus}


def gpus_that_forget(snapshot: Snapshot) -> frozenset[str]:
    """The GPUs whose driver loses its power limit as soon as nobody has them open."""
    return frozenset(
        state.uuid
        for state in snapshot.gpus
        if state.reading is not None and state.reading.is_persistence_enabled is False
    )


def held_back_watts(
    loads: Mapping[str, DeviceLoad], parts: Iterable[NodePart], efficiency: Efficiency
) -> float | None:
    """How much more those could draw that say that their limits hold them back, at the inlet.

    One at its highest limit could draw no more, whatever it says. None where none says anything.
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
    snapshot: Snapshot, devices_watts: float | None, rest: Rest, efficiency: Efficiency
) -> NodeDraw:
    """The draw by the machine's own meter; else its devices' and the estimate of all else."""
    power = snapshot.power.node
    if power is not None and not power.is_estimated and power.age_seconds <= METER_SECONDS_MAX:
        return NodeDraw(watts=power.power_watts, source=power.source, is_estimated=False)
    if devices_watts is None:
        return NodeDraw(watts=None, source="", is_estimated=True)
    watts = efficiency.wall_watts(devices_watts + rest.watts)
    return NodeDraw(watts=watts, source="model", is_estimated=True)


class Learning:
    """Feeds the estimate of the rest with what meter and devices say of one moment."""

    def __init__(self) -> None:
        self._before: tuple[float, float] | None = None

    def observe(
        self,
        rest: Rest,
        snapshot: Snapshot,
        devices_watts: float | None,
        *,
        kept: tuple[int, float] | None,
        efficiency: Efficiency,
        now: float,
    ) -> None:
        """Take in one snapshot; `kept` is the cap that has settled, and since when.

        A draw that was read before that is no excess over it.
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


def _takes_none(state: GpuState) -> bool:
    """By the device's own word: an error of the moment is none."""
    why = None if state.reading is None else state.reading.why_no_limit
    return why is not None and not why.is_passing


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
