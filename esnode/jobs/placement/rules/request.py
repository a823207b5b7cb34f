"""The scheduler's representation of a queued job."""

from cluster.base.structs import dataclass, replace
from esnode.jobs.placement.rules.curves import PowerCurve
from esnode.jobs.placement.rules.gpu_speed import ModelSpeed

PRIORITY_MAX = 9


@dataclass(frozen=True, slots=True, kw_only=True)
class ResourceRequest:
    """A queued job's resource request and queue attributes."""

    job: str
    name: str = ""
    gpu_count: int = 0
    """Whole GPUs of one machine."""
    gpu_memory_bytes: int = 0
    """Minimum memory per GPU; 0 for any."""
    is_shared: bool = False
    """The job shares one GPU, of which it uses at most `gpu_memory_bytes`."""
    user: str = ""
    """Set only for a shared job, as are the next two fields."""
    user_gpus_left: int | None = None
    """How many more GPUs the user may hold; None without a limit."""
    awaited_gpus: tuple[str, ...] = ()
    """The UUIDs of the shared GPUs for which a job ahead in the queue waits."""
    gpu_models: tuple[str, ...] = ()
    """Accepted substrings of the model name; empty for any."""
    cpu_count: int = 0
    memory_bytes: int = 0
    minimum_watts: float | None = None
    """Per GPU; None for the GPU's minimum limit."""
    expected_watts: float | None = None
    """Uncapped draw per GPU; None to estimate it."""
    load: str = "mixed"
    """``compute``, ``mixed`` or ``decode``; sets sensitivity to power capping."""
    curve: PowerCurve | None = None
    """Learned from the job; takes precedence over the curve of `load`."""
    latency: str = "medium"
    """``low``, ``medium`` or ``high``; high weights speed the most."""
    nodes: tuple[str, ...] = ()
    """Allowed node names or ids; empty for any."""
    racks: tuple[str, ...] = ()
    patience_seconds: float = 0.0
    """How long to wait for much faster GPUs."""
    pace_elsewhere: float = 0.0
    """The best known speed on another node, for a job with patience."""
    fastest_elsewhere: str = ""
    """The name of the node with `pace_elsewhere`."""
    data: tuple[str, ...] = ()
    """Input data paths."""
    state_bytes: int = 0
    """State to transfer if the job runs on a node other than `state_node`."""
    state_node: str = ""
    priority: int = 4
    """0 to 9; 9 goes first."""
    is_preemptible: bool = False
    waiting_since_seconds: float = 0.0
    """On the clock of `now`. Reset on requeue, so a victim cannot overtake its preemptor."""
    room_node: str = ""
    """Id of the node where capacity was freed for this job, which then goes first in the queue."""
    promised_at_seconds: float | None = None
    """Target restart time of a preempted job."""
    runs_for_seconds: float | None = None
    """Expected run time; None if unknown."""
    speeds: tuple[ModelSpeed, ...] = ()
    """Measured for this job: one for each GPU model, all in the same unit."""
    position: float = 0.0
    """The job's place in the cluster's order. Equal places are ordered by priority and age."""
    may_reserve: bool | None = None
    """Whether the job reserves capacity while it is blocked; None for the node's own rule."""
    is_claim: bool = False
    """The job only reserves capacity: it is queued on another node, or may not start yet."""

    @property
    def shown(self) -> str:
        """The display name."""
        return self.name or self.job

    @property
    def shape(self) -> ResourceRequest:
        """The request without queue attributes; equal shapes fit the same nodes."""
        return replace(
            self,
            job="",
            name="",
            priority=0,
            is_preemptible=False,
            patience_seconds=0.0,
            pace_elsewhere=0.0,
            fastest_elsewhere="",
            waiting_since_seconds=0.0,
            room_node="",
            promised_at_seconds=None,
            runs_for_seconds=None,
            position=0.0,
            may_reserve=None,
            is_claim=False,
        )
