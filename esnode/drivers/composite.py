"""Combines the GPU drivers of several vendors under one index space.

NVIDIA comes first, so that its indices match its own tools. Per-driver versions are in
`GpuInventory.parts`.

A *back end* is one vendor's driver. Each numbers its GPUs from 0, so this module adds the number of
GPUs of the earlier back ends to get a node-wide index.
"""

from collections.abc import Sequence

from cluster.base.structs import replace
from esnode.drivers.base import DriverUnavailable, GpuDriver, PowerLimitRefused
from esnode.drivers.clocks import set_clock_limit
from esnode.drivers.limits_only import read_limits_only, read_range_only
from esnode.drivers.persistence import set_persistence_mode
from esnode.model.readings.events import GpuEvent
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit

NOT_LISTED = "the GPUs have not been discovered yet"


class _BackEnd:
    """A driver and the devices it has reported."""

    def __init__(self, driver: GpuDriver) -> None:
        self.driver = driver
        self.count = 0
        """Highest device count seen; the next driver's indices start after it."""
        self.seen: dict[str, GpuIdentity] = {}

    def discover(self, first_index: int) -> GpuInventory | DriverUnavailable:
        """Return the inventory with node-wide indices, or the driver's error."""
        try:
            inventory = self.driver.discover()
        except DriverUnavailable as error:
            return error
        self.count = max(self.count, inventory.found_count)
        self.seen |= {gpu.uuid: gpu for gpu in inventory.gpus}
        if not first_index:
            return inventory
        return replace(
            inventory,
            gpus=tuple(replace(gpu, index=first_index + gpu.index) for gpu in inventory.gpus),
            lost=tuple(_moved(loss, first_index) for loss in inventory.lost),
        )


class CompositeGpuDriver:
    """A `GpuDriver` that routes calls to each device's driver, with the same thread safety.

    Reads raise `DriverUnavailable` for a device that has not been discovered.
    """

    name = "gpu"

    def __init__(self, drivers: Sequence[GpuDriver]) -> None:
        self._back_ends = tuple(map(_BackEnd, drivers))
        self._owners: dict[str, _BackEnd] = {}

    def discover(self) -> GpuInventory:
        """List the devices of all available drivers.

        Raises:
            DriverUnavailable: no driver is available.
        """
        inventories: list[GpuInventory] = []
        refusals: list[tuple[_BackEnd, int, DriverUnavailable]] = []
        # The GPUs are numbered across drivers. A failed driver keeps its range of indices.
        first_index = 0
        for back_end in self._back_ends:
            answer = back_end.discover(first_index)
            if isinstance(answer, GpuInventory):
                inventories.append(answer)
                self._owners |= {gpu.uuid: back_end for gpu in answer.gpus}
            else:
                refusals.append((back_end, first_index, answer))
            first_index += back_end.count
        if not inventories:
            # A driver that is broken says more than one that is merely absent from this machine.
            errors = [error for _, _, error in refusals]
            broken = [error for error in errors if not error.is_absent]
            code = next((error.code for error in broken or errors if error.code), "")
            raise DriverUnavailable(_join_unique(broken or errors), is_absent=not broken, code=code)
        if len(inventories) == 1 and not refusals:
            return inventories[0]
        return _joined(inventories, refusals)

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """Read one device."""
        driver, own = self._own(gpu)
        reading = driver.read(own)
        return reading if own is gpu else replace(reading, identity=gpu)

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """Read a device's detailed metrics."""
        driver, own = self._own(gpu)
        return driver.read_detail(own, has_instances=has_instances)

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits and draw."""
        driver, own = self._own(gpu)
        return driver.read_power_limit(own)

    def read_limits_only(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits, without its load where that saves calls."""
        return read_limits_only(*self._own(gpu))

    def read_range_only(self, gpu: GpuIdentity) -> GpuReading:
        """Read a device's limit range, without other metrics where that saves calls."""
        return read_range_only(*self._own(gpu))

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Set a power limit. An unavailable driver raises `PowerLimitRefused`."""
        try:
            driver, own = self._own(gpu)
            driver.set_power_limit(own, watts)
        except DriverUnavailable as error:
            raise PowerLimitRefused(str(error)) from error

    def set_clock_limit(self, gpu: GpuIdentity, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap."""
        set_clock_limit(*self._own(gpu), megahertz)

    def set_persistence_mode(self, gpu: GpuIdentity, is_on: bool) -> None:
        """Switch persistence mode until the next reboot."""
        set_persistence_mode(*self._own(gpu), is_on)

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Wait on the first driver with event support (NVIDIA; others use the kernel log).

        Raises:
            DriverUnavailable: no driver supports events.
            DeviceFault: a device or the session was lost.
        """
        refusals = []
        for back_end in [
            back_end for back_end in self._back_ends if back_end.count
        ] or self._back_ends:
            try:
                return back_end.driver.wait_events(timeout_seconds)
            except DriverUnavailable as error:
                refusals.append(error)
        is_absent = all(error.is_absent for error in refusals)
        raise DriverUnavailable(_join_unique(refusals), is_absent=is_absent)

    def release(self) -> None:
        """Close every session. Released devices are not reported as lost."""
        for back_end in self._back_ends:
            back_end.driver.release()
            back_end.seen = {}

    def _own(self, gpu: GpuIdentity) -> tuple[GpuDriver, GpuIdentity]:
        """Return the device's driver and its identity within that driver."""
        owner = self._owners.get(gpu.uuid)
        if owner is None:
            raise DriverUnavailable(NOT_LISTED)
        return owner.driver, owner.seen.get(gpu.uuid, gpu)


def _join_unique(errors: Sequence[DriverUnavailable]) -> str:
    """Join the error messages without duplicates."""
    return "; ".join(dict.fromkeys(map(str, errors)))


def _moved(loss: Absence, first_index: int) -> Absence:
    """Convert the index in a lost GPU's name, ``gpu:N``, to the node-wide index."""
    index = loss.what.removeprefix("gpu:")
    what = f"gpu:{first_index + int(index)}" if index.isdecimal() else loss.what
    return replace(loss, what=what)


def _joined(
    inventories: Sequence[GpuInventory], refusals: Sequence[tuple[_BackEnd, int, DriverUnavailable]]
) -> GpuInventory:
    """Merge inventories, reporting the devices of a failed driver as lost.

    Each refusal is a driver, the index of its first GPU, and its error. A broken driver that has
    never listed a GPU is reported as an absence.
    """
    lost_gpus = [
        Absence(what=f"gpu:{first_index + gpu.index}", reason=str(error))
        for back_end, first_index, error in refusals
        for gpu in back_end.seen.values()
    ]
    broken_drivers = tuple(
        Absence(what=f"driver:{back_end.driver.name}", reason=str(error))
        for back_end, _, error in refusals
        if not back_end.seen and not error.is_absent
    )
    if len(inventories) == 1 and not lost_gpus:
        return replace(inventories[0], absent=(*inventories[0].absent, *broken_drivers))
    return replace(
        inventories[0],
        driver="+".join(part.driver for part in inventories),
        gpus=tuple(gpu for part in inventories for gpu in part.gpus),
        lost=(*(loss for part in inventories for loss in part.lost), *lost_gpus),
        found_count=sum(part.found_count for part in inventories) + len(lost_gpus),
        absent=(*(absence for part in inventories for absence in part.absent), *broken_drivers),
        parts=tuple(inventories),
    )
