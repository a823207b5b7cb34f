"""Released code that the agent no longer uses."""

from collections.abc import Iterable, Mapping

from esnode.power.draws import DeviceLoad
from esnode.power.limits.split import NodePart
from esnode.power.limits.supply import Efficiency
from esnode.power.limits.uncapped_load import UncappedLoadEstimator
from esnode.power.loads import FRESH_SECONDS
from esnode.readings.snapshot import Snapshot

STILL_RATIO = 0.03
"""Maximum relative change between samples for a draw to count as steady."""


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
