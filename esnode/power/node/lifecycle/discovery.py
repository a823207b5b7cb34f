"""Finds the devices that accept limits, and keeps looking for missing ones.

A GPU that the agent cannot limit could draw more than the node's part of the rack's power budget,
so a node that enforces a budget starts no work until discovery has found every GPU. Drivers can
load late or be reloaded, which is why discovery repeats.
"""

from collections.abc import Callable

from cluster.base.structs import dataclass
from esnode.base.beat import is_agent_resting, next_snapshot
from esnode.base.state_file import StateFile
from esnode.model.readings.limits import LimitRange
from esnode.model.readings.snapshot import Snapshot
from esnode.power.enforce.boot_records import check_gpu_count, read_gpu_count
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.node.dependencies import MachineHardware, NoPowerHardware, PowerDependencies

_RANGES_FILE = "gpu-ranges.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class _BootGpus:
    """All GPUs of one boot. A lost GPU cannot tell a restarted agent its range."""

    boot_id: str = ""
    ranges: tuple[LimitRange, ...] = ()


class DeviceDiscovery:
    """Repeats discovery, and knows why a node has no device to limit."""

    def __init__(
        self,
        deps: PowerDependencies,
        hardware: MachineHardware,
        on_found: Callable[[bool, bool], None],
    ) -> None:
        """`on_found` receives whether there are new devices, and whether limits became possible."""
        self._deps = deps
        self._hardware = hardware
        self._on_found = on_found
        self._ranges_file = StateFile(deps.ledger_store.folder / _RANGES_FILE, _BootGpus)
        self._boot_gpus: _BootGpus | None = None
        self.unsettable_reason = ""
        """Why no device supports limits; otherwise empty."""
        self._seen_limits: object = None
        self._polled_limits: object = None
        """The limits that telemetry showed at the last poll."""

    def observe(self, snapshot: Snapshot) -> None:
        """Note the GPUs' limits, so that a resting agent polls them only after a change."""
        self._seen_limits = [
            (reading.power_limit_enforced_watts, reading.power_limit_requested_watts)
            for gpu in snapshot.gpus
            if gpu.is_up and (reading := gpu.reading)
        ]

    async def discover(self) -> None:
        """Discover the devices once."""
        writer = self._hardware
        if isinstance(writer, NoPowerHardware):
            self.unsettable_reason = writer.reason
            self._on_found(False, False)
            return
        if self._boot_gpus is None:
            self._boot_gpus = await self._ranges_file.load()
            if self._boot_gpus.boot_id == self._deps.read_boot_id():
                writer.devices.inherit_gpus(self._boot_gpus.ranges)
        count = len(writer.devices.names)
        was_unsettable = bool(self.unsettable_reason)
        store = self._deps.ledger_store
        absent = await writer.discover(await store.in_thread(read_gpu_count, store.folder))
        await self.check_gpu_count(writer)
        is_settable = writer.devices.is_any_settable
        reason = absent[0] if absent else "no device supports power limits"
        self.unsettable_reason = "" if is_settable else reason
        self._on_found(len(writer.devices.names) > count, was_unsettable and is_settable)

    async def check_gpu_count(self, writer: CapWriter) -> None:
        """Count a GPU that has vanished from the bus as unbounded: it may return uncapped."""
        if writer.error is not None or writer.devices.unlisted:
            return
        store = self._deps.ledger_store
        count = len(writer.devices.gpu_names)
        has_budget = bool(self._deps.rack_state.domain_configs)
        if message := await store.in_thread(check_gpu_count, store.folder, count, has_budget):
            writer.report_missing(message)

    async def _persist_ranges(self, writer: CapWriter) -> None:
        """Store the GPUs' ranges while a budget applies. Without the file, a node fails closed."""
        if writer.is_any_missing or not self._deps.rack_state.domain_configs:
            return
        ranges = tuple(entry for entry in writer.devices.ranges.values() if entry.kind == "gpu")
        found = _BootGpus(boot_id=self._deps.read_boot_id(), ranges=ranges)
        if found != self._boot_gpus:
            self._boot_gpus = found
            await self._ranges_file.save(found)

    async def run(
        self, seconds: float, retry_seconds: float, is_polled: Callable[[], bool]
    ) -> None:
        """Discover every `seconds`, or `retry_seconds` while a device is missing or silent.

        `is_polled` says whether another task reads the devices' limits. If not, this loop does.
        """
        writer = self._hardware
        while not isinstance(writer, NoPowerHardware):
            due = self._deps.clock() + seconds
            while self._deps.clock() < due:
                await next_snapshot(retry_seconds)
                await self._persist_ranges(writer)
                is_silent = writer.devices.in_force_watts is None and not writer.is_driver_busy
                if self.unsettable_reason or writer.is_any_missing or is_silent:
                    break
                is_current = is_agent_resting() and self._polled_limits == self._seen_limits
                if not (is_polled() or is_current):
                    self._polled_limits = self._seen_limits
                    await writer.poll()
            await self.discover()
