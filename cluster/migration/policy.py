"""Decides which jobs should migrate off a node, subject to rate limits.

To *migrate* a job is to checkpoint it, stop it and restart it on another node. A job should leave
if an operator *drains* its node or one of its GPUs, if such a GPU is failing or too hot, or if the
node is *short* of power: its cap stays below what its jobs would draw.

`cause_of` says whether a node condition moves a job, and `why_blocked` whether the job may go now.
Both apply to esnode jobs, Slurm jobs and pods. A policy supplies its own cause.

Only a job's owner decides. Rebalancing power is cheaper than migrating, so a power shortfall counts
only after lasting much longer than a migration would.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from enum import IntEnum

from cluster.base.structs import dataclass
from cluster.migration import causes

OUTGOING_MAX = 1
"""Concurrent outbound migrations per node."""
RACK_OUTGOING_MAX = 2
"""Concurrent outbound migrations per rack."""
HOUR_SECONDS = 3600.0
DAY_SECONDS = 86_400.0
HOUR_RATIO = 0.1
"""Fraction of a node's jobs that may migrate per hour; at least one job."""
COOL_DOWN_SECONDS = 900.0
DAY_MAX = 3
"""Migrations per job per day."""
STEADY_SECONDS = 30.0
"""How long membership must be stable before migrating."""
SHORT_TIMES = 5.0
"""A shortfall must last this multiple of the migration time."""
GAIN_RATIO_MIN = 0.2
"""What both racks together must gain, as a part of the moving job's present speed. The way back
then loses as much, so errors in the estimates cannot send a job to and fro."""
COST_TIMES = 1.5
"""Minimum ratio of benefit to migration cost."""
HORIZON_SECONDS = 1800.0
"""Assumed remaining duration of a shortfall; an estimate."""


class MigrationCause(IntEnum):
    """The causes that node conditions give an esnode job to migrate, most urgent first."""

    DRAIN = 1
    FAILING = 2
    HOT = 3
    SHORT = 4

    @property
    def word(self) -> str:
        """The label used in metrics and audit logs."""
        return _CAUSES[self].word


_CAUSES = {
    MigrationCause.DRAIN: causes.Cause.DRAIN,
    MigrationCause.FAILING: causes.Cause.FAULT,
    MigrationCause.HOT: causes.Cause.HEAT,
    MigrationCause.SHORT: causes.Cause.SHORTAGE,
}
_MIGRATION_CAUSES = {cause: migration_cause for migration_cause, cause in _CAUSES.items()}


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConditions:
    """The node conditions and cluster state that affect migration and drains."""

    drain_reason: str = ""
    """The operator's drain reason; empty if not draining."""
    drained_gpus: Mapping[str, str] = field(default_factory=dict)
    """GPUs that an operator drains, with the reason. Only esnode's own jobs leave them."""
    failing: Mapping[str, str] = field(default_factory=dict)
    """GPUs that are about to fail, with the evidence."""
    hot: Mapping[str, str] = field(default_factory=dict)
    """GPUs to evacuate for overheating, with the evidence."""
    short_since_seconds: float | None = None
    """Start of the current continuous power shortfall."""
    shortage_evidence: str = ""
    closed_gate: str = ""
    """Why the power gate is closed, once that has lasted."""
    steady_seconds: float = 0.0
    """Time since the last observed membership change."""
    why_unable: str = ""
    """Why this node must not start migrations, such as being isolated or leaving."""
    peers_migrating_count: int = 0
    """Rack peers that report an outbound migration."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationCandidate:
    """A job considered for migration."""

    job: str
    gpus: tuple[str, ...] = ()
    priority: int = 0
    is_running: bool = True
    why_fixed: str = ""
    """Why the job cannot migrate; empty if it can."""
    moved_at_seconds: tuple[float, ...] = ()
    """Times of earlier migrations."""
    move_seconds: float = 60.0
    """Expected time to checkpoint, stop, transfer and restart."""
    work_seconds_lost: float = 0.0
    """Progress since the last checkpoint that migrating would lose."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationProposal:
    """A job to migrate now."""

    job: str
    cause: MigrationCause
    evidence: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedMigration:
    """A job that should migrate but is blocked."""

    job: str
    cause: MigrationCause
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EvictionRequest:
    """A request to move an esnode job, a Slurm job or a pod, for any cause."""

    job: str
    cause: causes.Cause
    evidence: str

    def as_proposal(self) -> MigrationProposal:
        """Convert a request that `propose` returned."""
        cause = _MIGRATION_CAUSES[self.cause]
        return MigrationProposal(job=self.job, cause=cause, evidence=self.evidence)

    def as_blocked(self, reason: str) -> BlockedMigration:
        """Convert a request that `propose` returned and that was refused."""
        return BlockedMigration(job=self.job, cause=_MIGRATION_CAUSES[self.cause], reason=reason)


def decide(
    conditions: NodeConditions,
    jobs: Sequence[MigrationCandidate],
    moves_at_seconds: Sequence[float],
    outgoing_count: int,
    now: float,
) -> tuple[tuple[MigrationProposal, ...], tuple[BlockedMigration, ...]]:
    """Return the migrations to start and those that are blocked.

    `moves_at_seconds` has the times of past automatic migrations; `outgoing_count` counts active
    ones.
    """
    by_id = {job.job: job for job in jobs}
    proposals: list[MigrationProposal] = []
    blocked: list[BlockedMigration] = []
    for request in propose(conditions, jobs):
        if reason := why_blocked(
            conditions,
            by_id[request.job],
            request.cause,
            moves_at_seconds=moves_at_seconds,
            outgoing_count=outgoing_count + len(proposals),
            job_count=len(jobs),
            now=now,
        ):
            blocked.append(request.as_blocked(reason))
        else:
            proposals.append(request.as_proposal())
    return tuple(proposals), tuple(blocked)


def propose(
    conditions: NodeConditions, jobs: Sequence[MigrationCandidate]
) -> list[EvictionRequest]:
    """Return the jobs that should leave: by cause, then running jobs, then least progress lost."""
    requests = []
    for job in sorted(jobs, key=lambda job: (not job.is_running, _cost_rank(job), job.job)):
        if reason := cause_of(conditions, job):
            cause, evidence = reason
            requests.append(EvictionRequest(job=job.job, cause=cause, evidence=evidence))
    return sorted(requests, key=lambda request: request.cause)


def cause_of(
    conditions: NodeConditions, job: MigrationCandidate
) -> tuple[causes.Cause, str] | None:
    """Return the most urgent reason for a job to leave, with its evidence."""
    if conditions.drain_reason:
        return causes.Cause.DRAIN, conditions.drain_reason
    for cause, affected in (
        (causes.Cause.DRAIN, conditions.drained_gpus),
        (causes.Cause.FAULT, conditions.failing),
        (causes.Cause.HEAT, conditions.hot),
    ):
        for gpu in job.gpus:
            if gpu in affected:
                return cause, affected[gpu]
    if conditions.short_since_seconds is not None and job.is_running and job.gpus:
        return causes.Cause.SHORTAGE, conditions.shortage_evidence
    return None


def why_blocked(
    conditions: NodeConditions,
    job: MigrationCandidate,
    cause: causes.Cause,
    *,
    moves_at_seconds: Sequence[float],
    outgoing_count: int,
    job_count: int,
    now: float,
) -> str:
    """Return the obstacle or limit that holds a migration back; empty if none does."""
    return (
        job.why_fixed
        or _why_not_now(conditions, cause)
        or _why_rate_limited(job, cause, moves_at_seconds, job_count, now)
        or ("another job is migrating from this node" if outgoing_count >= OUTGOING_MAX else "")
    )


def why_not_worth(
    *,
    speed_here: float | None,
    speed_there: float | None,
    job: MigrationCandidate,
    short_seconds: float,
    others_gain: float = 0.0,
) -> str:
    """Return why migrating for more power is not worthwhile, or an empty string.

    Speeds are relative to one reference GPU. Unknown speeds never justify a migration.
    `others_gain` is the speed that other jobs gain from the watts that this job frees, less what
    the jobs in the destination's rack lose to it.
    """
    if reason := why_too_soon(job, short_seconds):
        return reason
    if not speed_here or speed_there is None:
        return "the expected speedup is not known"
    gain = speed_there - speed_here + others_gain
    if gain < GAIN_RATIO_MIN * speed_here:
        counted = ", with the other jobs' gains and losses," if others_gain else ""
        return (
            f"the expected speedup of {gain / speed_here:.0%}{counted} is below the minimum of "
            f"{GAIN_RATIO_MIN:.0%}"
        )
    benefit = gain * HORIZON_SECONDS
    cost = speed_here * (job.move_seconds + job.work_seconds_lost)
    if benefit < COST_TIMES * cost:
        return f"the speedup would not justify the migration cost within {HORIZON_SECONDS:.0f} s"
    return ""


def why_too_soon(job: MigrationCandidate, short_seconds: float) -> str:
    """Return why a shortage has not lasted long enough to justify a migration; empty if it has."""
    required_seconds = SHORT_TIMES * job.move_seconds
    if short_seconds >= required_seconds:
        return ""
    return f"short of power for {short_seconds:.0f} s; migration requires {required_seconds:.0f} s"


def _cost_rank(job: MigrationCandidate) -> tuple[float, int]:
    """Rank a job by the GPU-seconds that a migration would lose, then by its priority."""
    return job.work_seconds_lost * max(1, len(job.gpus)), job.priority


def _why_not_now(conditions: NodeConditions, cause: causes.Cause) -> str:
    if conditions.why_unable:
        return conditions.why_unable
    if conditions.steady_seconds < STEADY_SECONDS and cause is not causes.Cause.DRAIN:
        return f"cluster membership changed {conditions.steady_seconds:.0f} s ago"
    if conditions.peers_migrating_count >= RACK_OUTGOING_MAX:
        return f"{conditions.peers_migrating_count} other nodes of the rack are moving jobs"
    return ""


def _why_rate_limited(
    job: MigrationCandidate,
    cause: causes.Cause,
    moves_at_seconds: Sequence[float],
    jobs_count: int,
    now: float,
) -> str:
    """Which rate limit holds a migration back; empty if none does.

    A drain has no limit. Leaving a hot, failing or uncapped GPU has only the daily limit, which
    stops a job that overheats every GPU from moving endlessly.
    """
    if cause is causes.Cause.DRAIN:
        return ""
    moves_today = sum(1 for time in job.moved_at_seconds if now - time < DAY_SECONDS)
    if moves_today >= DAY_MAX:
        return f"the job was moved {moves_today} times within a day, which is the limit"
    if cause in (causes.Cause.HEAT, causes.Cause.FAULT, causes.Cause.GATE):
        return ""

    # The cooldown is per job. The hourly limit is per node, and grows with its number of jobs.
    last_move = max(job.moved_at_seconds, default=None)
    if last_move is not None and now - last_move < COOL_DOWN_SECONDS:
        elapsed = now - last_move
        return f"the job was moved {elapsed:.0f} s ago; the cooldown is {COOL_DOWN_SECONDS:.0f} s"
    within_hour = sum(1 for time in moves_at_seconds if now - time < HOUR_SECONDS)
    hourly_limit = max(1, int(HOUR_RATIO * jobs_count))
    if within_hour >= hourly_limit:
        jobs = "1 job has" if within_hour == 1 else f"{within_hour} jobs have"
        return f"{jobs} left this node within an hour; the limit is {hourly_limit}"
    return ""
