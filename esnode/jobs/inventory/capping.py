"""The one definition of a power-capped GPU, for `gpus`, `jobs`, `why` and `report`."""

from esnode.model.readings.clock_causes import is_power_throttled
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.gpu_capabilities import LimitControl
from esnode.power.forecast.demand import GpuSample


def is_power_capped(gpu: GpuReading, full_watts: float | None = None) -> bool:
    """Whether a limit below `full_watts`, or else below the GPU's default, holds the GPU back."""
    limit = gpu.power_limit_enforced_watts
    full_watts = full_watts or gpu.power_limit_default_watts or gpu.power_limit_max_watts
    if limit is None or full_watts is None or gpu.capabilities.limit is LimitControl.FIRMWARE:
        return False
    if (is_throttled := is_power_throttled(gpu)) is not None:
        return limit < full_watts and is_throttled
    return gpu.power_watts is not None and GpuSample(gpu.power_watts, limit).is_capped(full_watts)
