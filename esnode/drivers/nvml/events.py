"""What NVML reports by itself: one event set for all devices of a session.

Its own file because a wait is another thing than a question. The wait is short, so that whoever
closes or re-opens the session is never kept for long, and what came in is taken out to the last
piece. Nothing here is remembered by NVML from before a device was registered.
Source: nvml.h, nvmlEventSetWait_v2 and nvmlEventType*.
"""

import ctypes
from collections.abc import Mapping

import pynvml

from esnode.drivers.base import DeviceFault, DriverUnavailable
from esnode.drivers.nvml.faults import UNSUPPORTED_CODES, DeviceGone, describe, raise_if_gone
from esnode.readings.events import RECOVERY_ACTION, XID, GpuEvent

AT_ONCE = 256
"""Events taken out in one call: a flood must not keep the session."""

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
"""Numbers and not the binding's names: older bindings lack the later ones."""

_ALL = sum(_KINDS)


class EventSet:
    """The reports of one session's devices."""

    def __init__(self) -> None:
        """Make the set.

        Raises:
            DeviceGone: the session is void.
            DriverUnavailable: this driver reports nothing by itself.
        """
        function = "nvmlEventSetCreate"
        try:
            self._set = pynvml.nvmlEventSetCreate()
        except pynvml.NVMLError as error:
            raise_if_gone(function, error.value)
            raise _unsupported(function, error.value) from error
        self._uuids: dict[int | None, str] = {}

    def listen(self, handles: Mapping[str, pynvml.c_nvmlDevice_t]) -> None:
        """Register the devices that are not yet; one that refuses is asked again next time.

        Raises:
            DeviceGone: the session is void.
            DriverUnavailable: no device reports anything.
        """
        refusal: DriverUnavailable | None = None
        for uuid, handle in handles.items():
            place = _place(handle)
            if place in self._uuids:
                continue
            try:
                kinds = pynvml.nvmlDeviceGetSupportedEventTypes(handle) & _ALL
                if kinds:
                    pynvml.nvmlDeviceRegisterEvents(handle, kinds, self._set)
                    self._uuids[place] = uuid
            except pynvml.NVMLError as error:
                function = "nvmlDeviceRegisterEvents"
                _raise_if_void(function, error.value)
                refusal = _unsupported(function, error.value)
        if not self._uuids:
            raise refusal or DriverUnavailable("no GPU reports events", is_absent=True)

    def wait(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """What was reported since the last call, waiting for the first at most this long.

        Raises:
            DeviceGone: a device or the session is void, and so is this set.
            DeviceFault: the set is of no use any more.
        """
        function = "nvmlEventSetWait_v2"
        events: list[GpuEvent] = []
        milliseconds = round(timeout_seconds * 1000)
        while len(events) < AT_ONCE:
            try:
                data = pynvml.nvmlEventSetWait_v2(self._set, milliseconds)
            except pynvml.NVMLError as error:
                if error.value == pynvml.NVML_ERROR_TIMEOUT or events:
                    break  # what an error means is told by the next call as well
                raise_if_gone(function, error.value)
                raise DeviceFault(describe(function, error.value)) from error
            milliseconds = 0
            kind = _KINDS.get(data.eventType)
            if kind is not None:
                code = data.eventData if kind == XID else None
                events.append(GpuEvent(gpu=self._name(data.device), kind=kind, code=code))
        return tuple(events)

    def free(self) -> None:
        """Give the set back; one of a void session is left alone by NVML itself."""
        try:
            pynvml.nvmlEventSetFree(self._set)
        except pynvml.NVMLError:
            return

    def _name(self, handle: pynvml.c_nvmlDevice_t) -> str:
        known = self._uuids.get(_place(handle))
        if known is not None:
            return known
        try:
            return pynvml.nvmlDeviceGetUUID(handle)
        except (pynvml.NVMLError, ValueError):
            return ""


def _place(handle: pynvml.c_nvmlDevice_t) -> int | None:
    """What a handle points to: two handles of one device are different objects."""
    return ctypes.cast(handle, ctypes.c_void_p).value  # type: ignore[arg-type]  # a pointer


def _raise_if_void(function: str, code: int) -> None:
    """Only the whole session matters here: a lost device is one that is not listened to."""
    try:
        raise_if_gone(function, code)
    except DeviceGone as gone:
        if gone.is_session_void:
            raise


def _unsupported(function: str, code: int) -> DriverUnavailable:
    return DriverUnavailable(
        f"this driver reports no events, so Xids come from the kernel's log alone "
        f"[{describe(function, code)}]",
        is_absent=code in UNSUPPORTED_CODES,
    )
