"""Whether a job waits for much faster GPUs than those that are free.

Its own file because it is the only rule by which a job that has a place does not take it. A long
job on GPUs that are several times slower than the others holds up everything that waits for it, and
nothing moves it away from there. How long a job runs nobody knows, so its submitter says for how
long it would rather wait, and nobody waits by default. It must not know who asks.
"""

from collections.abc import Sequence

from cluster.base.structs import dataclass
from esnode.workloads.scheduler.curves import peak_work
from esnode.workloads.scheduler.filters import usable_gpus
from esnode.workloads.scheduler.machine import GpuPlace, MachinePlace
from esnode.workloads.scheduler.preemption import HOPELESS
from esnode.workloads.scheduler.request import Need
from esnode.workloads.scheduler.reservations import Rooms
from esnode.workloads.scheduler.scoring import Candidate

FASTER_RATIO = 3.0
"""So many times as fast they have to be. Between the kinds that are in the data sheets today, that
is two generations (a choice of ours: within one, the score decides)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """How fast a job could go on a machine if that were empty."""

    work: float = 0.0
    """Of the slowest of its GPUs, as `peak_work` counts it; 0 where it could not go there."""
    node: str = ""
    name: str = ""


def patient_until(need: Need) -> float:
    """When it takes what there is."""
    return need.waiting_since_seconds + need.patience_seconds


def is_patient(need: Need, now: float) -> bool:
    """Whether it still waits for faster GPUs; not longer where the clock was set back."""
    return need.gpu_count > 0 and need.waiting_since_seconds <= now < patient_until(need)


def worth_taking(
    need: Need, rooms: Rooms, candidates: Sequence[Candidate], now: float
) -> tuple[Sequence[Candidate], str]:
    """Those places that it takes now, and where there are others alone, why it waits."""
    if not candidates or not is_patient(need, now):
        return candidates, ""
    there = best_pace(need, rooms)
    fastest, name = there.work, there.name
    if need.pace_elsewhere > fastest:
        fastest, name = need.pace_elsewhere, need.fastest_elsewhere
    paces = [_pace(need, _gpus_of(one)) for one in candidates]
    kept = [
        one
        for one, pace in zip(candidates, paces, strict=True)
        if pace is None or FASTER_RATIO * pace > fastest
    ]
    if kept:
        return kept, ""
    best = max(pace for pace in paces if pace is not None)
    left = patient_until(need) - now
    return (), (
        f"would go {fastest / best:.1f} times as fast on {name} as on the GPUs that are free, and "
        f"waits up to {max(1.0, left / 60):.0f} min more for such (placement.patience)"
    )


def best_pace(need: Need, rooms: Rooms) -> Pace:
    """The best that any of these machines could offer if it were empty."""
    found = Pace()
    for room, fitted in zip(rooms.rooms, rooms.fits(need), strict=True):
        models = {gpu.model for gpu in room.plain.gpus}
        if max((peak_work(one, need.load) or 0.0 for one in models), default=0.0) <= found.work:
            continue  # that is looked up at once; which GPUs it could use is not
        if not any(one.what in HOPELESS for one in fitted.refusals):
            work = _pace_of(need, room.plain)
            if work > found.work:
                found = Pace(work=work, node=room.plain.node, name=room.plain.shown)
    return found


def _pace_of(need: Need, machine: MachinePlace) -> float:
    paces = [peak_work(gpu.model, need.load) or 0.0 for gpu in usable_gpus(need, machine)]
    paces.sort(reverse=True)
    return paces[need.gpu_count - 1] if len(paces) >= need.gpu_count else 0.0


def _pace(need: Need, gpus: Sequence[GpuPlace]) -> float | None:
    """Of the slowest of them; None where a model is not known."""
    paces = [peak_work(gpu.model, need.load) for gpu in gpus]
    known = [pace for pace in paces if pace is not None]
    return min(known) if len(known) == len(paces) else None


def _gpus_of(candidate: Candidate) -> Sequence[GpuPlace]:
    packing = candidate.fitted.packing
    return () if packing is None else packing.gpus
