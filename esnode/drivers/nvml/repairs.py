"""Reads the repair flags of drivers 580 and later, which some supported bindings lack."""

import ctypes

import pynvml

from esnode.drivers.nvml.fields import NvmlFieldReader

_VERSION_1 = 1 << 24
"""NVML's structures begin with their version in the top byte, above their size."""


def read_unrepairable(fields: NvmlFieldReader) -> bool | None:
    """Return whether the GPU has memory that it cannot repair."""
    words = _take_words(
        fields, "is_memory_unrepairable", "nvmlDeviceGetUnrepairableMemoryFlag_v1", 2
    )
    if words is None:
        return None
    # NVIDIA's binding puts the flag after a version, and nvml.h puts it in the version's place.
    return bool(words[1] if words[0] & _VERSION_1 else words[0])


def read_pending_repair(fields: NvmlFieldReader) -> bool | None:
    """Return whether a memory channel or a processing cluster waits for its replacement."""
    words = _take_words(fields, "is_repair_pending", "nvmlDeviceGetRepairStatus", 3)
    return None if words is None else any(words[1:])


def _take_words(fields: NvmlFieldReader, what: str, function: str, count: int) -> list[int] | None:
    """Call a function whose answer is a structure of `count` unsigned integers."""

    def call() -> list[int]:
        words = (ctypes.c_uint * count)()
        words[0] = _VERSION_1 | ctypes.sizeof(words)
        code = pynvml._nvmlGetFunctionPointer(function)(fields.handle, ctypes.byref(words))
        pynvml._nvmlCheckReturn(code)
        return list(words)

    call.__name__ = function  # errors name the function
    return fields.take(what, call)
