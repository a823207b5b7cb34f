"""Slow GPU queries, on separate workers so that they never delay power and temperature reads."""

from collections.abc import Sequence

from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.telemetry.collectors.base import CollectFailed, Discovery
from esnode.telemetry.collectors.gpu import GpuCollector
from esnode.telemetry.gpu_selection import select_visible

LISTING_WAIT_SECONDS = 1.0
"""Time to wait for the first GPU discovery; a slower driver is picked up in the next cycle."""


class GpuDetailCollector:
    """Reads `GpuDetail` for the GPUs that `GpuCollector` monitors."""

    name = "gpu_detail"

    def __init__(
        self,
        driver: GpuDriver,
        gpus: GpuCollector,
        *,
        has_instances: bool = True,
        mig_devices: str | None = None,
    ) -> None:
        """`mig_devices` selects the GPUs queried for MIG instances; see `select_visible`."""
        self._driver = driver
        self._gpus = gpus
        self._has_instances = has_instances
        self._mig_devices = mig_devices
        self._mig_uuids: frozenset[str] = frozenset()

    def discover(self) -> Discovery[None, GpuIdentity]:
        """List the monitored GPUs; empty while no driver is available."""
        gpus = self._gpus.wait_for_listing(LISTING_WAIT_SECONDS)
        self._mig_uuids = self._select_for_mig(gpus)
        return Discovery(part=None, targets={gpu.uuid: gpu for gpu in gpus})

    def read(self, target: GpuIdentity) -> GpuDetail:
        """Read one GPU; raise `CollectFailed` if it does not respond."""
        try:
            return self._driver.read_detail(target, has_instances=target.uuid in self._mig_uuids)
        except (DeviceFault, DriverUnavailable) as error:
            raise CollectFailed(str(error)) from error

    def _select_for_mig(self, gpus: Sequence[GpuIdentity]) -> frozenset[str]:
        if not self._has_instances:
            return frozenset()
        chosen = select_visible(gpus, self._mig_devices).gpus
        return frozenset(gpu.uuid for gpu in chosen if gpu.is_mig_supported is not False)
