"""NVML event subscription, with one event set per session.

Waits are short so that they do not delay a close or reopen. NVML keeps no events from before a
device was registered. Source: nvml.h, nvmlEventSetWait_v2 and nvmlEventType*.

An *event set* is NVML's queue of events from the devices that are registered with it. An *Xid* is
the code with which the driver reports a GPU error.
"""

import ctypes
from collections.abc import Mapping

import pynvml

from esnode.drivers.base import DeviceFault, DriverUnavailable
from esnode.drivers.nvml.errors import DeviceGone
from esnode.drivers.nvml.faults import UNSUPPORTED_CODES, describe, raise_if_gone
from esnode.drivers.nvml.older_functions import wait_for_event
from esnode.model.readings.events import RECOVERY_ACTION, XID, GpuEvent

BATCH_MAX = 256
"""Maximum events per call, so that a flood cannot hold the session open."""

_KINDS = {
    0x1: "ecc_single_bit",
    0x2: "ecc_double_bit",
    0x4: "performance_state",
    0x8: XID,
    0x10: "clock",
    0x80: "power_source",
    0x100: "mig_config",
    0x200: "ecc_single_bit_storm",
    0x400: "memory_retirement",
    0x800: "memory_retirement_failure",
    0x1000: "poison_contained",
    0x2000: "poison_uncontained",
    0x4000: "gpu_unavailable",
    0x8000: RECOVERY_ACTION,
}
"""Numeric because older bindings lack the newer constants."""

_ALL = sum(_KINDS)


class EventSet:
    """An NVML event set for all devices of a session."""

    def __init__(self) -> None:
        """Create the event set.

        Raises:
            DeviceGone: the session is invalid.
            DriverUnavailable: events are unsupported.
        """
        function = "nvmlEventSetCreate"
        try:
            self._set = pynvml.nvmlEventSetCreate()
        except pynvml.NVMLError as error:
            raise_if_gone(function, error.value)
            raise _unsupported(function, error.value) from error
        self._uuids: dict[int | None, str] = {}
        """The UUID of each registered device, by the address of its handle."""

    def listen(self, handles: Mapping[str, pynvml.c_nvmlDevice_t]) -> None:
        """Register new devices. Failed registrations are retried on the next call.

        Raises:
            DeviceGone: the session is invalid.
            DriverUnavailable: no device reports anything.
        """
        refusal: DriverUnavailable | None = None
        for uuid, handle in handles.items():
            index = _address(handle)
            if index in self._uuids:
                continue
            try:
                kinds = pynvml.nvmlDeviceGetSupportedEventTypes(handle) & _ALL
                if kinds:
                    pynvml.nvmlDeviceRegisterEvents(handle, kinds, self._set)
                    self._uuids[index] = uuid
            except pynvml.NVMLError as error:
                function = "nvmlDeviceRegisterEvents"
                _raise_if_void(function, error.value)
                refusal = _unsupported(function, error.value)
        if not self._uuids:
            raise refusal or DriverUnavailable("no GPU reports events", is_absent=True)

    def wait(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Return pending events, waiting up to the timeout for the first.

        Raises:
            DeviceGone: a device or the session is invalid, and so is this set.
            DeviceFault: the set is unusable.
        """
        function = "nvmlEventSetWait_v2"
        events: list[GpuEvent] = []
        milliseconds = round(timeout_seconds * 1000)
        while len(events) < BATCH_MAX:
            try:
                data = wait_for_event(self._set, milliseconds)
            except pynvml.NVMLError as error:
                if error.value == pynvml.NVML_ERROR_TIMEOUT or events:
                    break  # the next call will report any error
                raise_if_gone(function, error.value)
                raise DeviceFault(describe(function, error.value)) from error
            milliseconds = 0
            kind = _KINDS.get(data.eventType)
            if kind is not None:
                code = data.eventData if kind == XID else None
                events.append(GpuEvent(gpu=self._name(data.device), kind=kind, code=code))
        return tuple(events)

    def free(self) -> None:
        """Free the set, ignoring errors from an invalid session."""
        try:
            pynvml.nvmlEventSetFree(self._set)
        except pynvml.NVMLError:
            return

    def _name(self, handle: pynvml.c_nvmlDevice_t) -> str:
        """Return the UUID of an event's device; empty if it is unknown."""
        known = self._uuids.get(_address(handle))
        if known is not None:
            return known
        try:
            return pynvml.nvmlDeviceGetUUID(handle)
        except pynvml.NVMLError, ValueError:
            return ""


def _address(handle: pynvml.c_nvmlDevice_t) -> int | None:
    """Return the handle's address, since one device can have several handle objects."""
    return ctypes.cast(handle, ctypes.c_void_p).value  # type: ignore[arg-type]  # a pointer


def _raise_if_void(function: str, code: int) -> None:
    """Raise only for an invalid session; a lost device is skipped."""
    try:
        raise_if_gone(function, code)
    except DeviceGone as gone:
        if gone.is_session_void:
            raise


def _unsupported(function: str, code: int) -> DriverUnavailable:
    return DriverUnavailable(
        "this driver reports no events, so Xids come only from the kernel log "
        f"[{describe(function, code)}]",
        is_absent=code in UNSUPPORTED_CODES,
    )
