"""Linux calls that Python omits when built against an old C library, as the packaged one is.

Job supervisors import this module, so keep its imports minimal.
"""

import ctypes
import os
import signal

# Sources: asm-generic/unistd.h (x86-64 uses the same numbers), linux/memfd.h, linux/fcntl.h.
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_F_ADD_SEALS = 1033
_F_SEAL_SHRINK = 2
_F_SEAL_GROW = 4
_PID_MAX = 2**31 - 1


def pidfd_open(pid: int) -> int:
    """Like `os.pidfd_open`."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    if abs(pid) > _PID_MAX:  # the kernel would truncate it to another process's ID
        raise OverflowError(f"process ID {pid} is out of range")
    return syscall(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Like `signal.pidfd_send_signal`."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, number)
    else:
        syscall(_SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def fixed_size_memfd(name: str, size_bytes: int) -> int:
    """Create an in-memory file that cannot grow or shrink, and return its descriptor."""
    flags = _MFD_CLOEXEC | _MFD_ALLOW_SEALING
    if hasattr(os, "memfd_create"):
        descriptor = os.memfd_create(name, flags)
    else:
        descriptor = _checked(_libc().memfd_create(name.encode(), flags))
    try:
        os.ftruncate(descriptor, size_bytes)
        _checked(_libc().fcntl(descriptor, _F_ADD_SEALS, _F_SEAL_GROW | _F_SEAL_SHRINK))
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def release_free_memory() -> None:
    """Return the heap's unused pages to the kernel. Only glibc keeps them, and has this call."""
    if os.name == "posix" and (trim := getattr(_libc(), "malloc_trim", None)):
        trim(0)


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def syscall(*arguments: int) -> int:
    """Make a Linux system call by its number. Raises `OSError` if it fails."""
    return _checked(_libc().syscall(*map(ctypes.c_long, arguments)))


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
