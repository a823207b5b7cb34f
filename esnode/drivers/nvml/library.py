"""Switches to the new NVML library after a driver upgrade, without an agent restart.

Loading by the same name returns the old library, which fails with a version mismatch. A new
spelling of the path makes the loader compare device and inode and load the new file. Source: glibc,
elf/dl-load.c, _dl_map_object.

The old library stays loaded because a call may be hung in it. Handles are not portable between the
two, so the switch happens only when no other session is open.
"""

import ctypes
import os
import re
import threading

import pynvml

from cluster.base import system

_gate = threading.Lock()
_sessions: list[object] = []


class _Symbol(ctypes.Structure):
    """Dl_info; see dladdr(3)."""

    _fields_ = (
        ("file", ctypes.c_char_p),
        ("base", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("address", ctypes.c_void_p),
    )


def begin_session() -> object:
    """Register a session that is about to open, and return its ticket."""
    ticket = object()
    with _gate:
        _sessions.append(ticket)
    return ticket


def end_session(ticket: object) -> None:
    """Unregister a closed, failed or invalid session that has no running calls."""
    with _gate:
        if ticket in _sessions:
            _sessions.remove(ticket)


def take_replacement() -> bool:
    """Switch to the replacement library file, if any; return whether it was loaded."""
    if not system.IS_LINUX:
        return False
    with _gate:
        library = pynvml.nvmlLib
        if len(_sessions) > 1 or not isinstance(library, ctypes.CDLL):
            return False
        path = _path_of(library)
        if path is None:
            return False
        folder, name = os.path.split(path)
        try:
            # new spelling bypasses the loader's name cache
            replacement = ctypes.CDLL(f"{folder}/./{name}")
        except OSError:
            return False  # missing or half written; the next discovery retries
        if replacement._handle == library._handle:
            return False
        pynvml.nvmlLib = replacement
        pynvml._nvmlGetFunctionPointer_cache.clear()
        return True


def installed_version() -> str | None:
    """Return the version in the name of the library file that a new process would load."""
    library = pynvml.nvmlLib
    path = _path_of(library) if system.IS_LINUX and isinstance(library, ctypes.CDLL) else None
    match = re.search(r"\.so\.(\d+(?:\.\d+)+)$", os.path.realpath(path)) if path else None
    return match[1] if match else None


def _path_of(library: ctypes.CDLL) -> str | None:
    """Return the path from which the library was loaded."""
    symbol = _Symbol()
    address = ctypes.cast(library.nvmlInit_v2, ctypes.c_void_p)
    if not ctypes.CDLL(None).dladdr(address, ctypes.byref(symbol)) or not symbol.file:
        return None
    return str(symbol.file.decode(errors="surrogateescape"))
