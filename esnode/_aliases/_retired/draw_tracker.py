"""Released methods of `DrawTracker` that the agent no longer uses."""

from esnode._aliases._retired.forecast import DemandCurve, RecentLoad
from esnode.power.measure.demand._hold import HEADROOM_RATIO
from esnode.power.measure.device_draws import DrawTracker


def curve(self: DrawTracker, device: str) -> DemandCurve | None:
    """Return `demand_watts` in its released form."""
    if (watts := self.demand_watts(device)) is None:
        return None
    limits = self._holds[device].range
    steps = limits.minimum_watts, watts, watts, limits.maximum_watts
    return DemandCurve.of(steps, (1.0, 1.0, 0.0, 0.0))


def recent_gpu_loads(self: DrawTracker) -> dict[str, RecentLoad]:
    """Return the GPUs' `loads` in their released form."""
    return {
        device: RecentLoad(
            demand_watts=None if load.is_capped else HEADROOM_RATIO * load.draw_watts,
            throttled_at_watts=load.draw_watts if load.is_capped else None,
            range=self._holds[device].range,
        )
        for device, load in self.loads(self._holds).items()
        if self._holds[device].range.kind == "gpu" and load.draw_watts is not None
    }
