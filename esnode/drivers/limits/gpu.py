"""Power limit back end over a `GpuDriver`.

The enforced limit counts, not the requested one, and ranges are rounded up to whole watts. Use a
dedicated driver instance, since drivers expect one call per device at a time.

Limits have GPU scope (nvmlDeviceSetPowerManagementLimit). The module limit of a Grace superchip is
read, but not written. The Grace CPU counts as uncapped load.

A GPU whose firmware sets the limit is a fixed load. It is reported with one possible limit, its
maximum, because that is the only bound that holds. The setter then never writes to it.
"""

import math
import threading
from collections.abc import Callable

from cluster.base.structs import replace
from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver, PowerLimitRefused
from esnode.drivers.clocks import set_clock_limit
from esnode.drivers.limits.base import LOWEST_RATIO, FoundDevices
from esnode.drivers.limits_only import read_limits_only, read_range_only
from esnode.drivers.persistence import set_persistence_mode
from esnode.model.gpu_models import is_workstation_card
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.gpu_capabilities import LimitControl
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, LimitRange, round_up


class GpuLimits:
    """Power limits of one driver's GPUs. Safe to call from one thread per device."""

    def __init__(self, driver: GpuDriver) -> None:
        self.name = driver.name
        self._driver = driver
        self._discovery = threading.Lock()
        self._gpus: dict[str, GpuIdentity] = {}
        self._found = FoundDevices()
        self._plausible_watts: dict[str, float] = {}
        """The highest draw that each GPU can have. Higher readings are discarded."""
        self._fixed_loads: dict[str, int] = {}
        """The maximum limit in watts of each GPU whose firmware sets its limit."""
        self._settable: set[str] = set()
        """A reset can make limits unsupported for a while, which does not make a fixed load."""

    def discover(self) -> FoundDevices:
        """List responsive GPUs and report the others as absent."""
        try:
            self._open()
        except DriverUnavailable as error:
            absence = Absence(what=f"limits:{self.name}", reason=str(error), code=error.code)
            return FoundDevices(absent=(absence,))
        return self._found

    def limit_range(self, device: str) -> LimitRange | Absence:
        """Return a GPU's limit range, or why limits are unsupported.

        Raises:
            DeviceFault: the device or its range is temporarily unreadable.
        """
        reading = self._ask(device, lambda gpu: read_range_only(self._driver, gpu))
        self._plausible_watts[device] = reading.plausible_watts_max
        low = reading.power_limit_min_watts
        high = reading.power_limit_max_watts
        if low == 0.0 and high is not None:
            low = LOWEST_RATIO * high  # AMD and Intel drivers report no minimum
        if low is None or high is None or not 0.0 < low <= high:
            reason = "the device reports no usable power limit range"
            absence = reading.why_no_limit
            if absence is not None:
                reason = f"the power limit range is unknown: {absence.reason}"
                if absence.is_passing:
                    raise DeviceFault(reason)
            return Absence(what=f"limit:{device}", reason=reason)
        self._fixed_loads.pop(device, None)
        if reading.capabilities.limit is LimitControl.FIRMWARE and device not in self._settable:
            low = self._fixed_loads[device] = math.ceil(high)
        elif reading.power_limit_requested_watts is not None:
            self._settable.add(device)
        return LimitRange(
            device=device,
            kind="gpu",
            minimum_watts=math.ceil(low),
            maximum_watts=math.ceil(high),
            default_watts=round_up(reading.power_limit_default_watts),
            is_workstation_card=is_workstation_card(reading.identity.name),
            is_set_by_firmware=device in self._fixed_loads,
        )

    def enforced(self, device: str) -> EnforcedLimit:
        """Return a GPU's enforced and requested limits.

        Raises:
            DeviceFault: the device did not answer.
        """
        limit = self._as_bound(self._ask(device, self._driver.read_power_limit))
        highest = self._plausible_watts.get(device, math.inf)
        if (limit.mean_draw_watts or 0) > highest:
            limit = replace(limit, mean_draw_watts=None)
        return limit if (limit.draw_watts or 0) <= highest else replace(limit, draw_watts=None)

    def limits_only(self, device: str) -> EnforcedLimit:
        """Like `enforced`, for a caller that does not need the GPU's load."""
        return self._as_bound(self._ask(device, lambda gpu: read_limits_only(self._driver, gpu)))

    def _as_bound(self, limit: EnforcedLimit) -> EnforcedLimit:
        """For a fixed load, report its maximum as the limit. Other limits are unchanged."""
        if (watts := self._fixed_loads.get(limit.device)) is None:
            return limit
        return replace(limit, enforced_watts=watts, requested_watts=watts, is_held_back=False)

    def set_limit(self, device: str, watts: int) -> None:
        """Request a power limit.

        Raises:
            PowerLimitRefused: the GPU kept its old limit.
            DeviceFault: the limit is now unknown.
        """
        self._ask(device, lambda gpu: self._driver.set_power_limit(gpu, watts))

    def set_clock_limit(self, device: str, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap. Raises `ClockLimitRefused` or `DeviceFault`."""
        self._ask(device, lambda gpu: set_clock_limit(self._driver, gpu, megahertz))

    def set_persistence_mode(self, device: str, is_on: bool) -> None:
        """Switch persistence mode. Raises `PersistenceRefused` or `DeviceFault`."""
        self._ask(device, lambda gpu: set_persistence_mode(self._driver, gpu, is_on))

    def _ask[Answer](self, device: str, call: Callable[[GpuIdentity], Answer]) -> Answer:
        """Call the driver for one GPU, reopening the session if necessary."""
        gpu = self._gpus.get(device)
        if gpu is not None:
            try:
                return call(gpu)
            except DriverUnavailable:
                pass
            except PowerLimitRefused as error:
                if not isinstance(error.__cause__, DriverUnavailable):
                    raise  # rejected by the device, not by a closed session
        try:
            self._open()
            gpu = self._gpus.get(device)
            if gpu is None:
                raise DeviceFault(f"GPU {device} is not responding", is_lost=True)
            return call(gpu)
        except DriverUnavailable as error:
            raise DeviceFault(f"{device}: {error}") from None

    def _open(self) -> None:
        with self._discovery:
            inventory = self._driver.discover()
            self._gpus = {gpu.uuid: gpu for gpu in inventory.gpus}
            self._found = FoundDevices(
                devices=tuple(self._gpus), absent=(*inventory.lost, *inventory.absent)
            )
