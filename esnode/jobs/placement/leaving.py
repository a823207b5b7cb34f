"""The scheduler's records of running jobs that must leave their node or their GPUs. No I/O.

Such a job has a *claim* in the cluster's order, and keeps running until the order gives it GPUs. It
may also send a *room request* to one node, which then preempts for it as for a queued job.
"""

from cluster.base.structs import dataclass
from esnode.jobs.model.job import Job


@dataclass(frozen=True, slots=True, kw_only=True)
class LeavingClaim:
    """A running job's claim on other GPUs."""

    job: Job
    """The job under the ID that the destination will see: for a server, its replacement's ID."""
    nodes: frozenset[str]
    """The IDs of the nodes that could take the job."""
    is_delayed: bool = False
    """Another migration must end first, so the job keeps a turn that it cannot use yet."""


@dataclass(slots=True, kw_only=True, eq=False)
class RoomRequest:
    """A request to preempt on this node, for a job that still runs on its old GPUs."""

    job: Job
    """The job as if it were queued here."""
    renewed_unix_seconds: float
    is_considered: bool = False
    """A scheduling pass has seen the request."""
    is_granted: bool = False
    """Jobs were preempted, and their GPUs are reserved for this job."""
    is_ready: bool = False
    """The job would fit now."""


ROOM_SECONDS = 30.0
"""A room request that is not renewed for this long ends, and its GPUs go back to the queue."""
