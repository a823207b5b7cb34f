"""Preemption levels, with the resources each frees and the work it loses.

SIGSTOP frees no memory (measured: 320,812 kB resident before and after), so it cannot preempt a GPU
job.
"""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptionLevel:
    """One preemption level."""

    level: str
    name: str
    frees_cpu: str
    frees_gpu_compute: str
    frees_gpu_memory: str
    frees_memory: str
    lost_work: str
    needs: str
    is_taken_here: bool
    """Whether the preemption planner uses this level."""

    @property
    def line(self) -> str:
        """The level's effects, for the audit log."""
        return (
            f"{self.level} ({self.name}) frees CPU: {self.frees_cpu}, GPU: "
            f"{self.frees_gpu_compute}, GPU memory: {self.frees_gpu_memory}, memory: "
            f"{self.frees_memory}; lost work: {self.lost_work}"
        )


STEPS: tuple[PreemptionLevel, ...] = (
    PreemptionLevel(
        level="L1",
        name="lower CPU weight and power share",
        frees_cpu="part",
        frees_gpu_compute="part",
        frees_gpu_memory="no",
        frees_memory="no",
        lost_work="none",
        needs="nothing",
        is_taken_here=True,
    ),
    PreemptionLevel(
        level="L2",
        name="stop its processes for a while (SIGSTOP or a frozen cgroup)",
        frees_cpu="yes",
        frees_gpu_compute="after the running kernel ends",
        frees_gpu_memory="no",
        frees_memory="no",
        lost_work="none, but peers time out (NCCL and HTTP; torch after 10 min)",
        needs="room for the memory of both; a whole gang or none; at most 5 min with GPUs",
        is_taken_here=False,
    ),
    PreemptionLevel(
        level="L3",
        name="suspend it with cuda-checkpoint",
        frees_cpu="yes",
        frees_gpu_compute="yes",
        frees_gpu_memory="yes, into memory",
        frees_memory="no, it takes as much as the GPU memory",
        lost_work="none",
        needs="driver 550 or later, as much memory as GPU memory, a probe of each process",
        is_taken_here=False,
    ),
    PreemptionLevel(
        level="L4",
        name="checkpoint, stop and requeue",
        frees_cpu="yes",
        frees_gpu_compute="yes",
        frees_gpu_memory="yes",
        frees_memory="yes",
        lost_work="since the checkpoint",
        needs="a job that checkpoints on request",
        is_taken_here=True,
    ),
    PreemptionLevel(
        level="L5",
        name="migrate to another node",
        frees_cpu="yes",
        frees_gpu_compute="yes",
        frees_gpu_memory="yes",
        frees_memory="yes",
        lost_work="since the checkpoint",
        needs="a node that accepts the job",
        is_taken_here=False,
    ),
    PreemptionLevel(
        level="L6",
        name="stop and requeue without a checkpoint",
        frees_cpu="yes",
        frees_gpu_compute="yes",
        frees_gpu_memory="yes",
        frees_memory="yes",
        lost_work="all",
        needs="a job that may run again, or an operator's policy",
        is_taken_here=True,
    ),
)
"""Mildest first."""

STEP_OF = {step.level: step for step in STEPS}
