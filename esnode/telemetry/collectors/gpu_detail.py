"""What is slow to ask of GPUs, in its own time: one worker per device, beside the quick one's.

Its own file because a device that blocks here must not delay its power and temperature. It finds no
devices itself: it takes those that `GpuCollector` watches.
"""

from collections.abc import Sequence

from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver
from esnode.readings.gpu import GpuIdentity
from esnode.readings.gpu_detail import GpuDetail
from esnode.telemetry.collectors.base import CollectFailed, Discovery
from esnode.telemetry.collectors.gpu import GpuCollector, select_visible

LISTING_WAIT_SECONDS = 1.0
"""How long the first look waits for the driver to open; a slower one is there for the next look."""


class GpuDetailCollector:
    """Reads `GpuDetail` of the devices that another collector watches."""

    name = "gpu_detail"

    def __init__(
        self,
        driver: GpuDriver,
        gpus: GpuCollector,
        *,
        has_instances: bool = True,
        mig_devices: str | None = None,
    ) -> None:
        """Prepare; `mig_devices` chooses those asked for instances, as `select_visible` does."""
        self._driver = driver
        self._gpus = gpus
        self._has_instances = has_instances
        self._mig_devices = mig_devices
        self._split: frozenset[str] = frozenset()

    def discover(self) -> Discovery[None, GpuIdentity]:
        """The devices that are watched now; none while there is no driver."""
        gpus = self._gpus.wait_for_listing(LISTING_WAIT_SECONDS)
        self._split = self._choose(gpus)
        return Discovery(part=None, targets={gpu.uuid: gpu for gpu in gpus})

    def read(self, target: GpuIdentity) -> GpuDetail:
        """Read one device.

        Raises:
            CollectFailed: it did not answer.
        """
        try:
            return self._driver.read_detail(target, has_instances=target.uuid in self._split)
        except (DeviceFault, DriverUnavailable) as error:
            raise CollectFailed(str(error)) from error

    def _choose(self, gpus: Sequence[GpuIdentity]) -> frozenset[str]:
        if not self._has_instances:
            return frozenset()
        chosen = select_visible(gpus, self._mig_devices).gpus
        return frozenset(gpu.uuid for gpu in chosen if gpu.is_mig_supported is not False)
