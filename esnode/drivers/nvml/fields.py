"""Reads NVML values individually, so that one failure becomes an `Absence` for that value only.

An `Absence` names a missing value (`what`) and gives the reason. It is *passing* if the cause may
be temporary. The `take*` methods make an NVML call and append any absence to `absent`. Callers that
have a fallback remove the absence again.

A *field value* is a value that NVML identifies by number. One call can read many of them. Its
*scope* selects a part of the device, such as one NVLink.
"""

from collections.abc import Callable, Sequence
from ctypes import Array, Structure
from time import perf_counter
from typing import Any

import pynvml

from cluster.base.structs import replace
from esnode.drivers.call_stats import NVML_CALLS
from esnode.drivers.nvml.faults import UNSUPPORTED_CODES, describe, raise_if_gone
from esnode.model.readings.host import Absence

REPROBE_READS = 60
"""Reads before an unsupported value is retried: five minutes at the default interval.

NOT_SUPPORTED can be temporary (during a reset, or after days on some models).
"""

_MILLI = 1000
_HERTZ_PER_MEGAHERTZ = 1e6


Values = dict[str, Any]
"""`GpuReading` fields by name, collected so that the large object is built only once."""

FieldId = tuple[int, int]
"""NVML's (field, scope)."""


class UnsupportedFields:
    """Per-device, per-session cache of values reported as unsupported."""

    def __init__(self) -> None:
        self._reason_of: dict[str, str] = {}
        self._reads_left: dict[str, int] = {}
        self._mode: object = None

    def take_mode(self, mode: object) -> None:
        """Clear the cache if the device's mode changed, since support depends on the mode."""
        if mode != self._mode:
            self._mode = mode
            self.clear()

    def clear(self) -> None:
        """Ask for every value again."""
        self._reason_of.clear()
        self._reads_left.clear()

    def start_read(self) -> None:
        """Count a read and expire old entries."""
        for what in list(self._reads_left):
            self._reads_left[what] -= 1
            if self._reads_left[what] <= 0:
                del self._reads_left[what], self._reason_of[what]

    def remember(self, what: str, reason: str) -> None:
        """Skip this value during the next reads."""
        self._reason_of[what] = reason
        self._reads_left[what] = REPROBE_READS

    def reason(self, what: str) -> str | None:
        """Return why the value is skipped, or None if it should be read."""
        return self._reason_of.get(what)


class _NeverSkipped(UnsupportedFields):
    """A cache that stores nothing."""

    def remember(self, what: str, reason: str) -> None:
        """Do nothing."""


class NvmlFieldReader:
    """Reads one device's values and collects the reasons for missing ones."""

    def __init__(self, handle: pynvml.c_nvmlDevice_t, unsupported: UnsupportedFields) -> None:
        self.handle = handle
        self.absent: list[Absence] = []
        self._unsupported = unsupported
        unsupported.start_read()

    def of_parts(self) -> NvmlFieldReader:
        """Return an uncached reader for MIG instances or peers, whose support may differ."""
        parts = NvmlFieldReader(self.handle, _NeverSkipped())
        parts.absent = self.absent
        return parts

    def take[**P, T](
        self,
        what: str,
        function: Callable[P, T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T | None:
        """Call an NVML function. On failure, record `what` as absent and return None.

        Raises:
            DeviceGone: the device or session is invalid.
        """
        skipped = self._unsupported.reason(what)
        if skipped is not None:
            self.mark_absent(what, skipped)
            return None
        name = getattr(function, "__name__", "NVML")
        started = perf_counter()
        try:
            return function(*args, **kwargs)
        except pynvml.NVMLError as error:
            self.refuse(what, name, error.value)
        except ValueError as error:
            # Invalid UTF-8 from a corrupt InfoROM.
            self.mark_absent(what, f"{name}: the answer is unreadable ({error})")
        finally:
            NVML_CALLS.record(started)
        return None

    def take_newest[T](
        self, what: str, functions: Sequence[Callable[..., T]], *arguments: object
    ) -> T | None:
        """Like `take`, with the first of a function's versions that the library has."""
        *newer, oldest = functions
        for function in newer:
            key = f"{what}.{function.__name__}"
            value = self.take(key, function, *arguments)
            if value is not None:
                return value
            absence = self.absent.pop()
            if "FUNCTION_NOT_FOUND" not in absence.reason:
                self.absent.append(replace(absence, what=what))
                return None
        return self.take(what, oldest, *arguments)

    def take_field_values(self, wanted: dict[str, FieldId]) -> dict[str, float]:
        """Read several field values in one call, recording failures as absent.

        Raises:
            DeviceGone: as `take`.
        """
        requested: dict[str, FieldId] = {}
        for what, field in wanted.items():
            skipped = self._unsupported.reason(what)
            if skipped is None:
                requested[what] = field
            else:
                self.mark_absent(what, skipped)
        if not requested:
            return {}
        name = "nvmlDeviceGetFieldValues"
        started = perf_counter()
        try:
            answers: Array[pynvml.c_nvmlFieldValue_t] = pynvml.nvmlDeviceGetFieldValues(
                self.handle, list(requested.values())
            )
        except pynvml.NVMLError as error:
            for what in requested:
                self.refuse(what, name, error.value)
            return {}
        finally:
            NVML_CALLS.record(started)
        values: dict[str, float] = {}
        plain = (_FieldValue * len(requested)).from_buffer(answers)
        for (what, (field_id, _)), answer in zip(requested.items(), plain, strict=True):
            if answer.nvmlReturn != pynvml.NVML_SUCCESS:
                self.refuse(what, f"{name} field {field_id}", answer.nvmlReturn)
                continue
            value = _unwrap(answer)
            if value is None:
                self.mark_absent(what, f"{name} field {field_id}: type {answer.valueType} unknown")
            else:
                values[what] = value
        return values

    def is_skipped(self, what: str) -> bool:
        """Whether the value is cached as unsupported."""
        return self._unsupported.reason(what) is not None

    def is_unsupported(self, what: str) -> bool:
        """Whether this read has missed the value for a lasting reason."""
        return any(absence.what == what and not absence.is_passing for absence in self.absent)

    def mark_absent(self, what: str, reason: str, *, is_passing: bool = False) -> None:
        """Record a missing value."""
        self.absent.append(Absence(what=what, reason=reason, is_passing=is_passing))

    def without_zero[T](self, what: str, value: T | None) -> T | None:
        """Drop a 0, with which some devices answer for a sensor or a limit that they lack."""
        if value != 0:
            return value
        self.mark_absent(what, "the device has no such sensor (it reports 0)")
        return None

    def leave_out_too(self, what: str) -> None:
        """Record a missing value with the same reason as the previous one."""
        self.absent.append(replace(self.absent[-1], what=what))

    def refuse(self, what: str, function: str, code: int) -> None:
        """Record a value as missing because of a return code.

        Raises:
            DeviceGone: the code invalidates the device or session.
        """
        raise_if_gone(function, code)
        line = describe(function, code)
        is_unsupported = code in UNSUPPORTED_CODES
        if is_unsupported:
            self._unsupported.remember(what, line)
        self.mark_absent(what, line, is_passing=not is_unsupported)


class _FieldValue(Structure):
    """The binding's field value layout, without its slow Python attribute hooks."""

    _fields_ = pynvml.c_nvmlFieldValue_t._fields_


_MEMBER_OF_TYPE = {
    pynvml.NVML_VALUE_TYPE_DOUBLE: "dVal",
    pynvml.NVML_VALUE_TYPE_UNSIGNED_INT: "uiVal",
    pynvml.NVML_VALUE_TYPE_UNSIGNED_LONG: "ulVal",
    pynvml.NVML_VALUE_TYPE_UNSIGNED_LONG_LONG: "ullVal",
    pynvml.NVML_VALUE_TYPE_SIGNED_LONG_LONG: "sllVal",
    pynvml.NVML_VALUE_TYPE_SIGNED_INT: "siVal",
    pynvml.NVML_VALUE_TYPE_UNSIGNED_SHORT: "usVal",
}


def _unwrap(answer: _FieldValue) -> float | None:
    """Read the member of the union that the answer's type names."""
    member = _MEMBER_OF_TYPE.get(answer.valueType)
    if member is None:
        return None
    value: float = getattr(answer.value, member)
    return value


def to_float(value: float | None) -> float | None:
    """Convert to float, preserving None."""
    return None if value is None else float(value)


def from_milli(thousandths: float | None) -> float | None:
    """Turn milliwatts into watts, and millijoules into joules."""
    return None if thousandths is None else thousandths / _MILLI


def to_hertz(megahertz: int | None) -> float | None:
    """Turn NVML's megahertz into hertz."""
    return None if megahertz is None else megahertz * _HERTZ_PER_MEGAHERTZ
