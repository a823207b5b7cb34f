"""Replaces files for one process and its descendants only. Source: mount_namespaces(7)."""

import ctypes
import errno
import os

# Sources: linux/sched.h and linux/mount.h.
_CLONE_NEWNS = 0x00020000
_CLONE_NEWUSER = 0x10000000
_MS_RDONLY = 1
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_REMOUNT = 32
_MS_BIND = 4096
_MS_REC = 16384
_MS_SLAVE = 1 << 19
_MNT_DETACH = 2


class PrivateMounts:
    """Hides this process's later mounts from all others; it still gets theirs.

    The mounted contents are held in memory, because the state disk may be full, or mounted with
    `noexec`. `scratch_folder` serves as their mount point until `close`. All calls raise `OSError`.
    """

    def __init__(self, scratch_folder: str) -> None:
        _enter_namespace()
        self._scratch_folder = scratch_folder
        self._writable = os.path.join(scratch_folder, "writable")
        self._read_only = os.path.join(scratch_folder, "read-only")
        self._count = 0
        _mount("esnode", scratch_folder, b"tmpfs", _MS_NOSUID | _MS_NODEV)
        os.mkdir(self._writable, 0o700)
        os.mkdir(self._read_only, 0o700)
        # A second view of the same folder. A mount of a file inherits the flags of its view.
        _mount(self._writable, self._read_only, None, _MS_BIND)
        flags = _MS_REMOUNT | _MS_BIND | _MS_RDONLY | _MS_NOSUID | _MS_NODEV
        _mount("none", self._read_only, None, flags)

    def cover(
        self,
        target: int,
        content: bytes,
        *,
        owner: tuple[int, int],
        mode: int,
        modified_nanoseconds: int | None,
        is_read_only: bool,
    ) -> None:
        """Mount other content over a file that was opened in this namespace."""
        self._count += 1
        name = str(self._count)
        with open(os.path.join(self._writable, name), "xb") as file:
            file.write(content)
            file.flush()
            os.fchmod(file.fileno(), mode & 0o777)
            if os.geteuid() == 0:
                os.fchown(file.fileno(), *owner)
            if modified_nanoseconds is not None:
                os.utime(file.fileno(), ns=(modified_nanoseconds, modified_nanoseconds))
        view = self._read_only if is_read_only else self._writable
        _mount(os.path.join(view, name), f"/proc/self/fd/{target}", None, _MS_BIND)

    def cover_folder(self, target: int, *, owner: tuple[int, int]) -> None:
        """Mount an empty folder over a folder that was opened in this namespace."""
        self._count += 1
        path = os.path.join(self._writable, str(self._count))
        os.mkdir(path, 0o700)
        if os.geteuid() == 0:
            os.chown(path, *owner)
        _mount(path, f"/proc/self/fd/{target}", None, _MS_BIND)

    def close(self) -> None:
        """Uncover the scratch folder."""
        _call("umount2", os.fsencode(self._scratch_folder), _MNT_DETACH)


def why_cannot_mount(scratch_folder: str) -> str:
    """Try `PrivateMounts` in a child, and return its error; empty if there is none.

    A process cannot leave a user namespace, and AppArmor refuses only the steps after entering it.
    """
    if (pid := os.fork()) == 0:
        code = errno.EPERM
        try:
            PrivateMounts(scratch_folder)
            code = 0
        except OSError as error:
            code = error.errno or code
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if code == errno.ENOSPC:  # how the kernel reports a limit of zero namespaces
        return "the kernel allows no more namespaces"
    return os.strerror(code if code > 0 else errno.EPERM) if code else ""


def join_namespace(descriptor: int) -> None:
    """Enter a namespace that `PrivateMounts` has made in another process. Raises `OSError`."""
    _call("setns", descriptor, 0)


def _enter_namespace() -> None:
    uid, gid = os.geteuid(), os.getegid()
    if uid == 0:
        _call("unshare", _CLONE_NEWNS)
    else:
        # A user may mount only inside a user namespace, and loses that right at the next exec.
        _call("unshare", _CLONE_NEWUSER | _CLONE_NEWNS)
        settings = {"setgroups": "deny", "uid_map": f"{uid} {uid} 1", "gid_map": f"{gid} {gid} 1"}
        for name, text in settings.items():
            with open(f"/proc/self/{name}", "wb") as file:
                file.write(text.encode())
    _mount("none", "/", None, _MS_REC | _MS_SLAVE)


def _mount(source: str, target: str, kind: bytes | None, flags: int) -> None:
    options = b"mode=700" if kind else None
    _call("mount", os.fsencode(source), os.fsencode(target), kind, ctypes.c_ulong(flags), options)


def _call(function: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
