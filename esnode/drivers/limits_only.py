"""Optional driver methods that read a GPU's limits or their range, and nothing else."""

from esnode.drivers.base import GpuDriver
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.limits import EnforcedLimit


def read_limits_only(driver: GpuDriver, gpu: GpuIdentity) -> EnforcedLimit:
    """Read the limits as cheaply as the driver can."""
    return getattr(driver, "read_limits_only", driver.read_power_limit)(gpu)


def read_range_only(driver: GpuDriver, gpu: GpuIdentity) -> GpuReading:
    """Read the limit range as cheaply as the driver can."""
    return getattr(driver, "read_range_only", driver.read)(gpu)
