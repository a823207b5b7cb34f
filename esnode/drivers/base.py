"""The GPU driver interface and its errors.

Calls block and come from one thread per device (`esnode.telemetry.scheduler`), so calls for
different devices must be thread-safe. A driver keeps one session and reopens it after `release` or
a driver reload.
"""

from typing import Protocol

from esnode.model.readings.events import GpuEvent
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.limits import EnforcedLimit


class DriverUnavailable(Exception):
    """The back end is unusable: missing library or kernel module, or a version mismatch.

    The message gives the cause and remedy. Discovery retries forever, as a driver may load later.
    """

    def __init__(self, reason: str, *, is_absent: bool = False, code: str = "") -> None:
        super().__init__(reason)
        self.code = code
        """A `ReasonCode`, if one applies."""
        self.is_absent = is_absent
        """The machine has no such hardware, which is not an error."""


class DeviceFault(Exception):
    """One device failed to respond; others are unaffected."""

    def __init__(self, reason: str, *, is_lost: bool = False) -> None:
        super().__init__(reason)
        self.reason = reason
        self.is_lost = is_lost
        """The device fell off the bus or needs a reset; its handles are invalid."""


class PowerLimitRefused(Exception):
    """The device rejected a power limit: out of range, not permitted or unsupported."""


class GpuDriver(Protocol):
    """Interface to one vendor's GPUs, or to simulated GPUs."""

    name: str
    """Reported as `GpuInventory.driver`, for example ``nvml``."""

    def discover(self) -> GpuInventory:
        """Open the session if need be, and list the devices.

        Raises:
            DriverUnavailable: the back end cannot be used now.
        """
        ...

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """Read one device. May block for as long as the hardware does.

        Raises:
            DeviceFault: the device did not answer.
            DriverUnavailable: the session is gone.
        """
        ...

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """Read expensive metrics. May run concurrently with `read`.

        `has_instances` includes MIG instances. Activity ratios cover the time since the previous
        call, so the first call has none.

        Raises:
            DeviceFault: the device did not answer.
            DriverUnavailable: the session is gone.
        """
        ...

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read the enforced limit, requested limit and draw. Polled often, so must be cheap.

        Raises:
            DeviceFault: the device did not answer.
            DriverUnavailable: the session is gone.
        """
        ...

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Request a power limit. Confirm it with `read_power_limit`.

        Raises:
            PowerLimitRefused: the device kept its old limit.
            DeviceFault: the device did not respond; its limit is unknown.
        """
        ...

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Return device events since the previous call, waiting up to the timeout.

        Called from one thread. Never opens a session or prevents one from closing.

        Raises:
            DriverUnavailable: no session is open, or events are unsupported.
            DeviceFault: a device or the session was lost; the next call resubscribes.
        """
        ...

    def release(self) -> None:
        """Close the session and every device file, so that the driver can be unloaded."""
        ...
