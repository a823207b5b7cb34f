"""Which file of the vendor's library this process runs, and the way to the one that replaced it.

A driver upgrade replaces the library's file and the kernel module. This process keeps the old file
in memory, and asking for the library by its name again gives the same one: every session would fail
with a version mismatch until the agent is restarted. Only for a path that it has not heard yet does
the loader look at the file itself (it knows loaded ones by device and inode, too): then the new one
comes beside the old. Source: glibc, elf/dl-load.c, _dl_map_object.

The old one stays in memory, as a call may still hang in it. Handles of one file mean nothing to the
other, so files are changed only while this process has no session but the one that is being opened.
Its own file because it knows the loader and the inside of the binding, and no device.
"""

import ctypes
import os
import threading

import pynvml

_gate = threading.Lock()
_sessions: list[object] = []


class _Symbol(ctypes.Structure):
    """What dladdr(3) says of an address."""

    _fields_ = (
        ("file", ctypes.c_char_p),
        ("base", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("address", ctypes.c_void_p),
    )


def begin_session() -> object:
    """Count a session that is about to be opened, by whichever driver of this process."""
    ticket = object()
    with _gate:
        _sessions.append(ticket)
    return ticket


def end_session(ticket: object) -> None:
    """It was closed, or could not be opened, or is void; none of its calls is under way."""
    with _gate:
        if ticket in _sessions:
            _sessions.remove(ticket)


def take_replacement() -> bool:
    """Go on with the file that has taken the place of the loaded one; whether there is one."""
    with _gate:
        library = pynvml.nvmlLib
        if len(_sessions) > 1 or not isinstance(library, ctypes.CDLL):
            return False
        path = _path_of(library)
        if path is None:
            return False
        folder, name = os.path.split(path)
        try:
            found = ctypes.CDLL(f"{folder}/./{name}")  # the same file, in words not heard yet
        except OSError:
            return False  # removed, or half written: the next discovery looks again
        if found._handle == library._handle:
            return False
        pynvml.nvmlLib = found
        pynvml._nvmlGetFunctionPointer_cache.clear()
        return True


def _path_of(library: ctypes.CDLL) -> str | None:
    """Where the loader found it, as the name of the file may mean another one now."""
    symbol = _Symbol()
    address = ctypes.cast(library.nvmlInit_v2, ctypes.c_void_p)
    if not ctypes.CDLL(None).dladdr(address, ctypes.byref(symbol)) or not symbol.file:
        return None
    return str(symbol.file.decode(errors="surrogateescape"))
