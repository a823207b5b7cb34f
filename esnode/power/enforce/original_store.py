"""Persists the devices' original limits in the power directory.

A device's *original* is the limit that it would have without this agent. It is restored when a
budget ends, so it must survive a restart of the agent. The records are *untracked* if an earlier
agent may have changed limits without recording them.

The file is overwritten in place, which also works on a full disk. It is not synced: a power loss
resets the limits that it describes.
"""

import contextlib
import os
from pathlib import Path

import msgspec
import trio

from esnode.base.beat import next_snapshot
from esnode.power.enforce.boot_records import has_budget_limits, read_gate
from esnode.power.plan.originals import OriginalLimits, OriginalRecord

_FILE = "original-limits.json"
_BLOCK_BYTES = 4096
_WAIT_SECONDS = 0.25
"""The longest that a slow disk delays a limit."""
_SAVE_SECONDS = 1.0


class _Document(msgspec.Struct, kw_only=True):
    format: int = 1
    is_untracked: bool = False
    devices: dict[str, OriginalRecord] = {}


class OriginalStore:
    """Loads the records at start, and keeps the file up to date. Reading the file blocks."""

    def __init__(self, folder: Path, boot_id: str) -> None:
        self._path = folder / _FILE
        self._lock = trio.Lock()
        self._limiter = trio.CapacityLimiter(1)
        self._saved = b""
        try:
            stored = msgspec.json.decode(self._path.read_bytes(), type=_Document)
        except OSError, msgspec.DecodeError:
            stored = _Document(is_untracked=True)
        gate = read_gate(folder)
        was_capped = has_budget_limits(folder) or gate.get("is_governed") is True
        # A newer agent's file cannot be trusted, and an older agent did not update the file.
        was_rolled_back = stored.format > 1 or (bool(gate) and "has_originals" not in gate)
        is_same_boot = gate.get("boot_id", boot_id) == boot_id
        # A reboot resets the limits, so unrecorded ones can only be from this boot.
        is_untracked = (stored.is_untracked or was_rolled_back) and was_capped and is_same_boot
        self.originals = OriginalLimits(
            {} if was_rolled_back and not is_untracked else stored.devices,
            was_capped=was_capped,
            is_untracked=is_untracked,
        )

    async def run(self) -> None:
        """Save what polls change, and retry failed writes, until cancelled."""
        while True:
            await self.save()
            await next_snapshot(_SAVE_SECONDS)

    async def save(self) -> None:
        """Write the records if they changed. Concurrent calls return in the order of calling."""
        async with self._lock:
            originals = self.originals
            document = _Document(is_untracked=originals.is_untracked, devices=originals.records)
            data = msgspec.json.encode(document)
            is_writing = self._limiter.borrowed_tokens > 0  # an abandoned write has not returned
            if data == self._saved or is_writing:
                return
            with trio.move_on_after(_WAIT_SECONDS):
                await trio.to_thread.run_sync(
                    self._write, data, abandon_on_cancel=True, limiter=self._limiter
                )

    def _write(self, data: bytes) -> None:
        self._saved = b""
        with contextlib.suppress(OSError):  # the gate's writer reports disk errors
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            with open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                size = max(len(data), os.fstat(file.fileno()).st_size)
                # Pad with spaces over the old content, and up to a whole block.
                padding = -size % _BLOCK_BYTES
                file.write(data.ljust(size + padding))
            self._saved = data
