"""Replaces a file for one process and its descendants only. Source: mount_namespaces(7)."""

import ctypes
import errno
import os
import stat

# Sources: linux/sched.h and linux/mount.h.
_CLONE_NEWNS = 0x00020000
_CLONE_NEWUSER = 0x10000000
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_BIND = 4096
_MS_REC = 16384
_MS_SLAVE = 1 << 19
_MNT_DETACH = 2


def enter_private_mounts() -> None:
    """Hide this process's later mounts from all others. It still gets theirs. Raises `OSError`."""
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


def cover_file(target: int, content: bytes, owner: tuple[int, int], scratch_folder: str) -> None:
    """Mount other content over an open file, and close that. Raises `OSError`.

    The content is held in memory, because the state disk may be full, or mounted with `noexec`.
    """
    status = os.fstat(target)
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EINVAL, "not a regular file")
    _mount("esnode", scratch_folder, b"tmpfs", _MS_NOSUID | _MS_NODEV)
    copy = os.path.join(scratch_folder, "script")
    with open(copy, "xb") as file:
        file.write(content)
        os.fchmod(file.fileno(), status.st_mode & 0o777)
        if os.geteuid() == 0:
            os.fchown(file.fileno(), *owner)
    _mount(copy, f"/proc/self/fd/{target}", None, _MS_BIND)
    _call("umount2", os.fsencode(scratch_folder), _MNT_DETACH)
    os.close(target)


def _mount(source: str, target: str, kind: bytes | None, flags: int) -> None:
    options = b"mode=700" if kind else None
    _call("mount", os.fsencode(source), os.fsencode(target), kind, ctypes.c_ulong(flags), options)


def _call(function: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
