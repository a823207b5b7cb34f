"""Process-wide switch for GPU access.

An operator can release the GPUs to unload the vendor driver, and the configuration can disable
them. Every driver then closes its handles and fails as if its kernel module were missing, so
callers treat GPU limits as unknown without special handling.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from esnode.base.clock import monotonic_seconds
from esnode.drivers.base import DriverUnavailable, GpuDriver, PowerLimitRefused
from esnode.drivers.clocks import set_clock_limit
from esnode.drivers.limits_only import read_limits_only, read_range_only
from esnode.drivers.persistence import set_persistence_mode
from esnode.model.readings.events import GpuEvent
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.limits import EnforcedLimit

UNKNOWN_USER = "an operator"
RELEASED = "the GPUs were released by an operator; run `esnode release --resume` to reopen them"
"""This reaches many public documents, so only the condition `gpus_released` names the user."""
OFF = "enable_gpu is off: no GPU is opened"


class GpuSession(Protocol):
    """Keeps GPUs open: a driver, or the connection to the power helper."""

    def release(self) -> None:
        """Close the GPUs."""


class GpuAccess:
    """Thread-safe switch that allows or blocks GPU access."""

    def __init__(self, *, clock: Callable[[], float] = monotonic_seconds) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._open: dict[int, GpuSession] = {}
        self._until: float | None = None
        """End of the release; infinity if indefinite."""
        self._released_by = UNKNOWN_USER
        self.is_wanted = True
        """Whether the configuration enables GPUs."""

    @property
    def left_seconds(self) -> float | None:
        """Time until the release ends; None if the GPUs are not released."""
        until = self._until
        left = 0.0 if until is None else until - self._clock()
        return left if left > 0.0 else None

    @property
    def released_by(self) -> str | None:
        """The user who released the GPUs; None if they are not released."""
        return None if self.left_seconds is None else self._released_by

    @property
    def refusal(self) -> str | None:
        """Why GPU access is blocked, or None."""
        if not self.is_wanted:
            return OFF
        return None if self.released_by is None else RELEASED

    def block(self, seconds: float, *, by: str = UNKNOWN_USER) -> None:
        """Block GPU access for this long. Call `close` to close open sessions."""
        self._released_by = by
        self._until = self._clock() + seconds

    def allow(self) -> None:
        """Allow GPU access. Drivers reopen on their next call."""
        self._until = None

    def close(self) -> None:
        """Close every driver once its running calls return. May block."""
        with self._lock:
            drivers = list(self._open.values())
        for driver in drivers:
            driver.release()

    @contextmanager
    def admitted(self, driver: GpuSession) -> Iterator[None]:
        """Guard one driver call; close the driver if access was blocked during the call.

        Raises:
            DriverUnavailable: access is blocked.
        """
        if (refusal := self.refusal) is not None:
            raise DriverUnavailable(refusal)
        with self._lock:
            self._open[id(driver)] = driver
        try:
            yield
        finally:
            if self.refusal is not None:
                driver.release()

    def forget(self, driver: GpuDriver) -> None:
        """Stop tracking a closed driver."""
        with self._lock:
            self._open.pop(id(driver), None)


class GatedGpuDriver:
    """A `GpuDriver` that also raises `DriverUnavailable` while access is blocked."""

    def __init__(self, driver: GpuDriver, access: GpuAccess) -> None:
        self.name = driver.name
        self._driver = driver
        self._access = access

    def discover(self) -> GpuInventory:
        """List the devices."""
        with self._access.admitted(self._driver):
            return self._driver.discover()

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """Read one device."""
        with self._access.admitted(self._driver):
            return self._driver.read(gpu)

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """Read a device's detailed metrics."""
        with self._access.admitted(self._driver):
            return self._driver.read_detail(gpu, has_instances=has_instances)

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits and draw."""
        with self._access.admitted(self._driver):
            return self._driver.read_power_limit(gpu)

    def read_limits_only(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits, without its load where that saves calls."""
        with self._access.admitted(self._driver):
            return read_limits_only(self._driver, gpu)

    def read_range_only(self, gpu: GpuIdentity) -> GpuReading:
        """Read a device's limit range, without other metrics where that saves calls."""
        with self._access.admitted(self._driver):
            return read_range_only(self._driver, gpu)

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Set a power limit. Blocked access raises `PowerLimitRefused`."""
        try:
            with self._access.admitted(self._driver):
                self._driver.set_power_limit(gpu, watts)
        except DriverUnavailable as error:
            raise PowerLimitRefused(str(error)) from error

    def set_clock_limit(self, gpu: GpuIdentity, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap."""
        with self._access.admitted(self._driver):
            set_clock_limit(self._driver, gpu, megahertz)

    def set_persistence_mode(self, gpu: GpuIdentity, is_on: bool) -> None:
        """Switch persistence mode until the next reboot."""
        with self._access.admitted(self._driver):
            set_persistence_mode(self._driver, gpu, is_on)

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Wait for device events."""
        with self._access.admitted(self._driver):
            return self._driver.wait_events(timeout_seconds)

    def release(self) -> None:
        """Close the session, if one was opened."""
        self._driver.release()
        self._access.forget(self._driver)
