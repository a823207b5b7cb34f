"""Receives the step counts that the training hook sends from a job's processes.

Each training process listens on an abstract Unix socket that is named after its pid. No call here
blocks, and no report is trusted.

The agent chooses the pids, and the kernel confirms which process answers. A report names no job,
so a job can report only for itself.
"""

import socket
import struct
from collections.abc import Collection
from typing import Annotated

import msgspec

from cluster.base import system
from esnode.jobs.hook.esnode_hook import formats

REPORT_BYTES_MAX = 1024
CONNECTIONS_MAX = 256
_REPORTS_PER_READ_MAX = 300
_CREDENTIALS = struct.Struct("=iII")
"""Source: unix(7), SO_PEERCRED: pid, uid, gid."""
_Amount = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class StepReport(msgspec.Struct, frozen=True, kw_only=True):
    """One process's sums since its first step, and its present state.

    The *steady* sums leave out warm-up and *pauses*, such as evaluations and checkpoints. An
    interval between two steps is a pause if it is longer than `pause_from_seconds`.
    """

    schema: str = ""
    steps: _Amount = 0
    steady_steps: _Amount = 0
    steady_seconds: _Amount = 0
    pause_seconds: _Amount = 0
    longest_pause_seconds: _Amount = 0
    pause_from_seconds: _Amount = 0
    idle_seconds: _Amount = 0
    """The time since the last step."""
    step: _Count | None = None
    """As the framework counts, which includes earlier attempts."""
    last_step: _Count | None = None


def parse_report(content: bytes) -> StepReport | None:
    """Return the report in a message; None if it is malformed."""
    try:
        report = msgspec.json.decode(content, type=StepReport)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return report if report.schema == formats.STEPS_SCHEMA else None


class StepReceiver:
    """Keeps a connection to each process that reports steps."""

    def __init__(self) -> None:
        self._connections: dict[int, socket.socket] = {}
        self._latest: dict[int, StepReport] = {}

    def read(self, pids: Collection[int]) -> dict[int, StepReport]:
        """Return the latest report of each of these processes, and disconnect from all others."""
        for pid in self._connections.keys() - pids:
            self._disconnect(pid)
        for pid in pids:
            if pid in self._connections:
                self._receive(pid)
            elif len(self._connections) < CONNECTIONS_MAX and (connection := _connect(pid)):
                self._connections[pid] = connection
        return dict(self._latest)

    def _receive(self, pid: int) -> None:
        newest = b""
        try:
            for _ in range(_REPORTS_PER_READ_MAX):
                if not (newest := self._connections[pid].recv(REPORT_BYTES_MAX)):
                    self._disconnect(pid)
                    return
        except BlockingIOError:
            pass
        except OSError:
            self._disconnect(pid)
            return
        if report := parse_report(newest):
            self._latest[pid] = report

    def _disconnect(self, pid: int) -> None:
        self._connections.pop(pid).close()
        self._latest.pop(pid, None)


def _connect(pid: int) -> socket.socket | None:
    """Return None unless that very process listens."""
    if not system.IS_LINUX:
        return None
    try:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    except OSError:
        return None
    if connection.connect_ex(formats.steps_address(pid)) == 0:
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        if _CREDENTIALS.unpack(peer)[0] == pid:
            return connection
    connection.close()
    return None
