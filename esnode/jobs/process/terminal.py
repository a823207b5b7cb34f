"""Relays exchanges to an interactive job's supervisor, and notices a client that has gone.

`esnode.jobs.supervisor.interactive` describes an exchange.
"""

import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec

from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.supervisor.interactive import (
    END_FILE,
    INPUT_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    SOCKET_FILE,
)
from esnode.jobs.supervisor.requests import SESSIONS_FOLDER
from esnode.model.job_states import Phase

SILENCE_SECONDS = 60.0
"""A job is cancelled after this long without an exchange. A restart of the agent takes less."""
SUPERVISOR_SILENCE_SECONDS = SILENCE_SECONDS + 15.0
"""After this long, the supervisor stops the job, in case the agent is down."""
DISCONNECTED = "the job's terminal disconnected"
_REPLY_SECONDS = 2.0
_END_FILE_BYTES_MAX = 1024 * 1024

_Offset = Annotated[int, msgspec.Meta(ge=0, le=2**53)]
_Cells = Annotated[int, msgspec.Meta(ge=0, le=65535)]


class TerminalRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The client's half of an exchange."""

    input_offset: _Offset = 0
    input: Annotated[bytes, msgspec.Meta(max_length=INPUT_BYTES_MAX)] = b""
    output_offset: _Offset = 0
    """The number of bytes that the client has received."""
    rows: _Cells = 24
    columns: _Cells = 80
    signal: Annotated[str, msgspec.Meta(max_length=8)] = ""
    session: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{0,16}\Z")] = ""
    """Of a `job exec`; empty for the terminal of an interactive job."""
    is_input_closed: bool = False
    """All input has been accepted, and no more follows."""


class TerminalReply(msgspec.Struct, frozen=True, kw_only=True):
    """The supervisor's half of an exchange."""

    input_offset: int
    output_offset: int
    output: bytes
    exit_code: int | None


def exchange(folder: Path, request: TerminalRequest) -> TerminalReply | None:
    """Return None if the job in this state directory has no terminal at present. Blocks."""
    if request.session:
        folder = folder / SESSIONS_FOLDER / request.session
    for read in (_ask_supervisor, _read_last_reply):
        try:
            return msgspec.json.decode(read(folder, request), type=TerminalReply)
        except OSError, msgspec.DecodeError:
            continue
    return None


def _ask_supervisor(folder: Path, request: TerminalRequest) -> bytes:
    # The folder's own path may be too long for a socket's address.
    folder_fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
            connection.settimeout(_REPLY_SECONDS)
            connection.connect(f"/proc/self/fd/{folder_fd}/{SOCKET_FILE}")
            connection.send(msgspec.json.encode(request))
            return connection.recv(MESSAGE_BYTES_MAX)
    finally:
        os.close(folder_fd)


def _read_last_reply(folder: Path, _request: TerminalRequest) -> bytes:
    with (folder / END_FILE).open("rb") as file:
        return file.read(_END_FILE_BYTES_MAX)


class TerminalContacts:
    """When each interactive job's client last made an exchange. Times are monotonic."""

    def __init__(self) -> None:
        self._contact_at: dict[JobId, float] = {}

    def note(self, job: JobId, now_seconds: float) -> None:
        """Record an exchange."""
        self._contact_at[job] = now_seconds

    def abandoned(self, jobs: Iterable[Job], now_seconds: float) -> list[JobId]:
        """Return the jobs to cancel. The time of a job that is new to this agent starts now."""
        self._contact_at = {
            job.id: self._contact_at.get(job.id, now_seconds)
            for job in jobs
            if job.spec and job.spec.is_interactive and job.phase in (Phase.QUEUED, Phase.RUNNING)
        }
        return [job for job, at in self._contact_at.items() if now_seconds - at > SILENCE_SECONDS]
