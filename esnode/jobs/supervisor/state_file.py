"""The supervisor's *state file*, in which it reports to the agent.

An agent adopts the supervisors of other releases, so a key keeps its name and its meaning.
"""

import errno
import json
import os
from typing import NotRequired, TypedDict

from esnode.jobs.supervisor.attempt import Phase

STATE_SCHEMA = "esnode.job_state/1"
STATE_FILE = "state.json"
_FLAGS = os.O_WRONLY | os.O_CREAT
_EXIT_FILE = ".state.exit"
"""Allocated before the job starts, so that its exit can be written on a full disk."""
_EXIT_FILE_BYTES = 4096


class ProcessRecord(TypedDict):
    """A process. With its start time, a reused pid does not match."""

    pid: int
    start_ticks: int


class SupervisorRecord(ProcessRecord):
    """The supervisor's own process."""

    boot_id: str


class ExitRecord(TypedDict):
    """How the command's last start has ended."""

    code: int | None
    signal: int | None
    reason: str
    start_error: NotRequired[str]


class StateDocument(TypedDict):
    """The content of the state file. `launch.SupervisorState` describes the values."""

    schema: str
    job: str
    epoch: int
    attempt: int
    phase: Phase
    supervisor: SupervisorRecord
    main: ProcessRecord | None
    started_at: float | None
    started_monotonic_seconds: float
    ended_at: float | None
    restarts: int
    exit: ExitRecord | None
    output_bytes_total: int
    output_lost_bytes_total: int
    is_proved_empty: bool
    trouble: str
    has_oom_kill: bool
    abandoned: str
    written_at: NotRequired[float]
    written_monotonic_seconds: NotRequired[float]
    is_time_up: NotRequired[bool]
    is_settling: NotRequired[bool]
    edit_note: NotRequired[str]


def allocate_exit_file() -> None:
    """Reserve the space for the last state, in the working directory."""
    try:
        file = os.open(_EXIT_FILE, _FLAGS, 0o600)
        try:
            os.write(file, bytes(_EXIT_FILE_BYTES))
        finally:
            os.close(file)
    except OSError:
        return  # the exit is then written once the disk has space


def write_state(state: StateDocument) -> None:
    """Replace the state file in the working directory. Raises `OSError`."""
    data = json.dumps(state).encode()
    has_ended = state["phase"] == "ended"
    temporary = _EXIT_FILE if has_ended else ".state.new"
    file = os.open(temporary, _FLAGS, 0o600)
    try:
        if os.write(file, data) < len(data):
            raise OSError(errno.ENOSPC, "the disk is full")
        os.ftruncate(file, len(data))
        os.fsync(file)
    finally:
        os.close(file)
    os.replace(temporary, STATE_FILE)
    if has_ended:
        _sync_folder()


def _sync_folder() -> None:
    folder = os.open(".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
