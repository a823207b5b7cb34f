"""Keeps NVIDIA's persistence mode on under a budget, and turns it off again afterwards.

Without that mode, the driver resets a GPU's limit when its last user closes it, such as after a
crash of the agent. The mode lasts until a reboot, so the record of the GPUs that the agent has
switched holds for one boot only.
"""

import contextlib
from collections.abc import Mapping
from pathlib import Path

import msgspec
import structlog
import trio

from cluster.base.files import atomic_write
from esnode.power.enforce.cap_writer import CapWriter

log = structlog.get_logger("esnode.power")

_FILE = "persistence-mode.json"
_RECHECK_SECONDS = 10.0
"""Telemetry shows a new mode some seconds late."""
_RETRY_SECONDS = 60.0
_DISK_SECONDS = 1.0


class _Record(msgspec.Struct, kw_only=True):
    format: int = 1
    boot_id: str
    switched_gpus: list[str]


class PersistenceKeeper:
    """Switches the mode of the GPUs that telemetry reports without it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / _FILE
        self._off: frozenset[str] = frozenset()
        self._seen_off = trio.Event()
        self._switched: set[str] = set()
        self._errors: dict[str, str] = {}
        # One call at a time keeps an abandoned write ahead of a later one.
        self._limiter = trio.CapacityLimiter(1)

    @property
    def refusals(self) -> Mapping[str, str]:
        """Why the mode could not be turned on, for each GPU that is still without it."""
        return self._errors

    def observe(self, gpus_without: frozenset[str]) -> None:
        """Take note of the GPUs whose mode is off."""
        self._off = gpus_without
        self._errors = {gpu: error for gpu, error in self._errors.items() if gpu in gpus_without}
        if gpus_without:
            self._seen_off.set()

    async def keep_on(self, writer: CapWriter, boot_id: str) -> None:
        """Turn the mode on wherever it is off, until cancelled."""
        while True:
            await self._seen_off.wait()
            self._seen_off = trio.Event()
            gpus = [gpu for gpu in writer.devices.gpu_names if gpu in self._off]
            if not gpus:
                continue
            # Record first: the mode may change even if no reply arrives.
            await self._load(boot_id)
            await self._save(boot_id, self._switched | set(gpus))
            for gpu in gpus:
                if error := await writer.set_persistence_mode(gpu, is_on=True):
                    self._errors[gpu] = error
                else:
                    self._errors.pop(gpu, None)
            await trio.sleep(_RETRY_SECONDS if self._errors else _RECHECK_SECONDS)

    async def restore(self, writer: CapWriter, boot_id: str) -> None:
        """Turn the mode off where the agent turned it on. The next agent retries a failure.

        A GPU whose limit is below its default keeps the mode, or else it would lose that limit.
        """
        self._errors = {}
        await self._load(boot_id)
        for part in writer.devices.parts():
            gpu = part.range.device
            if gpu not in self._switched:
                continue
            default_watts = part.range.default_watts or part.range.maximum_watts
            is_limited = (part.enforced_watts or default_watts) < default_watts
            if not is_limited and (error := await writer.set_persistence_mode(gpu, is_on=False)):
                log.warning("persistence_mode_not_restored", gpu=gpu, error=error)
            else:
                await self._save(boot_id, self._switched - {gpu})

    async def _load(self, boot_id: str) -> None:
        with trio.move_on_after(_DISK_SECONDS), contextlib.suppress(OSError, msgspec.DecodeError):
            data = await trio.to_thread.run_sync(
                self._path.read_bytes, abandon_on_cancel=True, limiter=self._limiter
            )
            record = msgspec.json.decode(data, type=_Record)
            self._switched = set(record.switched_gpus) if record.boot_id == boot_id else set()

    async def _save(self, boot_id: str, switched: set[str]) -> None:
        """Write the record if the disk allows it. Without a record, the mode merely stays on."""
        if switched == self._switched:
            return
        self._switched = switched
        data = msgspec.json.encode(_Record(boot_id=boot_id, switched_gpus=sorted(switched)))
        with trio.move_on_after(_DISK_SECONDS), contextlib.suppress(OSError):
            await trio.to_thread.run_sync(
                atomic_write, self._path, data, abandon_on_cancel=True, limiter=self._limiter
            )
