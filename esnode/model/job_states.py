"""The states of jobs and GPUs, and the sets of them that decisions and views use.

Documents carry these as strings. Test a string for membership, and never convert it: a newer agent
may report a state that is not listed here. A migration's steps are the protocol's `MigrationStep`.
"""

from enum import StrEnum


class Phase(StrEnum):
    """A job's lifecycle phase on this node."""

    QUEUED = "queued"
    RUNNING = "running"
    """From just before the start until the exit is confirmed."""
    STOPPING = "stopping"
    """A stop was requested; processes may still be running."""
    ENDED = "ended"
    HANDED = "handed"
    """Ownership was transferred, but the destination has not acknowledged it."""
    GONE = "gone"
    """Another node owns the job."""
    DECLINED = "declined"
    """This node rejected the migration and will never start that epoch."""
    UNREADABLE = "unreadable"
    """A later release wrote one of the job's records, so the job may be in any other phase."""


LIVE_PHASES = (Phase.RUNNING, Phase.STOPPING)
"""The job may have processes on this node."""
OWNED_PHASES = (Phase.QUEUED, *LIVE_PHASES)
"""This node owns the job."""
OPEN_PHASES = (*OWNED_PHASES, Phase.HANDED, Phase.UNREADABLE)
"""This node owns the job, or may get it back."""
SENT_PHASES = (Phase.HANDED, Phase.GONE)
"""This node has transferred the job."""
PAST_PHASES = (Phase.ENDED, Phase.GONE)
"""This node has had the job, and only its files remain."""
FINISHED_PHASES = (*PAST_PHASES, Phase.DECLINED)
"""The phases that are not open."""


class JobState(StrEnum):
    """What a job is doing: its phase, refined by its processes or its result."""

    QUEUED = "queued"
    STARTING = "starting"
    RUNNING = "running"
    RESTARTING = "restarting"
    DRAINING = "draining"
    SAVING = "saving"
    STOPPING = "stopping"
    HANDED = "handed"
    GONE = "gone"
    DECLINED = "declined"
    UNREADABLE = "unreadable"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    STOPPED = "stopped"
    INTERRUPTED = "interrupted"
    ENDED = "ended"
    """The result is unknown."""
    HELD = "held"
    """The job's node is unreachable, and the job is listed from its backup."""
    MIGRATING = "migrating"
    """Only for the jobs of Slurm and Kubernetes, as are the next two."""
    MIGRATED = "migrated"
    UNKNOWN = "unknown"


LIVE_JOB_STATES = (
    JobState.STARTING,
    JobState.RUNNING,
    JobState.RESTARTING,
    JobState.DRAINING,
    JobState.SAVING,
    JobState.STOPPING,
)
"""The states of the live phases."""
UNSUCCESSFUL_JOB_STATES = (JobState.FAILED, JobState.INTERRUPTED, JobState.STOPPED)
"""The job has ended before its work was done."""


class ReplacementStage(StrEnum):
    """The stage of a replicated server's move, which starts a copy first."""

    PLACING = "placing"
    STARTING = "starting"
    """The replacement is on its node but not ready."""
    DRAINING = "draining"
    """The replacement is ready; the original is finishing in-flight requests."""
    STOPPING = "stopping"
    REPLACED = "replaced"
    GIVEN_UP = "given up"


class GpuUse(StrEnum):
    """A GPU's state in the cluster's list."""

    IDLE = "idle"
    BUSY = "busy"
    CAPPED = "capped"
    """Busy, and throttled by its power limit."""
    FAULTY = "faulty"
    DOWN = "down"
    UNKNOWN = "unknown"


class GpuAvailability(StrEnum):
    """Whether the scheduler would give a GPU to a job."""

    FREE = "free"
    IN_USE = "in_use"
    RESERVED = "reserved"
    """Idle, but kept for a waiting job."""
    CLOSED = "closed"
    """Idle, but the GPU or its node takes no job."""


GPU_STATES_IN_USE = (GpuUse.BUSY, GpuUse.CAPPED)
FAILED_GPU_STATES = (GpuUse.FAULTY, GpuUse.DOWN)
