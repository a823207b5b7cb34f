"""Whether this process may have GPUs open: one switch for all of its drivers.

An operator has the GPUs let go so that the vendor's driver can be unloaded, for a time or until
told otherwise, and the configuration may want none at all. Then every driver closes what it has
open and refuses whatever it is asked, as one whose kernel module is gone. So whoever counts on a
GPU's limit treats it as unknown, and nobody needs to know of this. Its own file because several
drivers are open side by side and none of them knows the others.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from esnode.drivers.base import DriverUnavailable, GpuDriver, PowerLimitRefused
from esnode.readings.events import GpuEvent
from esnode.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.readings.gpu_detail import GpuDetail
from esnode.readings.limits import EnforcedLimit
from esnode.runtime.clock import monotonic_seconds

RELEASED = "the GPUs were let go by an operator; `esnode release --resume` takes them up again"
OFF = "enable_gpu is off: no GPU is opened"


class GpuAccess:
    """The switch. Safe to use from several threads."""

    def __init__(self, *, clock: Callable[[], float] = monotonic_seconds) -> None:
        self._clock = clock
        self._gate = threading.Lock()
        self._open: dict[int, GpuDriver] = {}
        self._until: float | None = None
        """Let go until then by the clock; infinity where nobody said for how long."""
        self.is_wanted = True
        """Whether the configuration wants GPUs at all."""

    @property
    def left_seconds(self) -> float | None:
        """How long the GPUs stay let go; None while they are not."""
        until = self._until
        left = 0.0 if until is None else until - self._clock()
        return left if left > 0.0 else None

    @property
    def refusal(self) -> str | None:
        """Why no driver may open the GPUs now."""
        if not self.is_wanted:
            return OFF
        return None if self.left_seconds is None else RELEASED

    def let_go(self, seconds: float) -> None:
        """Refuse the GPUs for so long. What is open is closed by `close`."""
        self._until = self._clock() + seconds

    def take_up(self) -> None:
        """Allow them again: each driver opens them when it is next asked."""
        self._until = None

    def close(self) -> None:
        """Close every driver, at once or when its last call returns. May block with the driver."""
        with self._gate:
            drivers = list(self._open.values())
        for driver in drivers:
            driver.release()

    @contextmanager
    def admitted(self, driver: GpuDriver) -> Iterator[None]:
        """Let one call through, and close what it opened if the switch was turned meanwhile.

        Raises:
            DriverUnavailable: the GPUs are let go.
        """
        if (refusal := self.refusal) is not None:
            raise DriverUnavailable(refusal)
        with self._gate:
            self._open[id(driver)] = driver
        try:
            yield
        finally:
            if self.refusal is not None:
                driver.release()

    def forget(self, driver: GpuDriver) -> None:
        """It was closed by whoever uses it."""
        with self._gate:
            self._open.pop(id(driver), None)


class SwitchedGpus:
    """A driver behind the switch."""

    def __init__(self, driver: GpuDriver, access: GpuAccess) -> None:
        self.name = driver.name
        self._driver = driver
        self._access = access

    def discover(self) -> GpuInventory:
        """As the driver, while the GPUs may be opened.

        Raises:
            DriverUnavailable: they may not, or the driver cannot be used.
        """
        with self._access.admitted(self._driver):
            return self._driver.discover()

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """As the driver, while the GPUs may be opened.

        Raises:
            DeviceFault: the device did not answer.
            DriverUnavailable: the GPUs may not be opened, or the session is gone.
        """
        with self._access.admitted(self._driver):
            return self._driver.read(gpu)

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """As the driver, while the GPUs may be opened.

        Raises:
            DeviceFault: the device did not answer.
            DriverUnavailable: the GPUs may not be opened, or the session is gone.
        """
        with self._access.admitted(self._driver):
            return self._driver.read_detail(gpu, has_instances=has_instances)

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """As the driver, while the GPUs may be opened.

        Raises:
            DeviceFault: the device did not answer.
            DriverUnavailable: the GPUs may not be opened, or the session is gone.
        """
        with self._access.admitted(self._driver):
            return self._driver.read_power_limit(gpu)

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """As the driver, while the GPUs may be opened.

        Raises:
            PowerLimitRefused: the device kept its old limit.
            DeviceFault: what is in force is unknown.
        """
        try:
            with self._access.admitted(self._driver):
                self._driver.set_power_limit(gpu, watts)
        except DriverUnavailable as error:
            raise PowerLimitRefused(str(error)) from error

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """As the driver, while the GPUs may be opened.

        Raises:
            DeviceFault: a device or the session has gone.
            DriverUnavailable: the GPUs may not be opened, or report nothing.
        """
        with self._access.admitted(self._driver):
            return self._driver.wait_events(timeout_seconds)

    def release(self) -> None:
        """Close the session, if one was opened."""
        self._driver.release()
        self._access.forget(self._driver)
