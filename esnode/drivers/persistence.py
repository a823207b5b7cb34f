"""NVIDIA's persistence mode, an optional capability of a `GpuDriver`."""

from typing import Protocol, runtime_checkable

from esnode.drivers.base import GpuDriver
from esnode.model.readings.gpu import GpuIdentity


class PersistenceRefused(Exception):
    """The device kept its mode: the request is unsupported or not permitted."""


@runtime_checkable
class PersistenceControl(Protocol):
    """A driver that can stay initialized, with its power limits, while no process uses a GPU."""

    def set_persistence_mode(self, gpu: GpuIdentity, is_on: bool) -> None:
        """Switch persistence mode until the next reboot."""
        ...


def set_persistence_mode(driver: GpuDriver, gpu: GpuIdentity, is_on: bool) -> None:
    """Switch a GPU's mode. Raises `PersistenceRefused`, `DeviceFault` or `DriverUnavailable`."""
    if not isinstance(driver, PersistenceControl):
        raise PersistenceRefused(f"the mode cannot be set on {driver.name} GPUs")
    driver.set_persistence_mode(gpu, is_on)
