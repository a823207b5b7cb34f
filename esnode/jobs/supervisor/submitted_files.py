"""Mounts the submitted version of a job's files, at every start, between fork and exec.

There a hung file system cannot block the supervisor or the agent. This process may be root, so it
opens none of the user's paths. A child becomes the job's user, runs `project.start`, and sends a
descriptor and a content for each file to cover. NFS and FUSE also admit only such a process.

A file can be covered only through a descriptor from the new mount namespace, and a job whose files
are unchanged must not get one. So the first child ends when it finds a file to cover, and a second
child starts over inside the namespace.
"""

import contextlib
import errno
import json
import os
import socket
import stat
import struct
from typing import NamedTuple, NoReturn

from esnode.jobs.model.stored_scripts import FILE_BYTES_MAX
from esnode.jobs.project.bytecode import may_cover
from esnode.jobs.project.rules import FILES_MAX
from esnode.jobs.project.start import Cover, JobHeld, SubmittedFiles, restore_files
from esnode.jobs.supervisor.edit_watch import CHANGED_MAX, EditWatch
from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.private_mounts import PrivateMounts, why_cannot_mount
from esnode.jobs.supervisor.user import take_user

_SCRATCH_FOLDER = "work"
"""In the job's directory. It only serves as a mount point for a moment."""
_USER_NAMESPACE_NOTE = (
    b"esnode: to mount those files, an agent without root has put the job into a user namespace. "
    b"Other users' files belong to `nobody` there, so ssh may refuse its configuration\n"
)

# The child's messages. Each is a header and a text; the supervisor answers a cover with an errno.
_HEADER = struct.Struct("=cIH?q?")
"""Kind, size of the text; for a cover also: mode, whether it has a time, the time, is read-only."""
_ANSWER = struct.Struct("=i")
_COVER, _COVER_FOLDER, _NEEDS_MOUNTS, _DONE, _FAILED = b"c", b"e", b"m", b"d", b"f"
_COVERS_MAX = 4 * FILES_MAX


class _Records(NamedTuple):
    """The files to which the child writes its `StartReport`; None for one that cannot be made."""

    changed: int | None
    checksums: int | None


def import_late_modules() -> None:
    """Import what the user's process needs later. That user may be unable to read this Python."""
    import fcntl  # noqa: F401  # for `Store.locked`
    import hashlib  # noqa: F401  # for `digest_of`


def restore(launch: Launch, record: int | None, watch: EditWatch) -> bytes:
    """Show this process and its descendants the submitted version of each edited file.

    A file keeps its path, so `__file__`, `$0`, imports and spawned workers behave as in the user's
    shell. Call this just before changing the user. Returns the lines for the job's log.

    Raises:
        OSError: the job must not start.
    """
    import_late_modules()
    records = _Records(record, watch.new_record())
    mounts = None
    kind, text = _ask_user(launch, records, None, None)
    if kind == _NEEDS_MOUNTS and (problem := why_cannot_mount(_SCRATCH_FOLDER)):
        kind, text = _ask_user(launch, records, None, problem)
    elif kind == _NEEDS_MOUNTS:
        mounts = PrivateMounts(_SCRATCH_FOLDER)
        kind, text = _ask_user(launch, records, mounts, "")
        mounts.close()
        if kind == _DONE and os.geteuid() != 0:
            text += _USER_NAMESPACE_NOTE
    if kind != _DONE:
        raise OSError(0, text.decode(errors="replace"))
    watch.hand_over(records.checksums, has_mounts=mounts is not None)
    return text


def _ask_user(
    launch: Launch, records: _Records, mounts: PrivateMounts | None, problem: str | None
) -> tuple[bytes, bytes]:
    """Serve a child's covers, and return the kind and the text of its last message."""
    own_end, childs_end = socket.socketpair()
    if (pid := os.fork()) == 0:
        own_end.close()
        _run_child(launch, records, _RemoteMounter(childs_end, problem))
    childs_end.close()
    try:
        with own_end:
            return _serve(own_end, mounts, (launch["uid"], launch["gid"]))
    finally:
        os.waitpid(pid, 0)


def _serve(
    channel: socket.socket, mounts: PrivateMounts | None, owner: tuple[int, int]
) -> tuple[bytes, bytes]:
    for _ in range(_COVERS_MAX):
        header, targets, _, _ = socket.recv_fds(channel, _HEADER.size, 1)
        if len(header) < _HEADER.size:
            break
        kind, size, mode, has_time, nanoseconds, is_read_only = _HEADER.unpack(header)
        if size > FILE_BYTES_MAX or len(text := _receive(channel, size)) < size:
            break
        if kind not in (_COVER, _COVER_FOLDER):
            return kind, text
        if mounts is None or not targets:
            break
        code = 0
        try:
            if kind == _COVER_FOLDER:
                mounts.cover_folder(targets[0], owner=owner)
            else:
                mounts.cover(
                    targets[0],
                    text,
                    owner=owner,
                    mode=mode,
                    modified_nanoseconds=nanoseconds if has_time else None,
                    is_read_only=is_read_only,
                )
        except OSError as error:
            code = error.errno or -1
        os.close(targets[0])
        channel.sendall(_ANSWER.pack(code))
    return _FAILED, b"the process that compares the job's files has ended without a result"


def _receive(channel: socket.socket, size: int) -> bytes:
    """Return fewer bytes only if the other end has closed."""
    data = b""
    while len(data) < size and (part := channel.recv(size - len(data))):
        data += part
    return data


class _RemoteMounter:
    """The child's end. `problem` is None until the supervisor has tried to mount."""

    def __init__(self, channel: socket.socket, problem: str | None) -> None:
        self.is_root = os.geteuid() == 0
        self._channel = channel
        self._problem = problem

    def why_unable(self) -> str:
        """End this process, if it is the first child."""
        if self._problem is None:
            self.finish(_NEEDS_MOUNTS, "")
        return self._problem

    def cover(self, cover: Cover) -> None:
        """Raises `OSError`."""
        target = os.open(cover.path, os.O_PATH)
        try:
            mode = stat.S_IMODE(os.fstat(target).st_mode)
            time = cover.modified_nanoseconds
            header = _HEADER.pack(
                _COVER, len(cover.content), mode, time is not None, time or 0, cover.is_read_only
            )
            socket.send_fds(self._channel, [header], [target])
        finally:
            os.close(target)
        self._channel.sendall(cover.content)
        self._await_answer()

    def cover_folder(self, path: str) -> None:
        """Raises `OSError`."""
        target = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            # The path may have been replaced since it was chosen.
            if not may_cover(path, os.fstat(target)):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
            header = _HEADER.pack(_COVER_FOLDER, 0, 0, False, 0, False)
            socket.send_fds(self._channel, [header], [target])
        finally:
            os.close(target)
        self._await_answer()

    def _await_answer(self) -> None:
        (code,) = _ANSWER.unpack(_receive(self._channel, _ANSWER.size))
        if code:
            raise OSError(code, os.strerror(code))

    def finish(self, kind: bytes, text: str) -> NoReturn:
        """Send the last message, and exit."""
        data = text.encode(errors="replace")
        self._channel.sendall(_HEADER.pack(kind, len(data), 0, False, 0, False) + data)
        os._exit(0)


def _run_child(launch: Launch, records: _Records, mounter: _RemoteMounter) -> NoReturn:
    try:
        take_user(launch)
        submitted = SubmittedFiles(
            launch["job"], launch["files"], launch["scripts"], launch["project"]
        )
        report = restore_files(submitted, mounter, _cache_prefix(launch))
        _write_record(records.changed, report.changed[:CHANGED_MAX])
        _write_record(records.checksums, report.checksums)
        mounter.finish(_DONE, "".join(f"esnode: {note}\n" for note in report.notes))
    except JobHeld as held:
        mounter.finish(_FAILED, str(held))
    except OSError as error:
        mounter.finish(_FAILED, f"user {launch['uid']}: {error.strerror}")
    finally:
        os._exit(1)  # the child must never return to its parent's code


def _cache_prefix(launch: Launch) -> str:
    prefix = launch["environment"].get("PYTHONPYCACHEPREFIX", "")
    return prefix and os.path.join(launch["workdir"], prefix)


def _write_record(record: int | None, content: object) -> None:
    if record is not None:
        with contextlib.suppress(OSError):
            os.write(record, json.dumps(content).encode())
