"""Hard placement constraints for one job on one node.

The use of GPUs and memory is the greater of reserved and observed, so jobs never start on top of
unmanaged processes. CPUs can be shared, so only their reservations count. An unknown value rejects
a job only if the job depends on it.

A *need* is a job's resource request, and a *machine* is a node's capacity. Each job is *guaranteed*
a minimum power for each GPU. A node's *committed* power is its draw once all its jobs use their
guarantees, and must stay under the node's power *bound*. Board power is that of a GPU, and inlet
power is measured at the node's power supplies.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import field
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from esnode.jobs.placement.rules.gpu_refusal import GpuRefusal
from esnode.jobs.placement.rules.machine import (
    GpuCapacity,
    GpuShare,
    NodeCapacity,
    RunningJob,
    occupy,
)
from esnode.jobs.placement.rules.model_choice import best_model_first, matches_model
from esnode.jobs.placement.rules.packing import Packing, packings
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.sharing import describe_shares, in_joining_order, why_not_joinable
from esnode.model.coded_reasons import Why, WhyCode

MARGIN_CELSIUS_MIN = 8.0
"""A GPU closer than this to thermal slowdown gets no new jobs."""
BASELINE_BYTES = 1024**3
"""Default idle memory: drivers reserve 479 to 717 MiB, and a CUDA context about 300 MiB more."""
BASELINE_SLACK_BYTES = 64 * 1024**2
"""Estimated variation of a known baseline."""
BUSY_RATIO = 0.1
"""Utilization at which a GPU counts as in use; less may be monitoring overhead."""
GIB = 1024**3
LINES_MAX = 5
"""Limit on distinct GPU reasons in one message."""


_REFUSAL_CODES = {
    "gate": WhyCode.NODE_CLOSED,
    "cpu": WhyCode.NEEDS_CPUS,
    "memory": WhyCode.NEEDS_MEMORY,
    "watts": WhyCode.NEEDS_POWER,
}


class BusyGpus(NamedTuple):
    """A node's GPUs, if it refuses a job only because other jobs hold too many of them."""

    free_count: int
    total_count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """A failed placement constraint."""

    what: str
    """Which: ``node``, ``rack``, ``gate``, ``cpu``, ``memory``, ``gpu`` or ``watts``."""
    line: str
    busy: BusyGpus | None = None
    gpus: Why | None = None
    """With ``gpu``: the counts."""

    @property
    def why(self) -> Why:
        """The refusal as a job's coded reason."""
        return self.gpus or Why.of(_REFUSAL_CODES.get(self.what, WhyCode.NEEDS_NODE))


@dataclass(frozen=True, slots=True, kw_only=True)
class Fit:
    """The result of filtering: a GPU allocation or the failed constraints."""

    packing: Packing | None = None
    """None if the job does not fit."""
    refusals: tuple[Refusal, ...] = ()
    minimum_watts: Mapping[str, float] = field(default_factory=dict)
    """Guaranteed board power, by GPU UUID."""
    added_watts: float = 0.0
    """The increase in the node's committed inlet power."""


def fit(need: ResourceRequest, machine: NodeCapacity) -> Fit:
    """Apply all filters to one job and one node."""
    refused = _machine_refusals(need, machine)
    reasons = [(gpu, gpu_refusal(need, gpu)) for gpu in machine.gpus] if need.gpu_count else []
    free = [gpu for gpu, reason in reasons if not reason]
    if len(free) < need.gpu_count:
        occupied = [
            reason._replace(is_allocated=_is_only_allocated(need, gpu))
            for gpu, reason in reasons
            if reason
        ]
        refused.append(too_few(need, len(free), occupied))
    if refused:
        return Fit(refusals=tuple(refused))

    # Take the first set of GPUs whose power fits. If none does, report the best set's refusal.
    first: Fit | None = None
    for packing in _choices(need, free, machine):
        admitted = _admit(need, machine, packing)
        if admitted.packing is not None:
            return admitted
        first = first or admitted
    assert first is not None  # there was at least one packing, since enough are free
    return first


def _choices(
    request: ResourceRequest, available: Sequence[GpuCapacity], machine: NodeCapacity
) -> Iterator[Packing]:
    """Yield sets of GPUs, best first. A shared job takes an empty GPU only as a last resort."""
    for gpu in in_joining_order(request, (gpu for gpu in available if gpu.is_shared)):
        yield Packing(gpus=(gpu,), level="", stranded_change_count=0)
    empty = [gpu for gpu in available if not gpu.is_shared]
    if len(empty) >= request.gpu_count:
        yield from best_model_first(
            request, packings(request.gpu_count, empty, machine.gpus), empty
        )


def can_join(need: ResourceRequest, machine: NodeCapacity) -> bool:
    """Whether a shared GPU of the node has room for this job now."""
    return need.is_shared and any(gpu.is_shared for gpu in free_gpus(need, machine))


def free_gpus(need: ResourceRequest, machine: NodeCapacity) -> tuple[GpuCapacity, ...]:
    """Return the GPUs available to this job now."""
    return tuple(gpu for gpu in machine.gpus if not gpu_refusal(need, gpu))


def usable_gpus(need: ResourceRequest, machine: NodeCapacity) -> tuple[GpuCapacity, ...]:
    """Return the GPUs suitable for this job, ignoring current use."""
    return tuple(gpu for gpu in machine.gpus if not unsuitable(need, gpu))


def apply_allocation(
    need: ResourceRequest, machine: NodeCapacity, fitted: Fit, now: float
) -> NodeCapacity:
    """Return the node with the job's allocation applied."""
    assert fitted.packing is not None
    started = _started(need, fitted.packing.gpus, now)
    return occupy(machine, started, fitted.minimum_watts, _share_of(need))


def reserve_free_resources(
    need: ResourceRequest, machine: NodeCapacity, now: float
) -> NodeCapacity:
    """Return the node with its free resources reserved for a job that does not fit yet."""
    gpus = free_gpus(need, machine)[: need.gpu_count]
    minimum = {gpu.uuid: _minimum_watts(need, gpu) or 0.0 for gpu in gpus}
    after = occupy(machine, _started(need, gpus, now), minimum, _share_of(need))
    reserved = {gpu.uuid for gpu in gpus if not gpu.is_shared}
    shown = (
        replace(gpu, is_set_aside=gpu.uuid in reserved or gpu.is_set_aside) for gpu in after.gpus
    )
    return replace(after, gpus=tuple(shown))


def gpu_refusal(need: ResourceRequest, gpu: GpuCapacity) -> GpuRefusal | None:
    """Return why the GPU is unavailable to this job; None if it is available."""
    if need.is_shared and gpu.is_shared:
        return unsuitable(need, gpu) or why_not_joinable(need, gpu)
    return unsuitable(need, gpu) or taken(gpu)


def _share_of(request: ResourceRequest) -> GpuShare | None:
    if not request.is_shared:
        return None
    return GpuShare(job=request.job, user=request.user, declared_bytes=request.gpu_memory_bytes)


def _started(request: ResourceRequest, gpus: Sequence[GpuCapacity], now: float) -> RunningJob:
    run_seconds = request.runs_for_seconds
    return RunningJob(
        job=request.job,
        name=request.name,
        gpus=tuple(gpu.uuid for gpu in gpus),
        cpu_count=request.cpu_count,
        memory_bytes=request.memory_bytes,
        priority=request.priority,
        started_at_seconds=now,
        ends_at_seconds=None if run_seconds is None else now + run_seconds,
    )


def _machine_refusals(request: ResourceRequest, machine: NodeCapacity) -> list[Refusal]:
    refused = []
    if request.nodes and machine.node not in request.nodes and machine.name not in request.nodes:
        line = f"{machine.shown} is not in placement.nodes: {', '.join(request.nodes)}"
        refused.append(Refusal(what="node", line=line))
    if request.racks and machine.rack not in request.racks:
        line = f"{machine.shown} is not in placement.racks: {', '.join(request.racks)}"
        refused.append(Refusal(what="rack", line=line))
    if machine.is_draining:
        refused.append(Refusal(what="gate", line=f"{machine.shown} is draining"))
    if machine.gate_reason:
        line = f"{machine.shown} cannot start the job: {machine.gate_reason}"
        refused.append(Refusal(what="gate", line=line))
    if machine.is_paused:
        refused.append(Refusal(what="gate", line=f"{machine.shown} is paused by its operator"))
    refused += _short("cpu", "CPUs", request.cpu_count, machine.cpu_free_count, machine.shown, 1)
    free = machine.memory_free_bytes
    refused += _short("memory", "GiB of memory", request.memory_bytes, free, machine.shown, GIB)
    return refused


def _short(
    what: str, noun: str, requested: int, free: float | None, name: str, unit: int
) -> list[Refusal]:
    """Reject a non-zero request that exceeds the free amount."""
    if not requested:
        return []
    if free is None:
        line = f"needs {requested / unit:g} {noun}; the capacity of {name} is not known"
    elif requested > free:
        line = f"needs {requested / unit:.4g} {noun}; {name} has {free / unit:.4g} free"
    else:
        return []
    return [Refusal(what=what, line=line)]


def unsuitable(request: ResourceRequest, gpu: GpuCapacity) -> GpuRefusal | None:
    """Return why the GPU would be rejected even if idle."""
    if not gpu.is_up:
        return GpuRefusal("is", "not responding")
    if request.gpu_models and not matches_model(request.gpu_models, gpu.model):
        return GpuRefusal("is", f"the wrong model ({gpu.model})")
    if request.gpu_memory_bytes:
        if gpu.memory_total_bytes is None:
            return GpuRefusal("does", "not report memory size")
        if gpu.memory_total_bytes < request.gpu_memory_bytes:
            return GpuRefusal("has", f"{gpu.memory_total_bytes / GIB:.3g} GiB")
    job_minimum_watts = request.minimum_watts
    gpu_maximum_watts = gpu.highest_watts
    if (
        job_minimum_watts is not None
        and gpu_maximum_watts is not None
        and job_minimum_watts > gpu_maximum_watts
    ):
        return GpuRefusal(
            "is", f"limited to {gpu_maximum_watts:.0f} W, less than the job's minimum"
        )
    if not gpu.is_taking_work:
        return GpuRefusal(
            "is", f"unschedulable: {gpu.away_reason or 'excluded by thermal management'}"
        )
    if gpu.margin_celsius is not None and gpu.margin_celsius < MARGIN_CELSIUS_MIN:
        side = "below" if gpu.margin_celsius >= 0 else "above"
        return GpuRefusal("is", f"{abs(gpu.margin_celsius):.0f} C {side} its limit")
    return None


NO_USAGE = GpuRefusal("does", "not report usage")


def taken(gpu: GpuCapacity) -> GpuRefusal | None:
    """Return why the GPU counts as reserved or in use."""
    if gpu.is_shared and len(gpu.shares) > 1:
        return GpuRefusal("is", f"allocated to {describe_shares(gpu)}")
    if gpu.holders:
        state = "reserved for" if gpu.is_set_aside else "allocated to"
        return GpuRefusal("is", f"{state} {gpu.holder_name or ', '.join(gpu.holders)}")
    if gpu.foreign:
        return GpuRefusal("is", f"used by {gpu.foreign}")
    used = gpu.memory_used_bytes
    busy = gpu.utilization_ratio
    if used is None and busy is None:
        return NO_USAGE
    if used is not None and used > _empty_bytes_max(gpu):
        return GpuRefusal("has", f"{used / GIB:.3g} GiB in use by an unknown process")
    if busy is not None and busy >= BUSY_RATIO:
        return GpuRefusal("is", f"{busy:.0%} busy with an unknown process")
    return None


def _is_only_allocated(request: ResourceRequest, gpu: GpuCapacity) -> bool:
    if request.is_shared and gpu.is_shared:
        return False
    return bool(gpu.holders) and not gpu.is_set_aside and not unsuitable(request, gpu)


def _empty_bytes_max(gpu: GpuCapacity) -> int:
    if gpu.memory_baseline_bytes is None:
        return BASELINE_BYTES
    return gpu.memory_baseline_bytes + BASELINE_SLACK_BYTES


def too_few(request: ResourceRequest, free_count: int, reasons: Sequence[GpuRefusal]) -> Refusal:
    """Explain a lack of GPUs. `reasons` has one entry for each GPU that is not free."""
    counts = dict(Counter(reason._replace(is_allocated=False) for reason in reasons))
    allocated = {reason._replace(is_allocated=False) for reason in reasons if reason.is_allocated}

    # Shorten a long list. First sum up the allocated GPUs, so that they hide no other reason.
    if len(counts) > LINES_MAX and len(allocated) > 1:
        allocated_count = sum(counts.pop(reason) for reason in allocated)
        counts = {GpuRefusal("is", f"allocated to {len(allocated)} jobs"): allocated_count} | counts
    phrases = [reason.counted(count) for reason, count in counts.items()]
    if len(phrases) > LINES_MAX:
        phrases[LINES_MAX:] = [f"{sum(list(counts.values())[LINES_MAX:])} more for other reasons"]
    requested = "1 GPU" if request.gpu_count == 1 else f"{request.gpu_count} GPUs"
    total_count = len(reasons) + free_count
    if request.gpu_count > total_count:
        # A node whose driver has failed also lists no GPU.
        found = f"has {total_count}" if total_count else "reports none"
        line = f"needs {requested} on one node, but the node {found}"
        return Refusal(what="gpu", line=line)
    are_free = f"{free_count} of {total_count} {'is' if free_count == 1 else 'are'} free"
    why = f": {', '.join(phrases)}" if phrases else ""
    is_busy = all(reason.is_allocated for reason in reasons)
    busy = BusyGpus(free_count, total_count) if is_busy else None
    coded = Why.of(WhyCode.NEEDS_GPUS, needed=request.gpu_count, free=free_count, total=total_count)
    return Refusal(
        what="gpu", line=f"needs {requested}, and {are_free}{why}", busy=busy, gpus=coded
    )


def _minimum_watts(request: ResourceRequest, gpu: GpuCapacity) -> float | None:
    """Return the power to guarantee, at least the GPU's minimum limit."""
    if request.minimum_watts is None:
        return gpu.lowest_watts
    return max(request.minimum_watts, gpu.lowest_watts or 0.0)


def _admit(request: ResourceRequest, machine: NodeCapacity, packing: Packing) -> Fit:
    """Check that the GPUs' guaranteed power fits under the node's power bound."""
    bound = machine.power.bound_watts
    minimum: dict[str, float] = {}
    added = 0.0
    for gpu in packing.gpus:
        watts = _minimum_watts(request, gpu)
        if watts is None and bound is not None:
            line = (
                f"the lowest limit of GPU {gpu.index} of {machine.shown} is not known; set "
                "power.minimum in the job spec"
            )
            return Fit(refusals=(Refusal(what="watts", line=line),))
        minimum[gpu.uuid] = watts or 0.0
        # Only the part of the minimum that the GPU neither draws nor has committed is new.
        added += max(0.0, minimum[gpu.uuid] - (gpu.draw_watts or 0.0) - gpu.committed_watts)

    # The bound applies to the node's input power, which includes the supplies' losses.
    added /= machine.power.supply_efficiency_ratio
    if bound is not None and packing.gpus:
        committed = machine.committed_watts
        if committed is None:
            line = (
                f"the draw of {machine.shown} is not known, so its power headroom cannot be checked"
            )
            return Fit(refusals=(Refusal(what="watts", line=line),))
        if committed + added > bound:
            usage = f"has committed {committed:.0f} W of {bound:.0f} W"
            line = f"needs {added:.0f} W more; {machine.shown} {usage}"
            if not round(added):
                line = f"{machine.shown} has no power to spare: it {usage}"
            return Fit(refusals=(Refusal(what="watts", line=line),))
    return Fit(packing=packing, minimum_watts=minimum, added_watts=added)
