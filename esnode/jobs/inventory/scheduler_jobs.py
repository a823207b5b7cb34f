"""Slurm jobs and pods as plain data. `esnode.control.schedulers` reads and tracks them."""

from msgspec import Struct, field

from esnode.base.inputs.reserve import AUTO, Reserve


class SchedulerJob(Struct, frozen=True, kw_only=True):
    """A Slurm job or a GPU pod on this node."""

    id: str
    """As users write it: ``812``, ``812_3`` or ``namespace/pod``."""
    attempt: str
    """Distinguishes runs with one id: the restart count, or the pod's UID."""
    cgroup_id: str
    """The id under which telemetry finds the job's processes."""
    name: str
    user: str
    uid: int | None = None
    state: str = "running"
    started_unix_seconds: float | None = None
    is_first_run: bool = False
    """Known never to have been restarted."""
    classes: tuple[str, ...] = ()
    """Such as ``qos:high``, the most specific first."""
    labels: dict[str, str] = field(default_factory=dict)
    gang: str = ""
    """Shared by all parts of a multi-node job."""
    gpu_count: int | None = None
    gpu_indices: tuple[int, ...] = ()
    opt_in: bool | None = None
    """The job's own choice about migration."""
    obstacle: str = ""
    """Why the job cannot migrate even if it opts in."""
    power_limit_watts: int | None = None
    """The limit per GPU that the job asks for."""
    power_limit_error: str = ""
    """Why the job's request for a limit is invalid."""
    power_reserve: Reserve = AUTO
    power_reserve_error: str = ""


class TrackedJob(Struct, kw_only=True):
    """One run of a job, with its usage on this node."""

    job: SchedulerJob
    gpus: tuple[str, ...] = ()
    energy_joules: float | None = None
    """Of the GPUs that the job has to itself."""
    capped_seconds: float | None = None
    ended_unix_seconds: float | None = None
