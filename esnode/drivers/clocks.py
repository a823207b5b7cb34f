"""Clock limits, an optional capability of a `GpuDriver`."""

from typing import Protocol, runtime_checkable

from esnode.drivers.base import GpuDriver
from esnode.model.readings.gpu import GpuIdentity


class ClockLimitRefused(Exception):
    """The device kept its clocks: the request is unsupported, out of range or not permitted."""


@runtime_checkable
class ClockControl(Protocol):
    """A driver that can limit clocks."""

    def set_clock_limit(self, gpu: GpuIdentity, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap."""
        ...


def set_clock_limit(driver: GpuDriver, gpu: GpuIdentity, megahertz: int | None) -> None:
    """Cap a GPU's SM clock. Raises `ClockLimitRefused`, `DeviceFault` or `DriverUnavailable`."""
    if not isinstance(driver, ClockControl):
        raise ClockLimitRefused(f"clock limits are not supported for {driver.name} GPUs")
    driver.set_clock_limit(gpu, megahertz)
