"""The one definition of a free GPU: the scheduler would start a job of one GPU on it now."""

from typing import NamedTuple

from esnode.jobs.placement.rules.filters import NO_USAGE, fit, gpu_refusal, taken
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.model.job_states import GpuAvailability

_ANY_GPU = ResourceRequest(job="", gpu_count=1)


class Availability(NamedTuple):
    """Whether a GPU can take a job."""

    state: GpuAvailability
    reason: str = ""
    """Why a reserved or closed GPU takes no job."""


def availability_by_gpu(machine: NodeCapacity, why_closed: str | None) -> dict[str, Availability]:
    """Return each GPU's availability. `why_closed` is set if the whole node takes no job."""
    by_gpu = {gpu.uuid: _availability_of(gpu) for gpu in machine.gpus}
    free = tuple(gpu for gpu in machine.gpus if by_gpu[gpu.uuid].state is GpuAvailability.FREE)
    if free and why_closed is None:
        refusals = fit(_ANY_GPU, machine).refusals
        why_closed = refusals[0].line if refusals else None
    if why_closed is not None:
        by_gpu |= {gpu.uuid: Availability(GpuAvailability.CLOSED, why_closed) for gpu in free}
    return by_gpu


def _availability_of(gpu: GpuCapacity) -> Availability:
    if gpu.is_set_aside:
        job = gpu.holder_name or "a waiting job"
        return Availability(GpuAvailability.RESERVED, f"reserved for {job}")
    if taken(gpu) not in ("", NO_USAGE):
        return Availability(GpuAvailability.IN_USE)
    if refusal := gpu_refusal(_ANY_GPU, gpu):
        return Availability(GpuAvailability.CLOSED, f"the GPU {refusal}")
    return Availability(GpuAvailability.FREE)
