"""Decides which shared GPU a job may join.

A *shared* job declares its GPU memory. The first one takes a whole GPU like any other job, and
later ones join that GPU while their memory fits. Nothing isolates them from each other.
"""

from collections.abc import Iterable, Sequence

from esnode.base.text import counted, room_size
from esnode.jobs.placement.rules.gpu_refusal import GpuRefusal
from esnode.jobs.placement.rules.machine import GpuCapacity, GpuShare
from esnode.jobs.placement.rules.request import ResourceRequest

CONTEXT_BYTES = 512 * 1024**2
"""Added to each job's declared memory for its GPU context, which frameworks do not report."""
SHARED_JOBS_MAX = 32
"""On one GPU."""


def allowed_bytes(declared_bytes: int) -> int:
    """Return the GPU memory that is set aside for a shared job."""
    return declared_bytes + CONTEXT_BYTES


def counted_bytes(share: GpuShare) -> int:
    """Return the GPU memory that a shared job counts with."""
    return max(allowed_bytes(share.declared_bytes), share.used_bytes)


def spare_bytes(gpu: GpuCapacity) -> int | None:
    """Return the memory of a shared GPU that no job counts with; None if unknown.

    Below 0, the GPU is *short*: not every job could use the memory that it has declared.
    """
    if gpu.memory_total_bytes is None or not gpu.reports_process_memory:
        return None
    outside_jobs = (gpu.memory_used_bytes or 0) - sum(share.used_bytes for share in gpu.shares)
    outside_jobs = max(outside_jobs, gpu.memory_baseline_bytes or 0)
    return gpu.memory_total_bytes - outside_jobs - sum(map(counted_bytes, gpu.shares))


def left_bytes(gpu: GpuCapacity) -> int | None:
    """Return the most memory that one more job on a shared GPU may declare; None if unknown."""
    if gpu.takes_one_process or len(gpu.shares) >= SHARED_JOBS_MAX:
        return 0
    spare = spare_bytes(gpu)
    return None if spare is None else max(0, spare - CONTEXT_BYTES)


def jobs_per_gpu(declared_bytes: int, gpus: Sequence[GpuCapacity]) -> int:
    """Estimate how many equal jobs fit on one of these GPUs; the most if no size is known."""
    if gpus and all(gpu.takes_one_process for gpu in gpus):
        return 1
    sizes = [gpu.memory_total_bytes for gpu in gpus if gpu.memory_total_bytes]
    if not sizes:
        return SHARED_JOBS_MAX
    return max(1, min(SHARED_JOBS_MAX, min(sizes) // allowed_bytes(declared_bytes)))


def describe_shares(gpu: GpuCapacity) -> str:
    """Name the holders of a shared GPU."""
    return counted(len(gpu.shares), "shared job")


def why_not_joinable(request: ResourceRequest, gpu: GpuCapacity) -> GpuRefusal | None:
    """Return why a shared job cannot join a shared GPU; None if it can."""
    left = left_bytes(gpu)
    if gpu.foreign:
        return GpuRefusal("is", f"used by {gpu.foreign}")
    if gpu.takes_one_process:
        return GpuRefusal(
            "takes", "only one process, because its compute mode is EXCLUSIVE_PROCESS"
        )
    if gpu.takes_one_user and any(share.user != request.user for share in gpu.shares):
        return GpuRefusal("has", "another user's jobs under MPS, which serves one user at a time")
    if left is None:
        return GpuRefusal("does", "not report memory per process, which sharing needs")
    if len(gpu.shares) >= SHARED_JOBS_MAX:
        return GpuRefusal("has", f"{describe_shares(gpu)}, the maximum")
    if left < request.gpu_memory_bytes:
        return GpuRefusal("has", f"only {room_size(left)} left to share")
    if gpu.uuid in request.awaited_gpus:
        return GpuRefusal("takes", "no more shared jobs while a job ahead in the queue waits")
    if request.user_gpus_left == 0 and not has_job_of(request.user, gpu):
        return GpuRefusal("is", "shared by other users, and would exceed the user's GPU limit")
    return None


def has_job_of(user: str, gpu: GpuCapacity) -> bool:
    """Whether a shared GPU already counts as one of the user's."""
    return any(share.user == user for share in gpu.shares)


def in_joining_order(request: ResourceRequest, gpus: Iterable[GpuCapacity]) -> list[GpuCapacity]:
    """Sort shared GPUs, fullest first. A user with a GPU limit stays on the GPUs that they have."""
    has_limit = request.user_gpus_left is not None
    return sorted(
        gpus,
        key=lambda gpu: (
            has_limit and not has_job_of(request.user, gpu),
            gpu.is_risky,
            left_bytes(gpu) or 0,
            gpu.index,
        ),
    )
