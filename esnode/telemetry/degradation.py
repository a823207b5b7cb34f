"""Detect performance degradation over the last interval.

A flag is active only while its cause persists. The score counts distinct flag kinds, so forty busy
disks score the same as one. Each check also rules out what a healthy host does.

A *flag* is one finding, such as a saturated disk or a throttled GPU. The node's health reports the
flags and a *score*.
"""

from cluster.base.structs import dataclass
from cluster.status.conditions import ConditionKind
from esnode.model.readings.events import GpuFault
from esnode.model.readings.gpu import HARMFUL_THROTTLE_REASONS
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.snapshot import (
    DegradationFlag,
    GpuState,
    HealthState,
    InterfaceUsage,
    RatesState,
)
from esnode.telemetry.memory_repairs import is_repair_precautionary

KINDS = (
    "disk_busy",
    "disk_latency",
    "network_drops",
    "tcp_retransmissions",
    "swap",
    "gpu_throttle",
    "gpu_ecc",
    "gpu_fault",
)
"""Every kind of flag, in the order in which they are shown."""

_QUEUED_SECONDS = 0.02
"""A busy disk that answers faster is not saturated: SSDs and arrays serve many requests at once."""
_REQUESTS_PER_SECOND_MIN = 2.0
_STUCK_RATIO = 0.5
"""A disk with few requests is judged only if it is busy for at least this part of the time.

Otherwise its slow requests are probably flushes, or have woken the disk.
"""
_OVERRUN_RATIO_MIN = 0.0001
"""Overruns count as a loss from this fraction of the packets on."""
_OTHER_DROPS_FACTOR = 100
_OTHER_DROPS_RATIO_MIN = 0.01
"""Other drops count only at this fraction of the packets, and far above the threshold.

Linux also counts harmless frames as dropped: spanning tree, loop detection and foreign VLANs.
"""
_RETRANSMISSIONS_PER_SECOND_MIN = 10.0
"""A single unreachable peer causes fewer retransmissions than this."""
_KINDS_OF_REASONS = {
    "hw_power_brake_slowdown": ConditionKind.POWER_BRAKE,
    "hw_thermal_slowdown": ConditionKind.THERMAL_SLOWDOWN,
    "sw_thermal_slowdown": ConditionKind.THERMAL_SLOWDOWN,
}
"""The throttle reasons that also have a condition of their own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Thresholds:
    """Degradation thresholds; see the `degradation_*` keys."""

    disk_busy_ratio: float = 0.8
    disk_latency_seconds: float = 0.05
    network_drops_per_second: float = 1.0
    tcp_retransmission_ratio: float = 0.02
    swap_pages_per_second: float = 256.0


def diagnose(
    rates: RatesState,
    gpus: tuple[GpuState, ...],
    thresholds: Thresholds,
    faults: tuple[GpuFault, ...] = (),
    *,
    ignored: IgnoredConditions | None = None,
) -> HealthState:
    """Return the active degradation flags and the score.

    A throttle reason that only repeats an `ignored` condition raises no flag.
    """
    flags = (*_disk_flags(rates, thresholds), *_network_flags(rates, thresholds))
    flags += (*_swap_flags(rates, thresholds), *_gpu_flags(gpus, ignored or IgnoredConditions()))
    flags += tuple(
        DegradationFlag(kind="gpu_fault", subject=fault.gpu, detail=fault.line) for fault in faults
    )
    raised = {flag.kind for flag in flags}
    return HealthState(flags=flags, score=sum(kind in raised for kind in KINDS))


def _disk_flags(rates: RatesState, thresholds: Thresholds) -> list[DegradationFlag]:
    flags = []
    for disk in rates.disks:
        busy = disk.busy_ratio
        latency = disk.latency_seconds
        # A few requests say nothing about a disk, unless it is busy enough to look stuck.
        if (
            _is_below(disk.requests_per_second, _REQUESTS_PER_SECOND_MIN)
            and (busy or 0.0) < _STUCK_RATIO
        ):
            continue
        # A disk that is busy but answers quickly is not overloaded.
        is_quick = _is_below(latency, min(_QUEUED_SECONDS, thresholds.disk_latency_seconds))
        if busy is not None and busy >= thresholds.disk_busy_ratio and not is_quick:
            detail = f"busy {busy:.0%} of the time"
            flags.append(DegradationFlag(kind="disk_busy", subject=disk.device, detail=detail))
        if latency is not None and latency >= thresholds.disk_latency_seconds:
            detail = f"requests took {latency * 1000:.0f} ms on average"
            flags.append(DegradationFlag(kind="disk_latency", subject=disk.device, detail=detail))
    return flags


def _network_flags(rates: RatesState, thresholds: Thresholds) -> list[DegradationFlag]:
    flags = []
    for usage in rates.interfaces:
        if drops := _lost_packets_per_second(usage, thresholds.network_drops_per_second):
            detail = f"{drops:.1f} packets dropped per second"
            flags.append(
                DegradationFlag(kind="network_drops", subject=usage.interface, detail=detail)
            )
    ratio = rates.tcp_retransmission_ratio
    is_rare = _is_below(rates.tcp_retransmissions_per_second, _RETRANSMISSIONS_PER_SECOND_MIN)
    if ratio is not None and ratio >= thresholds.tcp_retransmission_ratio and not is_rare:
        detail = f"{ratio:.1%} of TCP segments retransmitted"
        flags.append(DegradationFlag(kind="tcp_retransmissions", subject="", detail=detail))
    return flags


def _lost_packets_per_second(usage: InterfaceUsage, threshold: float) -> float:
    """Return an interface's loss if it is significant, and otherwise 0."""
    drops = usage.drops_per_second or 0.0
    overruns = usage.overruns_per_second or 0.0
    if (packets := usage.packets_per_second) is None:
        return drops if drops >= threshold else 0.0
    is_overrun = overruns >= max(threshold, _OVERRUN_RATIO_MIN * packets)
    is_heavy = drops >= max(_OTHER_DROPS_FACTOR * threshold, _OTHER_DROPS_RATIO_MIN * packets)
    return max(drops, overruns) if is_overrun or is_heavy else 0.0


def _is_below(value: float | None, bound: float) -> bool:
    return value is not None and value < bound


def _swap_flags(rates: RatesState, thresholds: Thresholds) -> list[DegradationFlag]:
    pages = rates.swap_pages_per_second
    if pages is None or pages < thresholds.swap_pages_per_second:
        return []
    if _is_below(rates.swap_in_pages_per_second, thresholds.swap_pages_per_second / 2):
        return []  # idle pages go out, and nothing waits for them
    return [
        DegradationFlag(kind="swap", subject="", detail=f"{pages:.0f} pages swapped per second")
    ]


def _harmful_reasons(gpu: GpuState, ignored: IgnoredConditions) -> list[str]:
    reasons = (gpu.reading.slowdown_reasons if gpu.reading else None) or ()
    overruled = {
        reason for reason in reasons if ignored.covers(_KINDS_OF_REASONS.get(reason, ""), gpu.uuid)
    }
    if any(reason.startswith("hw_") for reason in overruled):
        overruled.add("hw_slowdown")  # the driver sets it along with each specific reason
    return [
        reason
        for reason in reasons
        if reason in HARMFUL_THROTTLE_REASONS and reason not in overruled
    ]


def _gpu_flags(gpus: tuple[GpuState, ...], ignored: IgnoredConditions) -> list[DegradationFlag]:
    flags = []
    for gpu in gpus:
        if gpu.reading is None:
            continue
        harmful = _harmful_reasons(gpu, ignored)
        if harmful and harmful != ["sw_power_cap"]:  # running at the power cap is intended
            detail = "clocks throttled by " + ", ".join(harmful)
            flags.append(DegradationFlag(kind="gpu_throttle", subject=gpu.uuid, detail=detail))
        memory_faults = []
        is_urgent = not is_repair_precautionary(gpu)
        if gpu.has_new_ecc_errors:
            memory_faults.append("new uncorrected memory errors")
        if gpu.reading.is_remap_pending and is_urgent:
            memory_faults.append("row remapping waits for a reset")
        if gpu.reading.is_remap_failed:
            memory_faults.append("row remapping failed")
        if gpu.detail and gpu.detail.is_retirement_pending and is_urgent:
            memory_faults.append("page retirement waits for a reset")
        if gpu.detail and gpu.detail.is_sram_threshold_exceeded:
            memory_faults.append("SRAM errors exceed the threshold for replacement")
        if gpu.detail and gpu.detail.is_repair_pending:
            memory_faults.append("a memory channel or processing cluster waits for a reset")
        if memory_faults:
            flags.append(
                DegradationFlag(kind="gpu_ecc", subject=gpu.uuid, detail=", ".join(memory_faults))
            )
    return flags
