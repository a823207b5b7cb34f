"""An open NVML session. Imported at first discovery; `driver` handles synchronization.

A *full read* runs all of `_STEPS`, each of which returns some `GpuReading` fields. Between full
reads, `refreshed` updates the last reading with fewer calls. `NVML_CALLS` times the calls and tells
whether the driver is slow.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import field
from functools import partial
from math import inf
from time import perf_counter

import pynvml

from cluster.base.structs import dataclass, replace
from esnode.base.clock import monotonic_seconds
from esnode.drivers.answers import has_sensor_values, require_answer
from esnode.drivers.base import DeviceFault, PowerLimitRefused
from esnode.drivers.call_stats import NVML_CALLS
from esnode.drivers.calls import DeviceCalls, DeviceCallTimeout
from esnode.drivers.clocks import ClockLimitRefused
from esnode.drivers.nvml.activity import (
    read_clocks,
    read_core_utilization,
    read_draw,
    read_draw_now,
    read_energy,
    read_limits_in_force,
    read_memory,
    read_sm_megahertz,
    read_temperatures,
    violation_fields,
)
from esnode.drivers.nvml.bounds import read_limit_range
from esnode.drivers.nvml.capabilities import (
    are_owners_hidden,
    check_driver_age,
    read_limit_control,
)
from esnode.drivers.nvml.detail import DetailCache, read_detail
from esnode.drivers.nvml.errors import DeviceGone
from esnode.drivers.nvml.events import EventSet
from esnode.drivers.nvml.faults import (
    UNSUPPORTED_CODES,
    describe,
    explain_unavailable,
    raise_if_gone,
)
from esnode.drivers.nvml.fields import NvmlFieldReader, UnsupportedFields, Values, from_milli
from esnode.drivers.nvml.identity import MODULE_LIMIT, read_identity
from esnode.drivers.nvml.library import (
    begin_session,
    end_session,
    installed_version,
    take_replacement,
)
from esnode.drivers.nvml.processes import ReadName, read_processes
from esnode.drivers.nvml.refresh import refreshed
from esnode.drivers.nvml.slow_fields import CACHE_SECONDS, SlowFieldCache
from esnode.drivers.persistence import PersistenceRefused
from esnode.model.readings.busy_driver import BusyDriverCheck
from esnode.model.readings.events import GpuEvent
from esnode.model.readings.gpu import SW_POWER_CAP, GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, round_up

IDENTITY_ROUNDS = 60
"""Number of discoveries for which an identity is cached; reading it takes 12 calls."""

# On a slow driver, about one GPU gets a full read in this time.
_TURN_SECONDS = 2.0
_MILLIWATTS = 1000
_UNUSED_BYTES_MAX = 16 << 20
"""Less memory than a CUDA or video context takes."""

_MILLIWATTS_MAX = 2**32 - 1
"""NVML takes an unsigned 32-bit number, and the binding would wrap a larger one."""

_STEPS = (
    read_core_utilization,
    read_memory,
    read_temperatures,
    read_draw,
    read_energy,
    read_limits_in_force,
    read_clocks,
)

_SLOW_DRIVER = Absence(
    what="fast telemetry",
    reason="NVML calls are slow, so under a budget or with jobs, utilization, clocks, limits and "
    "error counts are collected from one GPU every 2 s",
    is_passing=True,
)


Counted = Callable[[], AbstractContextManager[None]]
"""Keeps the session from being closed while a call is under way."""


@dataclass(slots=True, kw_only=True)
class Device:
    """A device handle and its cached data."""

    handle: pynvml.c_nvmlDevice_t
    identity: GpuIdentity
    identity_rounds_left: int = IDENTITY_ROUNDS
    """Discoveries until the identity is read again."""
    unsupported: UnsupportedFields = field(default_factory=UnsupportedFields)
    is_mig_enabled: bool | None = None
    """As last read."""
    seldom: SlowFieldCache
    """The cache of values that change slowly."""
    last: GpuReading | None = None
    """The last reading, whether full or refreshed."""
    full_read_seconds: float = -inf
    """The monotonic time of the last full read."""
    had_sensor_values: bool = False
    """Whether any earlier reading had sensor values."""
    has_answered: bool = False
    """Whether the latest read since the last discovery has succeeded."""


def open_session(module_version: Callable[[], str | None]) -> Session:
    """Initialize NVML. `module_version` supplies the kernel module version for errors.

    Raises:
        DriverUnavailable: initialization failed.
    """
    ticket = begin_session()
    try:
        _initialise()
    except pynvml.NVMLError as error:
        end_session(ticket)
        details = ""
        if error.value == pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH:
            library = _try_call(pynvml.nvmlSystemGetNVMLVersion)
            details = f"; library {library or 'unknown'}, module {module_version() or 'unknown'}"
        raise explain_unavailable("nvmlInit_v2", error.value, details) from error
    return Session(ticket)


def _initialise() -> None:
    """Initialize NVML, switching to the upgraded library on a version mismatch."""
    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError as error:
        is_outdated = error.value == pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH
        if not (is_outdated and take_replacement()):
            raise
        pynvml.nvmlInit()


class Session:
    """NVML between one nvmlInit and its nvmlShutdown.

    `discover` opens a `Device` for each GPU, which holds its handle and caches. `read` makes a full
    read, or only refreshes the last one if the caller allows old values. Methods raise `DeviceGone`
    for an invalid handle, and `NvmlDriver` decides whether to reopen the session.
    """

    def __init__(self, ticket: object) -> None:
        self._ticket = ticket
        self._turn_seconds = -inf
        """When a GPU last claimed a full read, in monotonic time."""
        self.has_void_handles = False
        """A device was lost at the last discovery: only another session may find it again."""
        self._devices: dict[str, Device] = {}
        self._busy_check = BusyDriverCheck()
        self._events: EventSet | None = None
        self._details: dict[str, DetailCache] = {}
        """Kept for the whole session because they hold memory allocated by NVML."""
        self._driver_version = _try_call(pynvml.nvmlSystemGetDriverVersion)
        self._violation_fields = violation_fields(self._driver_version)
        self._library_version = _try_call(pynvml.nvmlSystemGetNVMLVersion)
        self._cuda_version = _format_cuda_version(
            _try_call(pynvml.nvmlSystemGetCudaDriverVersion_v2)
            or _try_call(pynvml.nvmlSystemGetCudaDriverVersion)
        )

    def discover(self, calls: DeviceCalls, counted: Counted) -> GpuInventory:
        """List the devices, reporting unresponsive ones in `lost`.

        Each device is opened in its own thread because it may hang. `counted` spans that call,
        which can outlast the discovery. No device is opened while all of them answer reads.

        Raises:
            DeviceGone: the session is invalid.
            DriverUnavailable: the device count is unreadable.
        """
        try:
            count = pynvml.nvmlDeviceGetCount()
        except pynvml.NVMLError as error:
            raise_if_gone("nvmlDeviceGetCount_v2", error.value)
            raise explain_unavailable("nvmlDeviceGetCount_v2", error.value) from error
        devices: dict[str, Device] = {}
        lost: list[Absence] = []

        def find(index: int) -> Device:
            with counted():
                return self._find(index)

        answers: Mapping[str, Device | Exception] = self._claim_answers(count) or calls.run(
            {f"gpu:{index}": partial(find, index) for index in range(count)}
        )
        self.has_void_handles = False
        if self._is_driver_busy(answers.values()) and len(self._devices) == count:
            devices = self._devices  # no GPU is lost
            answers = {}
        for what, answer in answers.items():
            if isinstance(answer, Device):
                devices[answer.identity.uuid] = answer
            elif isinstance(answer, DeviceCallTimeout):
                lost.append(Absence(what=what, reason=str(answer)))
            elif isinstance(answer, DeviceGone) and not answer.is_session_void:
                self.has_void_handles = True
                lost.append(Absence(what=what, reason=answer.line))
            else:
                raise answer
        self._devices = devices
        return GpuInventory(
            driver="nvml",
            driver_version=self._driver_version,
            library_version=self._library_version,
            cuda_version=self._cuda_version,
            gpus=tuple(device.identity for device in devices.values()),
            lost=tuple(lost),
            found_count=count,
            absent=(
                *([_SLOW_DRIVER] if NVML_CALLS.is_slow else []),
                *self._check_installed_library(),
                *check_driver_age(self._driver_version),
            ),
        )

    def _claim_answers(self, count: int) -> dict[str, Device]:
        """Return the known devices if reads since the last discovery show that none has changed."""
        devices = list(self._devices.values())
        are_current = len(devices) == count and all(
            device.has_answered and device.identity_rounds_left > 1 for device in devices
        )
        for device in devices:
            device.has_answered = False
        if not are_current:
            return {}
        for device in devices:
            device.identity_rounds_left -= 1
        return {f"gpu:{device.identity.index}": device for device in devices}

    def _is_driver_busy(self, answers: Collection[Device | Exception]) -> bool:
        """Whether a busy driver explains every device that could not be opened."""
        failures = [answer for answer in answers if not isinstance(answer, Device)]
        stall_count = sum(isinstance(failure, DeviceCallTimeout) for failure in failures)
        is_busy = self._busy_check.update(
            are_all_stalled=stall_count == len(answers) > 1,
            is_any_stalled=stall_count > 0,
            now=monotonic_seconds(),
        )
        return is_busy and stall_count == len(failures)

    def _check_installed_library(self) -> tuple[Absence, ...]:
        """Report an upgrade without a reboot. The session stays: no new one could set limits."""
        installed = installed_version()
        module = self._driver_version
        if not installed or module in (None, installed):
            return ()
        if (self._library_version or "").endswith(installed):
            return ()  # this session uses that library
        error = describe("nvmlInit_v2", pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH)
        reason = f"new processes get {error}: library {installed}, module {module}; reboot the node"
        return (Absence(what="installed library", reason=reason),)

    def read(self, gpu: GpuIdentity, read_name: ReadName, reuse_seconds: float = 0.0) -> GpuReading:
        """Read a device's regular metrics. Secondary ones may be `reuse_seconds` old.

        Raises:
            DeviceFault: the device answers nothing.
            DeviceGone: the device or the session is invalid.
        """
        device = self._lookup_device(gpu)
        device.has_answered = False
        last = device.last
        now = monotonic_seconds()
        if last and not self._claim_full_read(device, reuse_seconds, now):
            fields = NvmlFieldReader(device.handle, device.unsupported)
            if reading := refreshed(last, fields, read_name, self._driver_version):
                device.last = reading
                device.has_answered = True
                return reading
        fields = NvmlFieldReader(device.handle, device.unsupported)
        values = device.seldom.recall_hardware(device.identity, fields)
        device.is_mig_enabled = values["is_mig_enabled"]
        device.unsupported.take_mode(device.is_mig_enabled)
        for step in _STEPS:
            values |= step(device.identity, fields)
        processes = read_processes(
            fields, read_name, values["memory_total_bytes"], driver_version=self._driver_version
        )
        values |= read_limit_control(fields)
        values["are_memory_owners_hidden"] |= are_owners_hidden(fields, processes)
        is_in_use = processes != () or _shows_use(values)
        values |= device.seldom.recall_usage(device.identity, fields, is_in_use=is_in_use)
        reading = GpuReading(
            identity=gpu, processes=processes, absent=tuple(fields.absent), **values
        )
        try:
            require_answer(reading, had_sensor_values=device.had_sensor_values)
        except DeviceFault:
            # What a failing device has said must not outlast its recovery.
            device.last, device.seldom = None, SlowFieldCache(self._violation_fields)
            device.unsupported.clear()
            raise
        device.had_sensor_values |= has_sensor_values(reading)
        device.last = reading
        device.has_answered = True
        device.full_read_seconds = now
        return reading

    def _claim_full_read(self, device: Device, reuse_seconds: float, now: float) -> bool:
        """Return whether a full read is due. On a slow driver the GPUs take turns."""
        if now - device.full_read_seconds < min(reuse_seconds, CACHE_SECONDS):
            return False
        if reuse_seconds and NVML_CALLS.is_slow:
            is_recent = now - device.full_read_seconds < _TURN_SECONDS * len(self._devices)
            if is_recent or now - self._turn_seconds < _TURN_SECONDS / 2:
                return False
        self._turn_seconds = now
        return True

    def read_range_only(self, gpu: GpuIdentity) -> GpuReading:
        """Read a device's limit range. Raises `DeviceGone`."""
        device = self._lookup_device(gpu)
        fields = NvmlFieldReader(device.handle, device.unsupported)
        values = read_limit_range(gpu, fields) | read_limits_in_force(gpu, fields)
        values |= read_limit_control(fields)
        return GpuReading(identity=gpu, absent=tuple(fields.absent), **values)

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool) -> GpuDetail:
        """Read a device's expensive metrics.

        Raises:
            DeviceGone: the device or the session is invalid.
        """
        device = self._lookup_device(gpu)
        cache = self._details.setdefault(gpu.uuid, DetailCache())
        cache.unsupported.take_mode(device.is_mig_enabled)
        return read_detail(
            gpu.uuid,
            device.handle,
            cache,
            others={
                uuid: other.handle
                for uuid, other in list(self._devices.items())
                if uuid != gpu.uuid
            },
            has_instances=has_instances,
        )

    def read_limits_only(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits. Raises `DeviceGone`."""
        device = self._lookup_device(gpu)
        limits = read_limits_in_force(gpu, NvmlFieldReader(device.handle, device.unsupported))
        return EnforcedLimit(
            device=gpu.uuid,
            enforced_watts=round_up(limits["power_limit_enforced_watts"]),
            requested_watts=round_up(limits["power_limit_requested_watts"]),
        )

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read a device's power limits and draw.

        Raises:
            DeviceGone: the device or the session is invalid.
        """
        device = self._lookup_device(gpu)
        fields = NvmlFieldReader(device.handle, device.unsupported)
        limits = read_limits_in_force(device.identity, fields)
        draw = read_draw_now(device.identity, fields)
        reasons = draw["throttle_reasons"]
        is_throttled = None if reasons is None else SW_POWER_CAP in reasons
        needs_clock = is_throttled and not NVML_CALLS.is_congested
        mean = draw["power_average_watts"]
        enforced = limits["power_limit_enforced_watts"]
        is_over = max(mean or 0, draw["power_instant_watts"] or 0) > (enforced or inf)
        module = ""
        module_milliwatts = None
        if device.identity.is_superchip:
            module = device.identity.serial or gpu.uuid  # the GPUs of one GB200 share a serial
            module_milliwatts = fields.take_field_values({"module": MODULE_LIMIT}).get("module")
        return EnforcedLimit(
            device=gpu.uuid,
            enforced_watts=round_up(limits["power_limit_enforced_watts"]),
            requested_watts=round_up(limits["power_limit_requested_watts"]),
            draw_watts=round_up(draw["power_instant_watts"]),
            mean_draw_watts=round_up(mean) if is_over else None,
            is_held_back=is_throttled,
            clock_megahertz=read_sm_megahertz(fields) if needs_clock else None,
            module=module,
            module_watts=round_up(from_milli(module_milliwatts)) or None,
        )

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Request a power limit.

        Raises:
            PowerLimitRefused: the device kept its old limit.
            DeviceFault: the result is unknown.
            DeviceGone: the device or session is invalid.
        """
        function = "nvmlDeviceSetPowerManagementLimit"
        milliwatts = watts * _MILLIWATTS
        if not 0 < milliwatts <= _MILLIWATTS_MAX:
            raise PowerLimitRefused(f"{watts} W is not a valid power limit")
        device = self._lookup_device(gpu)
        try:
            _write_limit(device.handle, milliwatts)
        except pynvml.NVMLError as error:
            raise_if_gone(function, error.value)
            description = describe(function, error.value)
            if error.value == pynvml.NVML_ERROR_INVALID_ARGUMENT:
                bounds = _format_bounds(device.handle)
                raise PowerLimitRefused(f"{watts} W is {bounds} [{description}]") from error
            if error.value == pynvml.NVML_ERROR_NO_PERMISSION:
                raise PowerLimitRefused(
                    f"setting a power limit needs root or CAP_SYS_ADMIN [{description}]"
                ) from error
            if error.value in UNSUPPORTED_CODES:
                raise PowerLimitRefused(
                    f"this device does not support power limits [{description}]"
                ) from error
            raise DeviceFault(
                f"the result of setting {watts} W is unknown [{description}]"
            ) from error

    def set_clock_limit(self, gpu: GpuIdentity, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap."""
        handle = self._lookup_device(gpu).handle
        try:
            if megahertz is None:
                _call(pynvml.nvmlDeviceResetGpuLockedClocks, handle)
            else:
                _call(pynvml.nvmlDeviceSetGpuLockedClocks, handle, 0, megahertz)
        except pynvml.NVMLError as error:
            function = f"nvmlDevice{'Reset' if megahertz is None else 'Set'}GpuLockedClocks"
            raise_if_gone(function, error.value)
            raise ClockLimitRefused(describe(function, error.value)) from error

    def set_persistence_mode(self, gpu: GpuIdentity, is_on: bool) -> None:
        """Switch persistence mode until the next reboot."""
        handle = self._lookup_device(gpu).handle
        function = "nvmlDeviceSetPersistenceMode"
        try:
            _call(pynvml.nvmlDeviceSetPersistenceMode, handle, int(is_on))
            # Turning the mode off invalidates the handle of a GPU whose memory is a NUMA node.
            function = "nvmlDeviceGetPersistenceMode"
            if is_on and not _call(pynvml.nvmlDeviceGetPersistenceMode, handle):
                raise PersistenceRefused("the driver accepted the mode, but did not apply it")
        except pynvml.NVMLError as error:
            raise_if_gone(function, error.value)
            raise PersistenceRefused(describe(function, error.value)) from error

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Wait for events from any device. Call from one thread at a time.

        Raises:
            DeviceGone: a device or the session is invalid.
            DeviceFault: the event set failed; the next call recreates it.
            DriverUnavailable: events are unsupported.
        """
        if self._events is None:
            self._events = EventSet()
        try:
            self._events.listen({uuid: device.handle for uuid, device in self._devices.items()})
            return self._events.wait(timeout_seconds)
        except (DeviceGone, DeviceFault) as error:
            events = self._events
            self._events = None
            if not (isinstance(error, DeviceGone) and error.is_session_void):
                events.free()
            raise

    def close(self) -> None:
        """Close NVML and its device files; a library that is closed already is left alone."""
        self._devices = {}
        if self._events is not None:
            self._events.free()
            self._events = None
        details = self._details
        self._details = {}
        for detail in details.values():
            detail.keep()
        _try_call(pynvml.nvmlShutdown)
        end_session(self._ticket)

    def forget(self) -> None:
        """Abandon an invalid session without calling NVML."""
        self._devices = {}
        end_session(self._ticket)

    def _lookup_device(self, gpu: GpuIdentity) -> Device:
        """Return a device discovered in this or an earlier session.

        Raises:
            DeviceGone: the device is not there any more, or the session is invalid.
        """
        known = self._devices.get(gpu.uuid)
        if known is not None:
            return known
        function = "nvmlDeviceGetHandleByUUID"
        try:
            handle = pynvml.nvmlDeviceGetHandleByUUID(gpu.uuid)
        except pynvml.NVMLError as error:
            raise_if_gone(function, error.value)
            raise DeviceGone(describe(function, error.value), is_session_void=False) from error
        device = self._device(handle, gpu)
        device.identity_rounds_left = 1  # the index may differ in this session
        self._devices[gpu.uuid] = device
        return device

    def _device(self, handle: pynvml.c_nvmlDevice_t, identity: GpuIdentity) -> Device:
        return Device(
            handle=handle, identity=identity, seldom=SlowFieldCache(self._violation_fields)
        )

    def _find(self, index: int) -> Device:
        """Open a device and read its identity unless cached. Raises `DeviceGone` on failure."""
        function = "nvmlDeviceGetHandleByIndex_v2"
        try:
            handle = _call(pynvml.nvmlDeviceGetHandleByIndex, index)
            function = "nvmlDeviceGetUUID"
            uuid = _call(pynvml.nvmlDeviceGetUUID, handle)
        except pynvml.NVMLError as error:
            raise_if_gone(function, error.value)
            raise DeviceGone(describe(function, error.value), is_session_void=False) from error
        except ValueError as error:
            raise DeviceGone(f"{function}: unreadable ({error})", is_session_void=False) from error
        known = self._devices.get(uuid)
        if known is None or known.identity.index != index:
            return self._device(handle, read_identity(handle, uuid=uuid, index=index))
        if known.identity_rounds_left > 1:
            known.handle = handle  # in place: a concurrent read is updating this record
            known.identity_rounds_left -= 1
            return known
        identity = read_identity(handle, uuid=uuid, index=index)
        return replace(
            known, handle=handle, identity=identity, identity_rounds_left=IDENTITY_ROUNDS
        )


def _shows_use(values: Values) -> bool:
    """Whether a process may use the GPU although NVML lists none, as in a container."""
    used_bytes = values["memory_used_bytes"]
    return used_bytes is None or used_bytes > _UNUSED_BYTES_MAX or values["utilization_ratio"] != 0


def _call[T](function: Callable[..., T], *arguments: object) -> T:
    started = perf_counter()
    try:
        return function(*arguments)
    finally:
        NVML_CALLS.record(started)


def _try_call[T](function: Callable[[], T]) -> T | None:
    """Call an optional NVML function, returning None on failure."""
    try:
        return function()
    except pynvml.NVMLError, ValueError:
        return None


def _format_cuda_version(number: int | None) -> str | None:
    """Write CUDA's 13010 as 13.1."""
    return None if number is None else f"{number // 1000}.{number % 1000 // 10}"


def _write_limit(handle: pynvml.c_nvmlDevice_t, milliwatts: int) -> None:
    """Write a limit. Callers round a maximum such as 187.5 W up, which then means that maximum."""
    try:
        _call(pynvml.nvmlDeviceSetPowerManagementLimit, handle, milliwatts)
    except pynvml.NVMLError as error:
        if error.value != pynvml.NVML_ERROR_INVALID_ARGUMENT:
            raise
        bounds = _try_call(lambda: pynvml.nvmlDeviceGetPowerManagementLimitConstraints(handle))
        if bounds is None or not 0 < milliwatts - bounds[1] < _MILLIWATTS:
            raise
        _call(pynvml.nvmlDeviceSetPowerManagementLimit, handle, bounds[1])


def _format_bounds(handle: pynvml.c_nvmlDevice_t) -> str:
    try:
        minimum, maximum = pynvml.nvmlDeviceGetPowerManagementLimitConstraints(handle)
    except pynvml.NVMLError:
        return "outside the device's range"
    return f"outside {minimum / _MILLIWATTS:g} to {maximum / _MILLIWATTS:g} W"
