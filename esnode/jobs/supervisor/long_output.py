"""Keeps the output that outgrows the agent's store in a file of the job's user.

The store holds the newest output. Before it drops its oldest file, that file is appended to the
*kept file*. The *record* tells the agent how the two fit together, and what was cut between them.
"""

import contextlib
import errno
import json
import os
import select
import signal
import stat
from typing import Any

from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.output_record import (
    FALLBACK_FOLDER,
    RECORD_FILE,
    cut_mark,
    read_record,
)
from esnode.jobs.supervisor.user import take_user

_COPY_SECONDS = 20.0
"""A hung file system blocks the supervisor for this long, once."""
_FREE_RATIO = 0.1
_FREE_BYTES_MAX = 10 * 1024**3
"""A copy leaves `_FREE_RATIO` of the disk free, or this much of a large disk."""
_BLOCK_BYTES = 1024 * 1024
_ROTATED = "logs.size and logs.files limit this job's log"


class LongOutput:
    """The supervisor's side. The job's directory must be the working directory."""

    def __init__(self, launch: Launch) -> None:
        self._launch = launch
        self._name: str = launch["logs"].get("kept_name", "")
        """Empty if the job's old output is deleted."""
        self._is_hung = False

    def save(self, oldest: str, following: str) -> None:
        """Call before the store drops its file `oldest`, after which `following` is the oldest."""
        record = read_record()
        result = self._copy(record, [oldest]) if self._name else {"error": _ROTATED}
        size_bytes = os.stat(oldest).st_size
        record["has_cuts"] |= result.get("kept_bytes") != record["kept_bytes"] + size_bytes
        if "error" in result:
            record["cut_bytes"] += size_bytes
            record["cut_reason"] = result["error"]
        else:
            record |= result | {"cut_bytes": 0}
        record["first_inode"] = os.stat(following).st_ino if os.path.exists(following) else 0
        # On a full disk, the rotation must still go on, because it frees space.
        with contextlib.suppress(OSError):
            with open(f".{RECORD_FILE}.new", "w", encoding="ascii", opener=_private) as file:
                json.dump(record, file)
            os.replace(f".{RECORD_FILE}.new", RECORD_FILE)

    def complete(self, store: list[str]) -> None:
        """Add the whole store to a kept file, which outlives it. A later `save` overwrites that."""
        record = read_record()
        if self._name and record["path"]:
            self._copy(record, store)

    def _copy(self, record: dict[str, Any], names: list[str]) -> dict[str, Any]:
        """Copy in a child process; return the new `path` and `kept_bytes`, or an `error`."""
        hung = {"error": "the file system of the job's directory did not answer"}
        if self._is_hung:
            return hung
        with contextlib.ExitStack() as stack:
            try:
                reader, writer = os.pipe2(os.O_CLOEXEC)
                stack.callback(os.close, reader)
                with open(writer, "w", encoding="ascii") as reply:
                    if (pid := os.fork()) == 0:
                        try:
                            json.dump(self._copy_as_user(record, names), reply)
                            reply.flush()
                        finally:
                            os._exit(0)
                if not select.select([reader], [], [], _COPY_SECONDS)[0]:
                    self._is_hung = True
                    os.kill(pid, signal.SIGKILL)  # the supervisor's loop reaps it
                    return hung
                os.waitpid(pid, 0)
                return dict(json.loads(os.read(reader, 65536)))
            except OSError, ValueError:
                return {"error": "the process that copies them failed"}

    def _copy_as_user(self, record: dict[str, Any], names: list[str]) -> dict[str, Any]:
        launch = self._launch
        signal.set_wakeup_fd(-1)
        try:
            sources = [os.open(name, os.O_RDONLY | os.O_NOFOLLOW) for name in names]
            os.makedirs(FALLBACK_FOLDER, mode=0o700, exist_ok=True)
            if os.geteuid() == 0:
                os.chown(FALLBACK_FOLDER, launch["uid"], launch["gid"], follow_symlinks=False)
            take_user(launch)
            os.umask(0o077)
            path = record["path"] or self._new_path()
            return {"path": path, "kept_bytes": _append(path, record, sources)}
        except OSError as error:
            return {"error": f"they could not be kept in a file ({error.strerror})"}

    def _new_path(self) -> str:
        folder, workdir = self._launch["folder"], self._launch["workdir"]
        # A migration takes the private directory away, while this node's log stays.
        is_private = os.path.dirname(workdir) == folder
        if is_private or not os.access(workdir, os.W_OK):
            workdir = os.path.join(folder, FALLBACK_FOLDER)
        return os.path.join(workdir, self._name)


def _append(path: str, record: dict[str, Any], sources: list[int]) -> int:
    """Write the sources after the kept bytes, and return the new number of those."""
    disk = os.statvfs(os.path.dirname(path))
    spared_bytes = min(_FREE_RATIO * disk.f_blocks * disk.f_frsize, _FREE_BYTES_MAX)
    needed_bytes = sum(os.fstat(source).st_size for source in sources)
    if disk.f_blocks and disk.f_bavail * disk.f_frsize - needed_bytes < spared_bytes:
        raise OSError(errno.ENOSPC, "the disk is low on space")

    flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
    with open(os.open(path, flags, 0o600), "wb") as file:
        status = os.fstat(file.fileno())
        # In a directory that others can write to, the name may have been taken beforehand.
        if not stat.S_ISREG(status.st_mode) or status.st_uid != os.geteuid():
            raise OSError(errno.EEXIST, "its name is taken")
        file.seek(min(status.st_size, record["kept_bytes"]))
        if (removed_bytes := record["kept_bytes"] - status.st_size) > 0:
            file.write(cut_mark(removed_bytes, "this file was deleted or shortened").encode())
        if record["cut_bytes"]:
            file.write(b"\n" + cut_mark(record["cut_bytes"], record["cut_reason"]).encode())
        for source in sources:
            while block := os.read(source, _BLOCK_BYTES):
                file.write(block)
        file.truncate()
        os.fsync(file.fileno())
        return os.fstat(file.fileno()).st_size


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, 0o600)
