"""Updates each GPU's risk record from telemetry and events, and reports the vendor's verdicts.

Terms:

- A *verdict* is an action that the vendor's rules require. An *RMA* is a return to the vendor.
"""

from collections.abc import Iterator, Sequence
from typing import Annotated

import msgspec

from cluster.status.conditions import ConditionKind
from esnode.insights.aiops.risk import GpuRecord, score
from esnode.insights.aiops.signals import ecc_totals
from esnode.jobs.placement.rules.machine import RISKY_SCORE
from esnode.model.readings.events import GpuFault
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.readings.thermal_severity import SLOWDOWN_BITS
from esnode.telemetry.events.remedies import Severity
from esnode.telemetry.events.state import HardwareEvent

CRITICAL_SCORE = 70
RECORDS_MAX = 256
RETIRED_PAGES_MAX = 63
"""DCGM's limit."""
BURST_SECONDS = 180.0
"""An Xid that follows the previous one within this time belongs to the same burst."""
LONG_BURST_SECONDS = 3 * 3600.0
_LONG_BURST_XIDS = (74, 79, 95, 109, 119)
"""These repeat until the GPU is reset. The windows are those of NVSentinel."""
_XID_WEIGHTS = {Severity.FATAL: 1.0, Severity.DEGRADED: 1.0, Severity.UNKNOWN: 0.5}
"""Application errors say little about the hardware, and are not counted."""


class Verdict(msgspec.Struct, frozen=True):
    """What the vendor's rules require, regardless of the score."""

    action: str
    """``reset``, ``reboot`` or ``rma``."""
    reason: str


class Assessment(msgspec.Struct, frozen=True, kw_only=True):
    """One GPU's risk, in the form of esnode-core's `risk_assessments`."""

    gpu_id: str
    index: int | None
    risk_score: Annotated[int, msgspec.Meta(ge=0, le=100)] | None
    level: str
    factors: list[str]
    verdicts: list[Verdict]
    unavailable: list[str]
    """Inputs that the GPU does not report."""
    failure_probability: None = None
    """Always null: the score is not a prediction."""


class RiskTracker:
    """The risk records of the GPUs that are or were in this node."""

    def __init__(self, records: dict[str, GpuRecord]) -> None:
        newest = sorted(records.items(), key=lambda item: -item[1].updated_unix_seconds)
        self.records = dict(newest[:RECORDS_MAX])
        self._throttled_seconds: dict[str, float] = {}
        """Each GPU's total of thermal throttling that has already been counted."""

    def update(
        self,
        snapshot: Snapshot,
        events: Sequence[HardwareEvent],
        unix_seconds: float,
        elapsed_seconds: float | None = None,
    ) -> list[Assessment]:
        """Assess every GPU. An event that is passed again is not counted again."""
        assessments = []
        for gpu in snapshot.gpus:
            record = self.records.setdefault(gpu.uuid, GpuRecord(updated_unix_seconds=unix_seconds))
            record.fade(unix_seconds, elapsed_seconds)
            faults = [fault for fault in snapshot.faults if fault.gpu == gpu.uuid]
            if snapshot.ignored.covers(ConditionKind.GPU_FAULT, gpu.uuid):
                faults = []
                record.is_faulted = False  # ignoring a fault is no repair
            if faults or gpu.is_up:
                record.set_faulted(bool(faults))
            _count_memory_errors(record, gpu)
            self._count_throttling(record, gpu)
            for event in events:
                if event.device == gpu.uuid:
                    _count_xid(record, event)
            is_memory_ignored = snapshot.ignored.covers(ConditionKind.GPU_ECC, gpu.uuid)
            verdicts = [] if is_memory_ignored else list(_memory_verdicts(gpu))
            assessments.append(_assess(record, gpu, faults, verdicts))
        return assessments

    def _count_throttling(self, record: GpuRecord, gpu: GpuState) -> None:
        totals = dict(gpu.throttle_seconds_total)
        seconds = max(totals.get(reason, 0.0) for reason in SLOWDOWN_BITS)
        if (added := seconds - self._throttled_seconds.get(gpu.uuid, 0.0)) > 0:
            record.add("thermal", added)
            self._throttled_seconds[gpu.uuid] = seconds


def _memory_counters(gpu: GpuState) -> dict[str, int]:
    """Return the GPU's memory error totals, by the name of their risk factor."""
    counters = ecc_totals(gpu)
    if gpu.reading and (lost := (*gpu.reading.remapped_rows, *gpu.reading.retired_pages)):
        counters["remapped"] = sum(count for _, count in lost)
    return counters


def _count_memory_errors(record: GpuRecord, gpu: GpuState) -> None:
    """Record new errors. Those that exist at the first reading count less, as `earlier`."""
    for name, total in _memory_counters(gpu).items():
        before = record.counters.get(name)
        record.counters[name] = total
        if before is None and name != "corrected":
            record.add("earlier", total)
        elif before is not None and total > before:
            record.add(name, total - before)


def _count_xid(record: GpuRecord, event: HardwareEvent) -> None:
    """Record an Xid that has not been counted yet. A burst of them counts once."""
    # After the clock steps back, only the ID shows that an event is new.
    last_id, last_at = record.last_xid or (event.id, record.last_xid_unix_seconds)
    if event.last_at_unix_seconds <= record.last_xid_unix_seconds and event.id <= last_id:
        return
    if weight := _XID_WEIGHTS.get(event.meaning.severity):
        burst_seconds = LONG_BURST_SECONDS if event.code in _LONG_BURST_XIDS else BURST_SECONDS
        gap_seconds = event.at_unix_seconds - last_at
        if event.id > last_id:
            gap_seconds = abs(gap_seconds)  # the event is newer, even if the clock says otherwise
        if gap_seconds > burst_seconds:
            record.add("xid", weight, record.updated_unix_seconds - event.at_unix_seconds)
        record.last_xid = max(last_id, event.id), event.last_at_unix_seconds
        record.last_xid_unix_seconds = max(record.last_xid_unix_seconds, event.last_at_unix_seconds)


def _memory_verdicts(gpu: GpuState) -> Iterator[Verdict]:
    """Yield the actions that the state of a GPU's memory calls for, each with its reason."""
    reading = gpu.reading
    detail = gpu.detail
    if detail and detail.is_sram_threshold_exceeded:
        yield Verdict("rma", "SRAM error threshold exceeded")
    if reading and reading.is_remap_failed:
        yield Verdict("rma", "row remapping failed")
    if reading and sum(count for _, count in reading.retired_pages) >= RETIRED_PAGES_MAX:
        yield Verdict("rma", f"{RETIRED_PAGES_MAX} or more retired pages")
    if (reading and reading.is_remap_pending) or (detail and detail.is_retirement_pending):
        yield Verdict("reset", "row remapping or page retirement is pending")


def _assess(
    record: GpuRecord, gpu: GpuState, faults: Sequence[GpuFault], memory_verdicts: Sequence[Verdict]
) -> Assessment:
    """Score a GPU. A fault or an RMA verdict is critical by itself."""
    verdicts = [
        *memory_verdicts,
        *(Verdict("reboot" if fault.is_lost else "reset", fault.line) for fault in faults),
    ]
    factors = record.contributions()
    factors |= {verdict.reason: CRITICAL_SCORE for verdict in verdicts if verdict.action == "rma"}
    if faults:
        factors["unresolved fault"] = CRITICAL_SCORE
    total = score(factors) if gpu.reading or factors else None
    counters = _memory_counters(gpu)
    inputs = {
        "ECC counters": counters.get("uncorrected"),
        "remapped rows": counters.get("remapped"),
        "SRAM flag": gpu.detail and gpu.detail.is_sram_threshold_exceeded,
    }
    return Assessment(
        gpu_id=gpu.uuid,
        index=gpu.index,
        risk_score=total,
        level=_level(total),
        factors=[
            f"{title} (+{factors[title]})"
            for title in sorted(factors, key=lambda title: -factors[title])
        ],
        verdicts=verdicts,
        unavailable=[name for name, value in inputs.items() if value is None],
    )


def _level(total: int | None) -> str:
    if total is None:
        return "unknown"
    if total >= CRITICAL_SCORE:
        return "critical"
    return "warning" if total >= RISKY_SCORE else "normal"
