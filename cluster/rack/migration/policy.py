"""Decides which jobs should migrate off a node, subject to rate limits.

Only a job's owner decides. Rebalancing power is cheaper than migrating, so a power shortfall counts
only after lasting much longer than a migration would.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from enum import IntEnum

from cluster.base.structs import dataclass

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
COST_TIMES = 1.5
"""Minimum ratio of benefit to migration cost."""
HORIZON_SECONDS = 1800.0
"""Assumed remaining duration of a shortfall; an estimate."""


class MigrationCause(IntEnum):
    """Reasons to migrate, most urgent first."""

    DRAIN = 1
    FAILING = 2
    HOT = 3
    SHORT = 4

    @property
    def word(self) -> str:
        """The label used in metrics and audit logs."""
        return {1: "drain", 2: "failing", 3: "thermal", 4: "power"}[int(self)]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConditions:
    """Node conditions that affect migration."""

    drain_reason: str = ""
    """The operator's drain reason; empty if not draining."""
    failing: Mapping[str, str] = field(default_factory=dict)
    """GPUs that are about to fail, with the evidence."""
    hot: Mapping[str, str] = field(default_factory=dict)
    """GPUs to evacuate for overheating, with the evidence."""
    short_since_seconds: float | None = None
    """Start of the current continuous power shortfall."""
    short_line: str = ""
    steady_seconds: float = 0.0
    """Time since the last observed membership change."""
    why_alone: str = ""
    """Why this node must not start migrations, such as being isolated or leaving."""
    mates_moving_count: int = 0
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


def decide(
    condition: NodeConditions,
    jobs: Sequence[MigrationCandidate],
    moves_at_seconds: Sequence[float],
    outgoing_count: int,
    now: float,
) -> tuple[tuple[MigrationProposal, ...], tuple[BlockedMigration, ...]]:
    """Return the migrations to start and those that are blocked.

    `moves_at_seconds` has the times of past automatic migrations; `outgoing_count` counts active
    ones. For each cause, running jobs go first, starting with the one that loses least progress.
    """
    wanted = [(cause, evidence, job) for job in jobs for cause, evidence in _causes(condition, job)]
    wanted.sort(key=lambda one: (one[0], not one[2].is_running, _lost(one[2]), one[2].job))
    proposals: list[MigrationProposal] = []
    held: list[BlockedMigration] = []
    room = OUTGOING_MAX - outgoing_count
    for cause, evidence, job in _first_of_each(wanted):
        reason = (
            job.why_fixed
            or _why_not_now(condition, cause)
            or _why_damped(job, cause, moves_at_seconds, len(jobs), now)
            or ("" if room > len(proposals) else "another job is migrating from this node")
        )
        if reason:
            held.append(BlockedMigration(job=job.job, cause=cause, reason=reason))
        else:
            proposals.append(MigrationProposal(job=job.job, cause=cause, evidence=evidence))
    return tuple(proposals), tuple(held)


def why_not_worth(
    *,
    speed_here: float | None,
    speed_there: float | None,
    job: MigrationCandidate,
    short_seconds: float,
) -> str:
    """Return why migrating for more power is not worthwhile, or an empty string.

    Speeds are relative to one reference GPU. Unknown speeds never justify a migration.
    """
    least = SHORT_TIMES * job.move_seconds
    if short_seconds < least:
        return f"short of power for {short_seconds:.0f} s; migration requires {least:.0f} s"
    if not speed_here or speed_there is None:
        return "the expected speedup is not known"
    gain = speed_there / speed_here - 1.0
    if gain < GAIN_RATIO_MIN:
        return f"the expected speedup of {gain:.0%} is below the minimum of {GAIN_RATIO_MIN:.0%}"
    won = (speed_there - speed_here) * HORIZON_SECONDS
    cost = speed_here * (job.move_seconds + job.work_seconds_lost)
    if won < COST_TIMES * cost:
        return f"the speedup would not justify the migration cost within {HORIZON_SECONDS:.0f} s"
    return ""


def _causes(condition: NodeConditions, job: MigrationCandidate) -> list[tuple[MigrationCause, str]]:
    found: list[tuple[MigrationCause, str]] = []
    if condition.drain_reason:
        found.append((MigrationCause.DRAIN, condition.drain_reason))
    found += [
        (MigrationCause.FAILING, condition.failing[gpu])
        for gpu in job.gpus
        if gpu in condition.failing
    ]
    found += [(MigrationCause.HOT, condition.hot[gpu]) for gpu in job.gpus if gpu in condition.hot]
    if condition.short_since_seconds is not None and job.is_running and job.gpus:
        found.append((MigrationCause.SHORT, condition.short_line))
    return found


def _first_of_each(
    wanted: Sequence[tuple[MigrationCause, str, MigrationCandidate]],
) -> list[tuple[MigrationCause, str, MigrationCandidate]]:
    """Keep only the most urgent cause of each job."""
    seen: dict[str, tuple[MigrationCause, str, MigrationCandidate]] = {}
    for one in wanted:
        seen.setdefault(one[2].job, one)
    return list(seen.values())


def _lost(job: MigrationCandidate) -> tuple[float, int]:
    return job.work_seconds_lost * max(1, len(job.gpus)), job.priority


def _why_not_now(condition: NodeConditions, cause: MigrationCause) -> str:
    if condition.why_alone:
        return condition.why_alone
    if condition.steady_seconds < STEADY_SECONDS and cause is not MigrationCause.DRAIN:
        return f"cluster membership changed {condition.steady_seconds:.0f} s ago"
    if condition.mates_moving_count >= RACK_OUTGOING_MAX:
        return f"{condition.mates_moving_count} other nodes of the rack are moving jobs"
    return ""


def _why_damped(
    job: MigrationCandidate,
    cause: MigrationCause,
    moves_at_seconds: Sequence[float],
    jobs_count: int,
    now: float,
) -> str:
    """Which rate limit holds a migration back; empty if none does.

    A drain has no limit. Leaving a hot or failing GPU has only the daily limit, which stops a job
    that overheats every GPU from touring the cluster.
    """
    if cause is MigrationCause.DRAIN:
        return ""
    today = sum(1 for at in job.moved_at_seconds if now - at < DAY_SECONDS)
    if today >= DAY_MAX:
        return f"the job was moved {today} times within a day, which is the limit"
    if cause in (MigrationCause.HOT, MigrationCause.FAILING):
        return ""
    last = max(job.moved_at_seconds, default=None)
    if last is not None and now - last < COOL_DOWN_SECONDS:
        return (
            f"the job was moved {now - last:.0f} s ago; the cooldown is {COOL_DOWN_SECONDS:.0f} s"
        )
    within_hour = sum(1 for at in moves_at_seconds if now - at < HOUR_SECONDS)
    most = max(1, int(HOUR_RATIO * jobs_count))
    if within_hour >= most:
        return f"{within_hour} jobs have left this node within an hour; the limit is {most}"
    return ""
