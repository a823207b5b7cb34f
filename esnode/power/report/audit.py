"""Background writers for the power audit log and the gate file.

Neither blocks the ledger: audit lines that cannot be written are dropped and counted. The log is
JSON lines, mode 0600, rotated to `.1` at 4 MiB.

The *gate* says whether the node's power state allows work to start. Its file lets other programs
read that without asking the agent.
"""

import contextlib
import json
from collections import deque
from collections.abc import Callable
from pathlib import Path

import trio

from cluster.base.files import atomic_write
from esnode.base.json_lines import append_lines
from esnode.base.times import utc_text
from esnode.power.gate import FILE as GATE_FILE
from esnode.power.gate import PowerGate, gate_document

NAME = "audit.jsonl"
BYTES_MAX = 4 << 20
WAITING_MAX = 1000
GATE_RETRY_SECONDS = 1.0


class PowerAudit:
    """Buffered audit log of this node's power decisions."""

    def __init__(self, folder: Path, unix_clock: Callable[[], float]) -> None:
        self._folder = folder
        self.path = folder / NAME
        self._unix_clock = unix_clock
        self._waiting: deque[bytes] = deque()
        self._has_work = trio.Event()
        self.lost_total = 0

    def add(self, kind: str, **fields: object) -> None:
        """Queue a record, dropping the oldest if the queue is full."""
        line = {"at": utc_text(self._unix_clock()), "kind": kind, **fields}
        if len(self._waiting) >= WAITING_MAX:
            self._waiting.popleft()
            self.lost_total += 1
        self._waiting.append(json.dumps(line).encode() + b"\n")
        self._has_work.set()

    async def run(self) -> None:
        """Write queued records until cancelled."""
        limiter = trio.CapacityLimiter(1)
        while True:
            await self._has_work.wait()
            self._has_work = trio.Event()
            lines = list(self._waiting)
            self._waiting.clear()
            if not await trio.to_thread.run_sync(
                self._write, lines, abandon_on_cancel=True, limiter=limiter
            ):
                self.lost_total += len(lines)

    def _write(self, lines: list[bytes]) -> bool:
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            append_lines(self.path, b"".join(lines), fsync=False, bytes_max=BYTES_MAX)
        except OSError:
            return False
        return True


async def sync_gate_file(
    gate: PowerGate,
    folder: Path,
    read_boot_id: Callable[[], str],
    report: Callable[[str], None] = lambda error: None,
) -> None:
    """Mirror the gate's state to its file, retrying failed writes, until cancelled.

    `report` receives the error of each write, which is empty after a success.
    """
    limiter = trio.CapacityLimiter(1)
    while True:
        text = gate_document(gate, boot_id=read_boot_id())
        error = await trio.to_thread.run_sync(
            _write_gate, folder, text, abandon_on_cancel=True, limiter=limiter
        )
        report(error)
        if error:
            await trio.sleep(GATE_RETRY_SECONDS)
        elif text == gate_document(gate, boot_id=read_boot_id()):  # unchanged during the write
            await gate.wait_change()


def _write_gate(folder: Path, text: str) -> str:
    """Replace the gate file, or return the error and empty the file, which means closed."""
    path = folder / GATE_FILE
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        atomic_write(path, text.encode(), fsync=False)
    except OSError as error:
        with contextlib.suppress(OSError):
            path.write_text("")
        return f"{folder}: {error.strerror}"
    return ""
