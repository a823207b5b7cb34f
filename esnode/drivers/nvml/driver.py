"""NVML driver: one lazily opened session, shared by threads and reopened when invalid.

1. Nothing is imported or opened before `discover` or left open after `release`, so that the kernel
  driver can be unloaded.
2. No lock is held during a device call, which may never return. `_gate` guards only the call count;
  `_discovery` serializes discoveries. The exception, `_detail_turn`, has a timeout.
3. A session closes only when idle: the last call to return closes it.
4. An invalid session (driver reload, external shutdown) is dropped, never closed: a late
  nvmlShutdown would affect the next session.
5. A reset device has a new handle, so a lost device triggers a fresh session immediately and then
  every `REOPEN_SECONDS`. Calls to other devices wait during the reopen.
"""

import math
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cluster.base.structs import dataclass, replace
from esnode.base.clock import monotonic_seconds
from esnode.drivers.base import DeviceFault, DriverUnavailable, PowerLimitRefused
from esnode.drivers.call_stats import NVML_CALLS
from esnode.drivers.calls import DeviceCalls
from esnode.drivers.nvml.errors import DeviceGone
from esnode.drivers.nvml.suspended import SUSPENDED, SuspendedGpus, suspended_reading
from esnode.drivers.pci import device_folder, read_errors, read_link
from esnode.model.readings.events import GpuEvent
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.limits import EnforcedLimit

if TYPE_CHECKING:
    from esnode.drivers.nvml.session import Session

REOPEN_SECONDS = 120.0
"""Reopen interval while a device is lost. Opening NVML can take seconds or hang."""

OPEN_SECONDS = 5.0
"""Timeout for opening a device, which takes seconds without persistence mode."""

_BUSY_SECONDS = 25.0
"""Retry delay after a hung call prevented a reopen."""

_CALLS_WAIT_SECONDS = 1.0
"""How long a reopen waits for running calls; a healthy read takes milliseconds."""

_EVENTS_WAIT_SECONDS = 0.5
"""Maximum event wait: half of `_CALLS_WAIT_SECONDS`."""

_REOPEN_WAIT_SECONDS = 2.0
"""How long a call waits for a reopen before failing."""

_DETAIL_WAIT_SECONDS = 120.0
"""How long a detail read waits for those of the other GPUs, one of which may hang."""

_INVENTORY_SECONDS = 30.0
"""Discovery interval on a congested driver, where each late read would trigger a discovery."""


@dataclass(slots=True, eq=False, kw_only=True)
class _Lease:
    """A session and its number of running calls."""

    session: Session
    calls: int = 0
    """The number of calls that are running."""
    is_closing: bool = False
    """`release` was called; the last running call closes the session."""
    is_void: bool = False
    """NVML has reported the session as invalid."""
    inventory: GpuInventory | None = None
    """The result of the last discovery; None if a device was lost in it."""
    discovered_seconds: float = -math.inf
    """The monotonic time of that discovery."""


class NvmlDriver:
    """NVIDIA GPUs. Safe to call from one thread per device, and from another for discovery.

    This class manages the lifetime of a `Session`, which makes the NVML calls. `discover` opens the
    session. Every device call goes through `_calling`, which counts it on the session's `_Lease`. A
    session is *void* once NVML has called it invalid. The module's rules say when a session is
    closed, dropped or reopened.
    """

    name = "nvml"

    def __init__(
        self,
        *,
        procfs_path: Path = Path("/proc"),
        sysfs_path: Path = Path("/sys"),
        clock: Callable[[], float] = monotonic_seconds,
        reuse_seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """`reuse_seconds` returns how old the values that no controller needs may be."""
        self._reuse_seconds = reuse_seconds
        self._clock = clock
        self._procfs_path = procfs_path
        self._sysfs_path = sysfs_path
        self._suspended = SuspendedGpus(sysfs_path)
        self._discovery = threading.Lock()
        self._detail_turn = threading.Lock()
        self._openings = DeviceCalls(OPEN_SECONDS)
        self._gate = threading.Condition()
        self._lease: _Lease | None = None
        self._is_reopening = False
        self._has_lost = False
        self._reopen_at_seconds = -math.inf

    def discover(self) -> GpuInventory:
        """Open NVML if need be and list the devices.

        Raises:
            DriverUnavailable: the driver cannot be used now.
        """
        with self._discovery:
            if inventory := self._reusable_inventory():
                return inventory
            self._reopen_for_lost()
            try:
                return self._discover_once()
            except DeviceGone:
                # The session was already invalid; retry with a new one.
                pass
            try:
                return self._discover_once()
            except DeviceGone as gone:
                raise DriverUnavailable(
                    f"NVML failed immediately after initialization: {gone.line}"
                ) from gone

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """Read one device. Unavailable values are listed in `absent`.

        Raises:
            DeviceFault: the device or its handle is invalid.
            DriverUnavailable: NVML is not open.
        """
        with self._calling(gpu.uuid) as session:
            read = partial(session.read, gpu, self._read_process_name, self._reuse_seconds())
            reading = self._suspended.ask(gpu, "reading", read, suspended_reading)
        if reading.is_suspended:
            return reading  # the link's files would wake it too
        if self._is_wsl:
            reading = replace(reading, are_memory_owners_hidden=True)
        return self._with_link(reading)

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """Read expensive metrics, preferring the kernel's PCIe error counters.

        Raises:
            DeviceFault: the device or its handle is invalid.
            DriverUnavailable: NVML is not open.
        """
        if self._suspended.is_suspended(gpu):
            return GpuDetail(uuid=gpu.uuid, absent=(SUSPENDED,))
        with self._detail_slot(), self._calling(gpu.uuid) as session:
            detail = session.read_detail(gpu, has_instances=has_instances)
        if gpu.pci_bus_id is None:
            return detail
        errors = read_errors(device_folder(self._sysfs_path, gpu.pci_bus_id))
        if not errors:
            return detail
        absent = tuple(
            absence for absence in detail.absent if not absence.what.startswith("pcie_errors")
        )
        return replace(detail, pcie_errors=errors, absent=absent)

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits and draw.

        Raises:
            DeviceFault: the device or its handle is invalid.
            DriverUnavailable: NVML is not open.
        """
        with self._calling(gpu.uuid) as session:
            read = partial(session.read_power_limit, gpu)
            return self._suspended.ask(gpu, "limit", read, _without_load)

    def read_limits_only(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits, without its load where that saves calls."""
        with self._calling(gpu.uuid) as session:
            return session.read_limits_only(gpu)

    def read_range_only(self, gpu: GpuIdentity) -> GpuReading:
        """Read a device's limit range, without other metrics where that saves calls."""
        with self._calling(gpu.uuid) as session:
            read = partial(session.read_range_only, gpu)
            return self._suspended.ask(gpu, "range", read, lambda last: last)

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Request a power limit.

        Raises:
            PowerLimitRefused: the device kept its old limit.
            DeviceFault: the limit is now unknown.
        """
        self._suspended.forget()
        try:
            with self._calling(gpu.uuid) as session:
                session.set_power_limit(gpu, watts)
        except DriverUnavailable as error:
            raise PowerLimitRefused(str(error)) from error

    def set_clock_limit(self, gpu: GpuIdentity, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap."""
        with self._calling(gpu.uuid) as session:
            session.set_clock_limit(gpu, megahertz)

    def set_persistence_mode(self, gpu: GpuIdentity, is_on: bool) -> None:
        """Switch persistence mode until the next reboot."""
        with self._calling(gpu.uuid) as session:
            session.set_persistence_mode(gpu, is_on)

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Wait for device events. The wait counts as a running call.

        Raises:
            DriverUnavailable: NVML is not open, or reports nothing.
            DeviceFault: a device or the session is invalid.
        """
        with self._calling("events") as session:
            return session.wait_events(min(timeout_seconds, _EVENTS_WAIT_SECONDS))

    def release(self) -> None:
        """Close NVML as soon as no call is running."""
        with self._gate:
            lease = self._lease
            self._lease = None
            self._has_lost = False
            self._reopen_at_seconds = -math.inf
            if lease is None:
                return
            lease.is_closing = True
            is_idle = lease.calls == 0
        if is_idle:
            lease.session.close()

    @cached_property
    def _is_wsl(self) -> bool:
        """Whether this is Linux under Windows, where NVML lists no Windows program."""
        try:
            release = (self._procfs_path / "sys/kernel/osrelease").read_text(errors="replace")
        except OSError:
            return False
        return "microsoft" in release.lower()

    def _is_congested(self) -> bool:
        """Whether secondary reads would make the power polls time out."""
        return NVML_CALLS.is_congested and self._reuse_seconds() > 0

    def _reusable_inventory(self) -> GpuInventory | None:
        """Return the last inventory, if a discovery would wake every GPU or congest the driver."""
        lease = self._lease
        if lease is None or self._has_lost:
            return None
        gpus = lease.inventory.gpus if lease.inventory else ()
        if gpus and all(map(self._suspended.is_suspended, gpus)):
            return lease.inventory
        if not self._is_congested():
            return None
        is_recent = self._clock() - lease.discovered_seconds < _INVENTORY_SECONDS
        return lease.inventory if is_recent else None

    @contextmanager
    def _detail_slot(self) -> Iterator[None]:
        """Admit one detail read at a time while the driver is congested."""
        has_turn = self._is_congested() and self._detail_turn.acquire(timeout=_DETAIL_WAIT_SECONDS)
        try:
            yield
        finally:
            if has_turn:
                self._detail_turn.release()

    def _discover_once(self) -> GpuInventory:
        lease = self._enter(self._open())
        try:
            inventory = lease.session.discover(self._openings, partial(self._counted, lease))
        except DeviceGone:
            self._drop(lease)
            raise
        finally:
            self._release_lease(lease)
        if lease.session.has_void_handles:
            self._has_lost = True
        lease.inventory = None if inventory.lost else inventory
        lease.discovered_seconds = self._clock()
        return inventory

    def _open(self) -> _Lease:
        """Return the session, opening it if needed. Raises `DriverUnavailable` on failure."""
        lease = self._lease
        if lease is not None:
            return lease
        try:
            from esnode.drivers.nvml.session import open_session
        except ImportError as error:
            raise DriverUnavailable(
                f"NVIDIA's Python binding cannot be imported ({error}): install nvidia-ml-py"
            ) from error
        self._suspended.forget()
        lease = _Lease(session=open_session(self._read_module_version))
        with self._gate:
            self._lease = lease
        return lease

    def _reopen_for_lost(self) -> None:
        """Reopen the session if a device is lost and a retry is due."""
        if not self._has_lost or self._clock() < self._reopen_at_seconds:
            return
        with self._gate:
            lease = self._lease
            if lease is None:
                return
            self._is_reopening = True
            is_idle = self._gate.wait_for(lambda: lease.calls == 0, _CALLS_WAIT_SECONDS)
            if is_idle and self._lease is lease:
                self._lease = None
            else:
                # A call is hung. Keep the session and back off, so that healthy devices do not wait
                # at every discovery.
                self._reopen_at_seconds = self._clock() + _BUSY_SECONDS
                self._is_reopening = False
                self._gate.notify_all()
                return
        self._has_lost = False
        self._reopen_at_seconds = self._clock() + REOPEN_SECONDS
        try:
            lease.session.close()
            self._open()
        finally:
            with self._gate:
                self._is_reopening = False
                self._gate.notify_all()

    @contextmanager
    def _calling(self, what: str) -> Iterator[Session]:
        """Track a running call and convert `DeviceGone` to `DeviceFault`."""
        with self._gate:
            if not self._gate.wait_for(lambda: not self._is_reopening, _REOPEN_WAIT_SECONDS):
                raise DeviceFault(f"{what}: NVML is being re-opened")
            lease = self._lease
            if lease is None:
                raise DriverUnavailable("NVML is not open; the agent retries shortly")
            lease.calls += 1
        try:
            yield lease.session
            if lease.is_void:
                # Another call found the session invalid, so these results may be empty.
                raise DeviceFault(f"{what}: NVML was closed during the call", is_lost=True)
        except DeviceGone as gone:
            if gone.is_session_void:
                self._drop(lease)
            else:
                self._has_lost = True
            raise DeviceFault(f"{what}: {gone.line}", is_lost=True) from gone
        finally:
            self._release_lease(lease)

    @contextmanager
    def _counted(self, lease: _Lease) -> Iterator[None]:
        """Count a call as running, so that the session is not closed during it."""
        self._enter(lease)
        try:
            yield
        finally:
            self._release_lease(lease)

    def _enter(self, lease: _Lease) -> _Lease:
        with self._gate:
            lease.calls += 1
        return lease

    def _release_lease(self, lease: _Lease) -> None:
        with self._gate:
            lease.calls -= 1
            is_last = lease.calls == 0
            self._gate.notify_all()
        if is_last and lease.is_void:
            lease.session.forget()
        elif is_last and lease.is_closing:
            lease.session.close()

    def _drop(self, lease: _Lease) -> None:
        """Drop an invalid session unless it was already replaced."""
        with self._gate:
            lease.is_void = True
            if self._lease is lease:
                self._lease = None

    def _with_link(self, reading: GpuReading) -> GpuReading:
        """Fill in missing PCIe link state from sysfs."""
        bus_id = reading.identity.pci_bus_id
        if bus_id is None or reading.pcie_link_width is not None:
            return reading
        folder = device_folder(self._sysfs_path, bus_id)
        link_values: dict[str, int | None] = {}
        for which, suffix in (("current", ""), ("max", "_max")):
            generation, width = read_link(folder, which)
            link_values[f"pcie_link_generation{suffix}"] = generation
            link_values[f"pcie_link_width{suffix}"] = width
        missing: dict[str, Any] = {
            name: value
            for name, value in link_values.items()
            if value is not None and getattr(reading, name) is None
        }
        absent = tuple(absence for absence in reading.absent if absence.what not in missing)
        return replace(reading, **missing, absent=absent) if missing else reading

    def _read_process_name(self, pid: int) -> str | None:
        try:
            text = (self._procfs_path / str(pid) / "comm").read_text(errors="replace")
        except OSError:
            return None
        return text.rstrip("\n") or None

    def _read_module_version(self) -> str | None:
        try:
            text = (self._procfs_path / "driver/nvidia/version").read_text(errors="replace")
        except OSError:
            return None
        version = re.search(r"\b\d+\.\d+(?:\.\d+)?\b", text)
        return None if version is None else version.group()


def _without_load(limit: EnforcedLimit) -> EnforcedLimit:
    return replace(
        limit, draw_watts=None, mean_draw_watts=None, is_held_back=False, clock_megahertz=None
    )
