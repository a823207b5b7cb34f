"""The calls that differ between Linux, macOS and Windows.

Every module must be importable on all three. Code that runs only on Linux may use `os`, `signal`
and `socket` directly inside its functions. Failures are `OSError`, as in `os`.
"""

import errno
import os
import select
import signal
import sys
import time
from typing import IO, TYPE_CHECKING, Any

if sys.platform == "win32":
    import msvcrt

    from cluster.base import windows_acl
else:
    import fcntl
    import grp
    import pwd
    import resource

if TYPE_CHECKING:
    import socket
    from pathlib import Path

IS_LINUX = sys.platform == "linux"
IS_WINDOWS = sys.platform == "win32"
NAME = {"linux": "Linux", "darwin": "macOS", "win32": "Windows"}.get(sys.platform, sys.platform)

NONBLOCK: int = getattr(os, "O_NONBLOCK", 0)
NOFOLLOW: int = getattr(os, "O_NOFOLLOW", 0)
DIRECTORY: int = getattr(os, "O_DIRECTORY", 0)
_BINARY: int = getattr(os, "O_BINARY", 0)

PAGE_BYTES = 4096 if IS_WINDOWS else os.sysconf("SC_PAGE_SIZE")
NO_USER_ID = -1
"""The user ID on Windows, which has none."""
_LOCK_OFFSET = 1 << 30
"""Windows locks a range against reads too, so the range lies beyond the file's content."""
_BOOT_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def needs_linux(feature: str) -> str:
    """Return the message that refuses a feature on this system."""
    return f"{feature} needs Linux, and this machine runs {NAME}"


def boottime_seconds() -> float:
    """Return monotonic time that includes suspend."""
    if _BOOT_CLOCK is None:
        return time.monotonic()  # noqa: TID251  # includes suspend on Windows
    return time.clock_gettime(_BOOT_CLOCK)


def signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the named signals that this system has."""
    return tuple(signal.Signals[name] for name in names if hasattr(signal, name))


def user_id() -> int:
    """Return the effective user ID."""
    return NO_USER_ID if IS_WINDOWS else os.geteuid()


def user_name() -> str:
    """Return the name of the effective user, or else the user ID."""
    try:
        return os.environ["USERNAME"] if IS_WINDOWS else find_user(user_id()).pw_name
    except KeyError:
        return str(user_id())


def find_user(user: int | str) -> pwd.struct_passwd:
    """Look up a user by ID or name; raise `KeyError` if there is none."""
    if IS_WINDOWS:
        raise KeyError(user)
    return pwd.getpwuid(user) if isinstance(user, int) else pwd.getpwnam(user)


def find_group(group: str | int) -> grp.struct_group:
    """Look up a group by name or ID; raise `KeyError` if there is none."""
    if IS_WINDOWS:
        raise KeyError(group)
    return grp.getgrgid(group) if isinstance(group, int) else grp.getgrnam(group)


def open_files_max() -> int | None:
    """Return the limit on open files; None if there is none."""
    if IS_WINDOWS:
        return None
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


def resource_limits(name: str) -> tuple[int, int]:
    """Return the soft and the hard limit of a resource such as `NOFILE`; -1 for no limit."""
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, needs_linux("a resource limit"))
    # Python 3.15 has another number for infinity, and jobs take their limits to other nodes.
    soft, hard = (
        -1 if limit == resource.RLIM_INFINITY else limit
        for limit in resource.getrlimit(getattr(resource, f"RLIMIT_{name}"))
    )
    return soft, hard


def open_file(path: str | Path, flags: int, mode: int = 0o777) -> int:
    """Like `os.open`, without Windows' translation of line ends."""
    return os.open(path, flags | _BINARY, mode)


def create_file(path: Path, mode: int) -> int:
    """Open a new file for writing. If `mode` excludes other users, so does its ACL on Windows."""
    if sys.platform == "win32" and not mode & 0o077:
        return windows_acl.create_private_file(str(path))
    return open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)


def restrict_folder(path: Path) -> None:
    """Make a directory of mode 0700 private on Windows too, which ignores modes."""
    if sys.platform == "win32":
        windows_acl.restrict_folder(str(path))


def privacy_problem(path: Path, status: os.stat_result, mode: int, owner: int) -> str:
    """Return how other users can reach a file, with the remedy; empty if it is private."""
    if sys.platform == "win32":
        return windows_acl.privacy_problem(str(path))
    if status.st_uid not in (owner, 0):
        return f"belongs to user {status.st_uid}, not to user {owner}; chown it"
    if status.st_mode & 0o077:
        return f"is open to other users (mode {status.st_mode & 0o7777:04o}); chmod {mode:o} it"
    return ""


def sync_folder(folder: Path) -> None:
    """Flush a directory's entries to disk. Windows has no such call; NTFS journals them."""
    if IS_WINDOWS:
        return
    descriptor = os.open(folder, os.O_RDONLY | DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def read_at(descriptor: int, count_bytes: int, offset: int) -> bytes:
    """Like `os.pread`. On Windows, the file position moves during the call."""
    if not IS_WINDOWS:
        return os.pread(descriptor, count_bytes, offset)
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    try:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, count_bytes)
    finally:
        os.lseek(descriptor, position, os.SEEK_SET)


def lock_file(descriptor: int, *, is_shared: bool = False, waits: bool = False) -> None:
    """Lock a file until it is closed; raise `BlockingIOError` if another descriptor holds it.

    On Windows, every lock is exclusive, and a wait ends after ten seconds.
    """
    if sys.platform == "win32":
        position = os.lseek(descriptor, 0, os.SEEK_CUR)
        os.lseek(descriptor, _LOCK_OFFSET, os.SEEK_SET)
        try:
            msvcrt.locking(descriptor, msvcrt.LK_LOCK if waits else msvcrt.LK_NBLCK, 1)
        except PermissionError:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
        finally:
            os.lseek(descriptor, position, os.SEEK_SET)
    else:
        kind = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, kind if waits else kind | fcntl.LOCK_NB)


def ioctl(descriptor: int | socket.socket, request: int, argument: Any, *more: Any) -> Any:
    """Like `fcntl.ioctl`."""
    if IS_WINDOWS:
        raise OSError(errno.ENOTTY, os.strerror(errno.ENOTTY))
    return fcntl.ioctl(descriptor, request, argument, *more)


def is_ready(file: int | IO[bytes], *, to_write: bool, timeout_seconds: float = 0) -> bool:
    """Whether a read or write would not block. Windows cannot tell, and always says yes."""
    if IS_WINDOWS:
        return True
    poller = select.poll()
    poller.register(file, select.POLLOUT if to_write else select.POLLIN)
    return bool(poller.poll(timeout_seconds * 1000))


def prepare_listener(sock: socket.socket, *, write_stall_seconds: int) -> None:
    """Let a restart bind the port at once, but no second process. Linux drops stalled clients."""
    import socket

    if sys.platform == "win32":  # there, SO_REUSEADDR would share a port that is in use
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
    else:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if IS_LINUX:  # accepted connections inherit it
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, write_stall_seconds * 1000)


def kill_group(group_id: int, number: int) -> None:
    """Like `os.killpg`, which Windows lacks even as a default argument."""
    os.killpg(group_id, number)


def statvfs(path: str) -> os.statvfs_result:
    """Like `os.statvfs`, which Windows lacks even as a default argument."""
    return os.statvfs(path)


def share_files(*descriptors: int) -> tuple[dict[str, Any], tuple[int, ...]]:
    """Return the `Popen` arguments that give these files to a child, and their numbers there."""
    if sys.platform == "win32":
        import subprocess

        handles = tuple(map(msvcrt.get_osfhandle, descriptors))
        for handle in handles:
            os.set_handle_inheritable(handle, True)
        startup = subprocess.STARTUPINFO(lpAttributeList={"handle_list": list(handles)})
        return {"startupinfo": startup}, handles
    return {"pass_fds": descriptors}, descriptors


def inherited_file(number: int) -> int:
    """Return the descriptor of a file that the parent process gave with `share_files`."""
    if sys.platform == "win32":
        return msvcrt.open_osfhandle(number, os.O_NOINHERIT)
    return number
