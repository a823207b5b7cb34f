"""Which jobs of a node should leave it, and why: the policy of moving work.

Pure. Its own file because a move costs work, and everything that keeps moves few stands here. The
owner decides about its own jobs and nobody else does: it knows what the others know, from the same
records, and what they do not. Watts move before work: a shortage counts only once it has lasted
much longer than a move takes. It must not know where a job could go.
Source: the hand-over of run rights, section 2.3, policy limits; rack power, section 6.2.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from enum import IntEnum

from cluster.base.structs import dataclass

OUTGOING_MAX = 1
"""Moves that a node has under way at once."""
RACK_OUTGOING_MAX = 2
"""Moves that the nodes of a rack have under way at once."""
HOUR_SECONDS = 3600.0
DAY_SECONDS = 86_400.0
HOUR_RATIO = 0.1
"""Part of a node's jobs that may be moved within an hour; at least one."""
COOL_DOWN_SECONDS = 900.0
DAY_MAX = 3
"""Moves of one job within a day."""
STEADY_SECONDS = 30.0
"""Nothing is moved until the membership has not changed for so long."""
SHORT_TIMES = 5.0
"""A shortage counts after so many times what the move takes."""
GAIN_RATIO_MIN = 0.2
COST_TIMES = 1.5
"""What is won has to be so many times what the move costs."""
HORIZON_SECONDS = 1800.0
"""For so long a shortage is taken to last once it counts (an estimate of ours)."""


class Cause(IntEnum):
    """Why jobs should leave, the most pressing first."""

    DRAIN = 1
    FAILING = 2
    HOT = 3
    SHORT = 4

    @property
    def word(self) -> str:
        """For metrics and audits."""
        return {1: "drain", 2: "failing", 3: "thermal", 4: "power"}[int(self)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """How the node is."""

    drain_reason: str = ""
    """Why an operator wants it empty; empty for no such wish."""
    failing: Mapping[str, str] = field(default_factory=dict)
    """GPUs that are about to fail, with the evidence."""
    hot: Mapping[str, str] = field(default_factory=dict)
    """GPUs that thermal care wants empty, with the evidence."""
    short_since_seconds: float | None = None
    """Since when the node has had less power than its work wants, without a break."""
    short_line: str = ""
    steady_seconds: float = 0.0
    """For how long the membership has not changed, as this node sees it."""
    why_alone: str = ""
    """Why this node is not to decide anything: it is cut off, it leaves."""
    mates_moving_count: int = 0
    """Other nodes of the rack that say that a job is leaving them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mover:
    """One job of the node, as a candidate."""

    job: str
    gpus: tuple[str, ...] = ()
    priority: int = 0
    is_running: bool = True
    why_fixed: str = ""
    """Why it cannot be moved; empty where it can."""
    moved_at_seconds: tuple[float, ...] = ()
    """When it was moved before."""
    move_seconds: float = 60.0
    """What a move takes: save, stop, transfer, start."""
    work_seconds_lost: float = 0.0
    """Work since its last save that a move would throw away."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """One job that should leave."""

    job: str
    cause: Cause
    evidence: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """One job that should leave and does not now."""

    job: str
    cause: Cause
    reason: str


def decide(
    condition: Condition,
    jobs: Sequence[Mover],
    moves_at_seconds: Sequence[float],
    outgoing_count: int,
    now: float,
) -> tuple[tuple[Proposal, ...], tuple[Held, ...]]:
    """Which job is to leave next, and which others should, with what keeps them.

    `moves_at_seconds` are the moves of this node that nobody ordered, `outgoing_count` those under
    way. Running jobs go before waiting ones, and among them the one that loses least.
    """
    wanted = [(cause, evidence, job) for job in jobs for cause, evidence in _causes(condition, job)]
    wanted.sort(key=lambda one: (one[0], not one[2].is_running, _lost(one[2]), one[2].job))
    proposals: list[Proposal] = []
    held: list[Held] = []
    room = OUTGOING_MAX - outgoing_count
    for cause, evidence, job in _first_of_each(wanted):
        reason = (
            job.why_fixed
            or _why_not_now(condition, cause)
            or _why_damped(job, cause, moves_at_seconds, len(jobs), now)
            or ("" if room > len(proposals) else "another job is leaving this node")
        )
        if reason:
            held.append(Held(job=job.job, cause=cause, reason=reason))
        else:
            proposals.append(Proposal(job=job.job, cause=cause, evidence=evidence))
    return tuple(proposals), tuple(held)


def why_not_worth(
    *, speed_here: float | None, speed_there: float | None, job: Mover, short_seconds: float
) -> str:
    """Why leaving for more power does not pay; empty where it does.

    Speeds are in units of one reference GPU; unknown ones pay nothing.
    """
    least = SHORT_TIMES * job.move_seconds
    if short_seconds < least:
        return f"short of power for {short_seconds:.0f} s; it counts after {least:.0f} s"
    if not speed_here or speed_there is None:
        return "what it would gain is not known"
    gain = speed_there / speed_here - 1.0
    if gain < GAIN_RATIO_MIN:
        return f"it would gain {gain:.0%}; less than {GAIN_RATIO_MIN:.0%} is not worth a move"
    won = (speed_there - speed_here) * HORIZON_SECONDS
    cost = speed_here * (job.move_seconds + job.work_seconds_lost)
    if won < COST_TIMES * cost:
        return f"it would lose as much by moving as it gains in {HORIZON_SECONDS:.0f} s"
    return ""


def _causes(condition: Condition, job: Mover) -> list[tuple[Cause, str]]:
    found: list[tuple[Cause, str]] = []
    if condition.drain_reason:
        found.append((Cause.DRAIN, condition.drain_reason))
    found += [
        (Cause.FAILING, condition.failing[gpu]) for gpu in job.gpus if gpu in condition.failing
    ]
    found += [(Cause.HOT, condition.hot[gpu]) for gpu in job.gpus if gpu in condition.hot]
    if condition.short_since_seconds is not None and job.is_running and job.gpus:
        found.append((Cause.SHORT, condition.short_line))
    return found


def _first_of_each(
    wanted: Sequence[tuple[Cause, str, Mover]],
) -> list[tuple[Cause, str, Mover]]:
    """Each job once, by its most pressing cause."""
    seen: dict[str, tuple[Cause, str, Mover]] = {}
    for one in wanted:
        seen.setdefault(one[2].job, one)
    return list(seen.values())


def _lost(job: Mover) -> tuple[float, int]:
    return job.work_seconds_lost * max(1, len(job.gpus)), job.priority


def _why_not_now(condition: Condition, cause: Cause) -> str:
    if condition.why_alone:
        return condition.why_alone
    if condition.steady_seconds < STEADY_SECONDS and cause is not Cause.DRAIN:
        return f"the membership has changed {condition.steady_seconds:.0f} s ago"
    if condition.mates_moving_count >= RACK_OUTGOING_MAX:
        return f"{condition.mates_moving_count} other nodes of the rack are moving jobs"
    return ""


def _why_damped(
    job: Mover, cause: Cause, moves_at_seconds: Sequence[float], jobs_count: int, now: float
) -> str:
    """Which rate limit holds a migration back; empty if none does.

    A drain has no limit. Leaving a hot or failing GPU has only the daily limit, which stops a job
    that overheats every GPU from touring the cluster.
    """
    if cause is Cause.DRAIN:
        return ""
    today = sum(1 for at in job.moved_at_seconds if now - at < DAY_SECONDS)
    if today >= DAY_MAX:
        return f"it was moved {today} times within a day"
    if cause in (Cause.HOT, Cause.FAILING):
        return ""
    last = max(job.moved_at_seconds, default=None)
    if last is not None and now - last < COOL_DOWN_SECONDS:
        return f"it was moved {now - last:.0f} s ago; not again within {COOL_DOWN_SECONDS:.0f} s"
    within_hour = sum(1 for at in moves_at_seconds if now - at < HOUR_SECONDS)
    most = max(1, int(HOUR_RATIO * jobs_count))
    if within_hour >= most:
        return f"{within_hour} jobs have left this node within an hour; at most {most} may"
    return ""
