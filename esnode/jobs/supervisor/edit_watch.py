"""Finds the kept files that changed while a job's command ran.

A start gives a job the submitted files, but nothing keeps a later edit from the job: even a mount
ends when another process renames a file over its target. So once no process of the command remains,
a child of the supervisor reads the files again, as the job's user and in the job's mount namespace.

The starting process sends the supervisor descriptors of the files' checksums and of its namespaces.
They wait in the socket until the end, and keep the mounts alive.
"""

import array  # noqa: F401  # `socket` imports it late, when an upgrade may have removed it
import contextlib
import ctypes
import json
import os
import select
import signal
import socket
from collections.abc import Sequence
from typing import NoReturn

from esnode.base.clock import monotonic_seconds
from esnode.jobs.model.stored_scripts import CHANGED_WHILE_RUNNING
from esnode.jobs.project.start import changed_since, some_paths
from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.private_mounts import join_namespace
from esnode.jobs.supervisor.user import take_user

CHANGED_FILE = "changed-files.json"
"""In the job's directory: the paths that differed at the last start, or changed after it."""
CHANGED_MAX = 32
COMPARE_SECONDS = 5.0
"""A hung file server must not keep the job's GPUs."""
_NOTE_CHARACTERS_MAX = 400
"""The note must fit into the space that is reserved for the last state."""
_DESCRIPTORS_MAX = 3
_MFD_CLOEXEC = 1
"""Source: linux/memfd.h."""
_UNKNOWN = "its files could not be compared, so an edit during its run would have gone unnoticed"


class EditWatch:
    """Serves one attempt. `new_record` and `hand_over` run in the starting process."""

    def __init__(self, launch: Launch) -> None:
        self._launch = launch
        self._has_kept_files = bool(launch.get("scripts") or launch.get("project"))
        self._channel: tuple[socket.socket, socket.socket] | None = None
        self._edited: dict[str, None] = {}
        """During any start of the command in this attempt."""
        self._is_unknown = False

    def begin(self) -> None:
        """Call this before each fork for the command. Raises `OSError`."""
        if self._has_kept_files:
            self._channel = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def new_record(self) -> int | None:
        """Return a file in memory for the checksums; None if they are not needed, or on failure."""
        # Portable builds of Python lack `os.memfd_create`, and so does a C library before 2018.
        create = getattr(ctypes.CDLL(None), "memfd_create", None)
        if self._channel is None or create is None:
            return None
        record: int = create(b"esnode-checksums", _MFD_CLOEXEC)
        return record if record >= 0 else None

    def hand_over(self, record: int | None, *, has_mounts: bool) -> None:
        """Send the supervisor what it needs to see the files as this process does."""
        if self._channel is None:
            return
        kinds = ["mnt"] if os.geteuid() == 0 else ["user", "mnt"]
        descriptors = []
        with contextlib.suppress(OSError):  # the result is then unknown
            if record is not None:
                paths = [f"/proc/self/ns/{kind}" for kind in kinds if has_mounts]
                descriptors = [record, *(os.open(path, os.O_RDONLY) for path in paths)]
        with contextlib.suppress(OSError):
            socket.send_fds(self._channel[1], [b"-"], descriptors)

    def finish(self, *, has_run: bool) -> bytes:
        """Compare the files after the command's last process; return the line for the job's log."""
        if self._channel is None:
            return b""
        (receiver, sender), self._channel = self._channel, None
        with receiver, sender:
            try:
                descriptors = socket.recv_fds(receiver, 1, _DESCRIPTORS_MAX)[1]
            except OSError:  # the process has ended before it could run the command
                return b""
        edited = _compare(self._launch, descriptors) if has_run and descriptors else None
        for descriptor in descriptors:
            os.close(descriptor)
        if not has_run:
            return b""
        self._edited |= dict.fromkeys(edited or ())
        self._is_unknown |= edited is None
        self._update_changed_file()
        if edited is None:
            return f"esnode: warning: the job has ended, and {_UNKNOWN}\n".encode()
        if not edited:
            return b""
        effect = "Unless the job wrote that change itself, it may have read either version"
        line = f"esnode: warning: {some_paths(edited)} {CHANGED_WHILE_RUNNING}. {effect}.\n"
        return line.encode(errors="replace")

    @property
    def note(self) -> str:
        """The text for the job's reason; empty if no file has changed."""
        if not self._edited:
            return _UNKNOWN if self._is_unknown else ""
        inside = os.path.join(self._launch["workdir"], "")
        names = some_paths([path.removeprefix(inside) for path in self._edited])
        return f"{names[:_NOTE_CHARACTERS_MAX]} {CHANGED_WHILE_RUNNING}"

    def _update_changed_file(self) -> None:
        if not self._edited and not self._is_unknown:
            return
        at_start = []
        flags = os.O_NOFOLLOW | os.O_NONBLOCK
        with (
            contextlib.suppress(OSError, ValueError),
            open(os.open(CHANGED_FILE, os.O_RDONLY | flags), "rb") as file,
        ):
            at_start = json.load(file)
        with contextlib.suppress(OSError, TypeError):
            paths = list(dict.fromkeys([*self._edited, *at_start]))[:CHANGED_MAX]
            os.unlink(CHANGED_FILE)
            if paths:  # an empty list would state that nothing has changed
                flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
                with open(os.open(CHANGED_FILE, flags, 0o600), "w", encoding="ascii") as new_file:
                    json.dump(paths, new_file)


def _compare(launch: Launch, descriptors: Sequence[int]) -> list[str] | None:
    """Return the paths of the changed files; None if the child fails or takes too long."""
    try:
        reader, writer = os.pipe()
    except OSError:
        return None
    with open(reader, "rb", buffering=0) as answers:
        try:
            if (pid := os.fork()) == 0:
                _run_child(launch, descriptors, writer)
        except OSError:
            return None
        finally:
            os.close(writer)
        deadline = monotonic_seconds() + COMPARE_SECONDS
        answer = b""
        while select.select([answers], [], [], max(0.0, deadline - monotonic_seconds()))[0]:
            if not (part := answers.read(65536)):
                return json.loads(answer) if os.waitpid(pid, 0)[1] == 0 else None
            answer += part
    os.kill(pid, signal.SIGKILL)  # the supervisor's loop reaps it, if it can end
    return None


def _run_child(launch: Launch, descriptors: Sequence[int], writer: int) -> NoReturn:
    try:
        signal.set_wakeup_fd(-1)
        record, *namespaces = descriptors
        checksums = json.loads(os.pread(record, os.fstat(record).st_size, 0))
        for namespace in namespaces:
            join_namespace(namespace)
        os.closerange(3, writer)  # a child that hangs must not hold the supervisor's lock
        take_user(launch)
        with open(writer, "w", encoding="ascii") as file:
            json.dump(changed_since(checksums), file)
        os._exit(0)
    finally:
        os._exit(1)  # the child must never return to the supervisor's loop
