"""A pure-Python NVML that replaces the library which NVIDIA's binding has loaded.

The binding's own wrappers still run: they pass `byref()` objects, and the stand-in writes into them
as the C library would. A test can change values, return codes, missing symbols, hangs and lost
devices while a driver runs. The devices are in `nvml_gpu`.
"""

import ctypes
import queue
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pynvml

from tests.support.fakes.nvml_detail import LIBRARY_CALLS, MigDevice, answer_mig
from tests.support.fakes.nvml_gpu import (
    INVALID_ARGUMENT,
    SUCCESS,
    StandInGpu,
    answer,
    give,
    give_handle,
    give_text,
    number_of,
    pointer_number,
)


class StandInNvml:
    """The object that replaces `pynvml.nvmlLib`."""

    def __init__(self, gpus: list[StandInGpu]) -> None:
        self.gpus = gpus
        self.codes: dict[str, int] = {}
        """Error codes to return for all devices, by function."""
        self.handle_codes: dict[int, int] = {}
        """Error codes to return when a device is opened, by its index."""
        self.count_extra = 0
        """The number of devices that the library counts in addition to `gpus`."""
        self.missing: set[str] = set()
        self.calls: Counter[str] = Counter()
        self.sessions = 0
        self.open_count = 0
        self.versions = {
            "nvmlSystemGetDriverVersion": "590.48.01",
            "nvmlSystemGetNVMLVersion": "13.590.48.01",
        }
        self.cuda_version = 13010
        self.event_kinds = 0x1 | 0x2 | 0x8 | 0x100
        """The mask of event types that every device supports."""
        self.event_code: int | None = None
        """If set, a wait for events returns this code at once."""
        # Not a SimpleQueue, which can block forever if a short timeout expires before the wait
        # begins.
        self._events: queue.Queue[tuple[int, int, int]] = queue.Queue()
        self.listened: set[int] = set()
        """The handles of the devices for whose events a caller has registered."""
        self.gpm_samples: dict[int, dict[int, float]] = {}
        """The values of each GPM sample that has not been freed yet, by sample number."""
        self.is_sram_threshold_exceeded = False
        self._symbols: dict[str, _Symbol] = {}

    def __getattr__(self, name: str) -> _Symbol:
        if not name.startswith("nvml") or name in self.missing:
            raise AttributeError(name)
        if name not in self._symbols:
            self._symbols[name] = _Symbol(self, name)
        return self._symbols[name]

    def remove_symbols(self, *names: str) -> None:
        """Remove these functions from the library, and from the binding's cache."""
        self.missing.update(names)
        for name in names:
            pynvml._nvmlGetFunctionPointer_cache.pop(name, None)

    def restore_symbols(self) -> None:
        self.missing.clear()

    def invalidate_session(self) -> None:
        """Make the library forget that it was initialized, as a reload of the kernel module does.

        esnode is not told.
        """
        self.open_count = 0
        self.listened.clear()

    def report(self, index: int, kind: int, data: int = 0) -> None:
        """Emit a device event. It is dropped unless the device is registered in an event set."""
        handle = self.handle_number_of(index)
        if handle in self.listened:
            self._events.put((handle, kind, data))

    def wait_event(self, reference: object, milliseconds: object) -> int:
        if self.event_code is not None:
            return self.event_code
        try:
            handle, kind, data = self._events.get(timeout=number_of(milliseconds) / 1000 or 1e-6)
        except queue.Empty:
            return pynvml.NVML_ERROR_TIMEOUT
        event = reference._obj  # type: ignore[attr-defined]
        event.device = ctypes.cast(ctypes.c_void_p(handle), type(event.device))
        event.eventType, event.eventData = kind, data
        return SUCCESS

    def call(self, name: str, arguments: tuple[object, ...]) -> object:
        self.calls[name] += 1
        if name == "nvmlErrorString":
            return b"the stand-in's own text"
        if name in self.codes:
            return self.codes[name]
        system = _SYSTEM_CALLS.get(name)
        if system is not None:
            return system(self, *arguments)
        if self.open_count == 0:
            return pynvml.NVML_ERROR_UNINITIALIZED
        if name in _OPENING_CALLS:
            return _OPENING_CALLS[name](self, *arguments)
        if name in LIBRARY_CALLS:
            return LIBRARY_CALLS[name](self, *arguments)
        mig = self.find_mig(arguments[0])
        if mig is not None:
            return answer_mig(mig, name, arguments[1:])
        gpu = self.find(arguments[0])
        if gpu is None:
            return INVALID_ARGUMENT
        gpu.wait_if_hanging(name)
        if gpu.lost_code is not None:
            return gpu.lost_code
        if name == "nvmlDeviceRegisterEvents":
            self.listened.add(self.handle_number_of(self.gpus.index(gpu)))
            return SUCCESS
        if name == "nvmlDeviceGetSupportedEventTypes":
            return give(arguments[1], self.event_kinds)
        if name in gpu.codes:
            return gpu.codes[name]
        return answer(gpu, name, arguments[1:])

    def handle_number_of(self, index: int) -> int:
        # Handles differ between sessions, so that the use of a stale handle fails.
        return self.sessions * 1000 + index + 1

    def find(self, handle: object) -> StandInGpu | None:
        index = pointer_number(handle) - self.sessions * 1000 - 1
        return self.gpus[index] if 0 <= index < len(self.gpus) else None

    def find_mig(self, handle: object) -> MigDevice | None:
        """Return the MIG device of a handle. These handles start at 100, with ten for each GPU."""
        place = pointer_number(handle) - self.sessions * 1000 - 100
        gpu, index = divmod(place, 10)
        if not 0 <= gpu < len(self.gpus) or index >= len(self.gpus[gpu].mig):
            return None
        return self.gpus[gpu].mig[index]


class _Symbol:
    """A function of the library. It is an object, because the binding may set its `restype`."""

    restype: object = None

    def __init__(self, library: StandInNvml, name: str) -> None:
        self._library = library
        self._name = name

    def __call__(self, *arguments: object) -> object:
        return self._library.call(self._name, arguments)


def _init(library: StandInNvml, _flags: object) -> int:
    if library.open_count == 0:
        library.sessions += 1
    library.open_count += 1
    return SUCCESS


def _shut_down(library: StandInNvml) -> int:
    if library.open_count == 0:
        return pynvml.NVML_ERROR_UNINITIALIZED
    library.open_count -= 1
    return SUCCESS


def _count(library: StandInNvml, reference: object) -> int:
    if library.open_count == 0:
        return pynvml.NVML_ERROR_UNINITIALIZED
    return give(reference, len(library.gpus) + library.count_extra)


def _open_by_index(library: StandInNvml, index: object, reference: object) -> int:
    number = number_of(index)
    if number in library.handle_codes:
        return library.handle_codes[number]
    if number >= len(library.gpus):
        return INVALID_ARGUMENT
    library.gpus[number].wait_if_hanging("nvmlDeviceGetHandleByIndex_v2")
    return give_handle(reference, library.handle_number_of(number))


def _open_by_uuid(library: StandInNvml, uuid: object, reference: object) -> int:
    wanted = bytes(number_of(uuid)).decode()  # type: ignore[call-overload]
    for index, gpu in enumerate(library.gpus):
        if gpu.uuid == wanted:
            if gpu.lost_code is not None:
                return gpu.lost_code
            return give_handle(reference, library.handle_number_of(index))
    return pynvml.NVML_ERROR_NOT_FOUND


_SYSTEM_CALLS: dict[str, Callable[..., int]] = {
    "nvmlInitWithFlags": _init,
    "nvmlShutdown": _shut_down,
    "nvmlDeviceGetCount_v2": _count,
    "nvmlSystemGetDriverVersion": lambda library, buffer, _: give_text(
        buffer, library.versions["nvmlSystemGetDriverVersion"]
    ),
    "nvmlSystemGetNVMLVersion": lambda library, buffer, _: give_text(
        buffer, library.versions["nvmlSystemGetNVMLVersion"]
    ),
    "nvmlSystemGetCudaDriverVersion_v2": lambda library, reference: give(
        reference, library.cuda_version
    ),
}

_OPENING_CALLS: dict[str, Callable[..., int]] = {
    "nvmlEventSetCreate": lambda library, reference: give_handle(reference, 7),
    "nvmlEventSetFree": lambda library, event_set: SUCCESS,
    "nvmlEventSetWait_v2": lambda library, event_set, data, ms: library.wait_event(data, ms),
    "nvmlDeviceGetHandleByIndex_v2": _open_by_index,
    "nvmlDeviceGetHandleByUUID": _open_by_uuid,
}


@contextmanager
def install(library: StandInNvml | ctypes.CDLL | None) -> Iterator[None]:
    """Make the binding use this library, or load the real one if `library` is None."""
    before = pynvml.nvmlLib, pynvml._nvmlLib_refcount, dict(pynvml._nvmlGetFunctionPointer_cache)
    pynvml.nvmlLib = library
    pynvml._nvmlLib_refcount = 0
    pynvml._nvmlGetFunctionPointer_cache.clear()
    try:
        yield
    finally:
        for gpu in library.gpus if isinstance(library, StandInNvml) else []:
            gpu.resume()
        pynvml.nvmlLib, pynvml._nvmlLib_refcount, cache = before
        pynvml._nvmlGetFunctionPointer_cache.clear()
        pynvml._nvmlGetFunctionPointer_cache.update(cache)
