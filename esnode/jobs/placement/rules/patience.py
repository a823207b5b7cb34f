"""Implements `placement.patience`: waiting for much faster GPUs instead of using free ones.

Run time is unknown and jobs do not migrate for GPU speed, so the submitter chooses how long to
wait. The default is not to wait.

A *need* is a job's resource request, and `rooms` holds the capacity of the nodes. *Pace* and *work*
both mean the job's speed on a GPU, as a multiple of an H100's.
"""

from collections.abc import Sequence

from cluster.base.structs import dataclass
from esnode.jobs.placement.rules.filters import usable_gpus
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity
from esnode.jobs.placement.rules.model_choice import gpu_work
from esnode.jobs.placement.rules.preemption import UNRESOLVABLE_FILTERS
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.reservations import ReservationTable
from esnode.jobs.placement.rules.scoring import Candidate

FASTER_RATIO = 3.0
"""The speedup worth waiting for: about two GPU generations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSpeed:
    """A job's estimated speed on an idle node."""

    work: float = 0.0
    """`gpu_work` of the slowest GPU; 0 if the job cannot run there."""
    node: str = ""
    name: str = ""


def patient_until(need: ResourceRequest) -> float:
    """Return when the job stops waiting for faster GPUs."""
    return need.waiting_since_seconds + need.patience_seconds


def is_patient(need: ResourceRequest, now: float) -> bool:
    """Return whether the job still waits for faster GPUs; a clock step never extends the wait."""
    return need.gpu_count > 0 and need.waiting_since_seconds <= now < patient_until(need)


def worth_taking(
    need: ResourceRequest, rooms: ReservationTable, candidates: Sequence[Candidate], now: float
) -> tuple[Sequence[Candidate], str]:
    """Return the candidates that are fast enough, or the pending reason if none is."""
    if not candidates or not is_patient(need, now):
        return candidates, ""
    here = best_speed(need, rooms)
    fastest = here.work
    name = here.name
    if need.pace_elsewhere > fastest:
        fastest = need.pace_elsewhere
        name = need.fastest_elsewhere
    paces = [_pace(need, _gpus_of(candidate)) for candidate in candidates]
    acceptable = [
        candidate
        for candidate, pace in zip(candidates, paces, strict=True)
        if pace is None or FASTER_RATIO * pace > fastest
    ]
    if acceptable:
        return acceptable, ""
    best = max(pace for pace in paces if pace is not None)
    left = patient_until(need) - now
    return (), (
        f"would run {fastest / best:.1f} times as fast on {name} as on the free GPUs; waiting up "
        f"to {max(1.0, left / 60):.0f} min more for faster GPUs (placement.patience)"
    )


def best_speed(need: ResourceRequest, rooms: ReservationTable) -> NodeSpeed:
    """Return the job's best speed on any of these nodes if idle."""
    speed = NodeSpeed()
    for reservations, fit in zip(rooms.rooms, rooms.fits(need), strict=True):
        models = {gpu.model: gpu for gpu in reservations.plain.gpus}.values()
        if max((gpu_work(need, gpu) or 0.0 for gpu in models), default=0.0) <= speed.work:
            continue  # cheap check before the costly GPU filter
        if not any(refusal.what in UNRESOLVABLE_FILTERS for refusal in fit.refusals):
            work = _pace_of(need, reservations.plain)
            if work > speed.work:
                speed = NodeSpeed(
                    work=work, node=reservations.plain.node, name=reservations.plain.shown
                )
    return speed


def _pace_of(request: ResourceRequest, machine: NodeCapacity) -> float:
    paces = [gpu_work(request, gpu) or 0.0 for gpu in usable_gpus(request, machine)]
    paces.sort(reverse=True)
    return paces[request.gpu_count - 1] if len(paces) >= request.gpu_count else 0.0


def _pace(request: ResourceRequest, gpus: Sequence[GpuCapacity]) -> float | None:
    """Return the speed of the slowest GPU; None if a model is unknown."""
    paces = [gpu_work(request, gpu) for gpu in gpus]
    known = [pace for pace in paces if pace is not None]
    return min(known) if len(known) == len(paces) else None


def _gpus_of(candidate: Candidate) -> Sequence[GpuCapacity]:
    packing = candidate.fitted.packing
    return () if packing is None else packing.gpus
