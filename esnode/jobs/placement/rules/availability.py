"""The one definition of a free GPU: the scheduler would start a job of one GPU on it now."""

from collections.abc import Mapping
from typing import NamedTuple

from esnode.jobs.placement.rules.filters import NO_USAGE, fit, gpu_refusal, taken, unsuitable
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.sharing import left_bytes
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.job_states import GpuAvailability

_ANY_GPU = ResourceRequest(job="", gpu_count=1)


class Availability(NamedTuple):
    """Whether a GPU can take a job."""

    state: GpuAvailability
    reason: str = ""
    """Why a reserved or closed GPU takes no job."""
    why: Why | None = None
    is_shared: bool = False
    shared_left_bytes: int | None = None
    """The most memory that one more shared job may declare; None if unknown."""
    is_room_claimed: bool = False
    """A waiting job keeps some of that room from the jobs behind it."""


def availability_by_gpu(
    machine: NodeCapacity, why_closed: str | None, claimed_bytes: Mapping[str, float] | None = None
) -> dict[str, Availability]:
    """Return each GPU's availability.

    `why_closed` is set if the whole node takes no job. `claimed_bytes` is the room on each shared
    GPU that waiting jobs have claimed.
    """
    by_gpu = {gpu.uuid: _availability_of(gpu) for gpu in machine.gpus}
    for uuid, availability in by_gpu.items():
        if availability.shared_left_bytes and why_closed is not None:
            by_gpu[uuid] = availability._replace(shared_left_bytes=0)
        elif availability.shared_left_bytes and (claimed_bytes or {}).get(uuid):
            by_gpu[uuid] = availability._replace(is_room_claimed=True)
    free = tuple(gpu for gpu in machine.gpus if by_gpu[gpu.uuid].state is GpuAvailability.FREE)
    if free and why_closed is None:
        refusals = fit(_ANY_GPU, machine).refusals
        why_closed = refusals[0].line if refusals else None
    if why_closed is not None:
        closed = Availability(GpuAvailability.CLOSED, why_closed, Why.of(WhyCode.NODE_CLOSED))
        by_gpu |= {gpu.uuid: closed for gpu in free}
    return by_gpu


def _availability_of(gpu: GpuCapacity) -> Availability:
    if gpu.is_set_aside:
        why = Why.of(WhyCode.GPU_RESERVED, job=gpu.holder_name or "a waiting job")
        return Availability(GpuAvailability.RESERVED, why.text, why)
    if gpu.is_shared:
        left = 0 if gpu.foreign or unsuitable(_ANY_GPU, gpu) else left_bytes(gpu)
        return Availability(GpuAvailability.IN_USE, is_shared=True, shared_left_bytes=left)
    if taken(gpu) not in (None, NO_USAGE):
        return Availability(GpuAvailability.IN_USE)
    if refusal := gpu_refusal(_ANY_GPU, gpu):
        why = Why.of(WhyCode.GPU_UNUSABLE, cause=refusal.text)
        # The reason of an exclusion can be an operator's own text.
        is_excluded = gpu.is_up and not gpu.is_taking_work
        coded = Why.of(WhyCode.GPU_EXCLUDED) if is_excluded else why
        return Availability(GpuAvailability.CLOSED, why.text, coded)
    return Availability(GpuAvailability.FREE)
