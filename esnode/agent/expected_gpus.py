"""Remembers which GPUs the node should have, so that a fault from before the start is noticed.

`esnode.telemetry.missing_gpus` does the comparison. This module keeps its inputs: the record in the
state directory, and the PCI bus. Without a state directory, nothing is expected.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import field
from math import inf
from pathlib import Path

import trio

from cluster.base.structs import dataclass, replace
from esnode.base.state_file import BlockingCalls, StateFile
from esnode.drivers.answers import has_sensor_values, require_answer
from esnode.drivers.base import DeviceFault
from esnode.model.readings.expected_gpus import ExpectedGpu, GpuExpectations, MissingGpu
from esnode.model.readings.sample import UNREAD_STATES, Reading, SourceStatus
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.derive.gpu import uncorrected_errors
from esnode.telemetry.missing_gpus import absent_gpus, gpu_listing, listed_gpus, updated_gpus

FILE = "expected-gpus.json"
_RETRY_SECONDS = 5.0
"""The pause between two reads of the bus while a GPU is unlisted, and after a failed write."""


class GpusNotAccepted(Exception):
    """The GPUs cannot be accepted now. The message says why, and what to do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Record:
    is_simulated: bool = False
    gpus: tuple[ExpectedGpu, ...] = ()
    boot_id: str = ""
    reported_errors: dict[str, int] = field(default_factory=dict)
    """By UUID: the uncorrected memory errors of this boot whose warning has ended."""


class ExpectedGpus:
    """Keeps the record of the node's GPUs in step with the snapshots."""

    def __init__(
        self, state_folder: Path, read_boot_id: Callable[[], str], sysfs: Path | None
    ) -> None:
        """`sysfs` is None if the GPUs are simulated."""
        self._file = StateFile(state_folder / FILE, _Record)
        self._read_boot_id = read_boot_id
        self._sysfs = sysfs
        self._bus_reads = BlockingCalls()
        self._record = _Record()
        self._expectations: GpuExpectations | None = None
        """None until the record is loaded."""
        self._snapshot: Snapshot | None = None
        """The latest snapshot that was derived with the expectations."""
        self._is_applied = False
        self._changed = trio.Event()
        self._updating = trio.Lock()

    async def run(self) -> None:
        """Load the record, and store each change until cancelled."""
        if self._expectations is None:
            await self._load()
        while True:
            self._changed = trio.Event()
            async with self._updating:
                is_saved = await self._update()
            with trio.move_on_after(
                inf if is_saved and not self._has_unlisted() else _RETRY_SECONDS
            ):
                await self._changed.wait()
            if (
                not is_saved
            ):  # each snapshot differs from the stored record, and would wake the loop
                await trio.sleep(_RETRY_SECONDS)

    def with_expectations(self, reading: Reading) -> Reading:
        """Add the expectations to a reading, and fail the GPUs that have lost all sensors."""
        if (expectations := self._expectations) is None:
            return reading
        self._is_applied = True
        with_sensors = {gpu.uuid for gpu in expectations.gpus if gpu.has_sensors}
        sources = tuple(
            _checked(source, reading)
            if source.collector == "gpu" and source.target in with_sensors
            else source
            for source in reading.sources
        )
        return replace(reading, sources=sources, gpu_expectations=expectations)

    def observe(self, snapshot: Snapshot) -> None:
        """Wake `run` if the snapshot changes the record."""
        if self._is_applied:
            self._snapshot = snapshot
            if self._next_record(snapshot) != self._record:
                self._changed.set()

    @property
    def present_count(self) -> int:
        """The number of GPUs that the driver counts now."""
        inventory = self._snapshot.gpu_inventory if self._snapshot else None
        return inventory.found_count if inventory else 0

    async def absent(self) -> list[MissingGpu]:
        """Return the GPUs that the agent cannot read now, whatever the reason.

        Raises:
            GpusNotAccepted: it is not known which GPUs the node has.
        """
        async with self._updating:
            await self._update()
        snapshot = self._snapshot
        listing = gpu_listing(snapshot.sources) if snapshot else None
        if snapshot is not None and listing is None:
            raise GpusNotAccepted("This agent reads no GPUs. Set enable_gpu = true first.")
        if not (snapshot and listing and self._expectations) or listing.state == "pending":
            raise GpusNotAccepted("The agent has not listed the GPUs yet. Retry in a minute.")
        absent = absent_gpus(self._expectations, listing, snapshot.gpu_inventory, snapshot.gpus)
        if listing.state in UNREAD_STATES and len(absent) < len(self._record.gpus):
            raise GpusNotAccepted(
                f"The driver does not list its GPUs: {listing.reason}. Repair that first."
            )
        return absent

    async def forget(self, uuids: Collection[str]) -> None:
        """Stop expecting these GPUs. A GPU that the driver lists again is expected again.

        Raises:
            GpusNotAccepted: the record cannot be stored, so nothing has changed.
        """
        async with self._updating:
            gpus = tuple(gpu for gpu in self._record.gpus if gpu.uuid not in uuids)
            record = replace(self._record, gpus=gpus)
            if not await self._file.save(record):
                self._changed.set()  # a write that timed out may still complete
                raise GpusNotAccepted(f"Nothing was changed: {self._file.error}")
            self._adopt(record)

    async def _load(self) -> None:
        record = await self._file.load()
        boot_id = await trio.to_thread.run_sync(self._read_boot_id)
        if record.is_simulated != (self._sysfs is None):
            record = _Record(is_simulated=self._sysfs is None)
        if record.boot_id != boot_id:
            record = replace(record, boot_id=boot_id, reported_errors={})
        self._record = record
        self._expectations = GpuExpectations(
            gpus=record.gpus,
            bus=await self._read_bus() if record.gpus else None,
            reported_errors=record.reported_errors,
        )

    async def _update(self) -> bool:
        """Apply the latest snapshot to the record; return whether the record is durable."""
        if self._snapshot is None or self._expectations is None:
            return True
        if self._has_unlisted():
            self._expectations = replace(self._expectations, bus=await self._read_bus())
        self._adopt(self._next_record(self._snapshot))
        # A node that has never had a GPU needs no file.
        return not self._record.gpus or await self._file.save(self._record)

    def _adopt(self, record: _Record) -> None:
        assert self._expectations is not None
        self._record = record
        self._expectations = replace(self._expectations, gpus=record.gpus)

    def _has_unlisted(self) -> bool:
        snapshot = self._snapshot
        if snapshot is None or gpu_listing(snapshot.sources) is None:
            return False
        listed = {gpu.uuid for gpu in listed_gpus(snapshot.gpu_inventory)}
        return any(gpu.uuid not in listed for gpu in self._record.gpus)

    def _next_record(self, snapshot: Snapshot) -> _Record:
        assert self._expectations is not None
        missing = {gpu.subject for gpu in snapshot.missing_gpus}
        with_sensors = set()
        errors = dict(self._record.reported_errors)
        for gpu in snapshot.gpus:
            if (reading := gpu.reading) is None:
                continue
            # Only NVML's driver takes the end of all sensor values for a fault.
            if reading.identity.vendor == "nvidia" and has_sensor_values(reading):
                with_sensors.add(gpu.uuid)
            # A count is stored only after its warning, so that a restart cannot cut that short.
            if not gpu.has_new_ecc_errors and (count := uncorrected_errors(reading)) is not None:
                errors[gpu.uuid] = count
        gpus = tuple(
            replace(
                gpu,
                has_sensors=gpu.has_sensors or gpu.uuid in with_sensors,
                is_missing=gpu.is_missing or gpu.uuid in missing,
            )
            for gpu in updated_gpus(self._expectations, listed_gpus(snapshot.gpu_inventory))
        )
        return replace(self._record, gpus=gpus, reported_errors=errors)

    async def _read_bus(self) -> Mapping[str, str] | None:
        if self._sysfs is None:
            return None
        from esnode.drivers.accelerators import AcceleratorScanner

        try:
            return await self._bus_reads.run(AcceleratorScanner(self._sysfs).kernel_drivers)
        except TimeoutError:
            return None


def _checked(source: SourceStatus, reading: Reading) -> SourceStatus:
    """Judge a GPU that once had sensors as the driver does if it has seen them itself."""
    sample = reading.gpus.get(source.target)
    if sample is None or source.state != "ok" or sample.value.is_suspended:
        return source
    try:
        require_answer(sample.value, had_sensor_values=True)
    except DeviceFault as fault:
        return replace(source, state="failed", reason=str(fault))
    return source
