"""Plans preemption on one node. The caller must persist a plan before executing it.

A *victim* is a running job that must yield to a queued one. The *level* says how: L1 throttles it,
L2 would pause it, L4 checkpoints and stops it, and L6 stops it without a checkpoint. A *gang* is a
group of jobs that run together. *Ageing* raises the effective priority of a job as it waits.

The mildest sufficient level is used: L1 if only power is short, otherwise L4 or L6 per victim. L2
is never used, because it frees no host or GPU memory.

Victims must be preemptible and lower in both base priority and effective priority at start, so
ageing alone never preempts. Gangs are preempted as a whole. Victims are chosen by lowest priority,
least lost work, then fewest GPUs; unnecessary ones are dropped.

A preempted job is immune for a period that doubles each time, and each node has an hourly limit.
"""

from collections.abc import Callable, Collection, Sequence

from cluster.base.structs import dataclass
from esnode.jobs.placement.rules.filters import fit
from esnode.jobs.placement.rules.machine import NodeCapacity, RunningJob, release, throttle_jobs
from esnode.jobs.placement.rules.preemption_levels import STEP_OF
from esnode.jobs.placement.rules.queueing import effective_priority
from esnode.jobs.placement.rules.request import ResourceRequest

HOUR_SECONDS = 3600.0
UNRESOLVABLE_FILTERS = ("node", "rack", "gate")
"""Filters that preemption cannot satisfy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptionPolicy:
    """Preemption limits."""

    preemptions_per_hour: int = 6
    """Per node."""
    immunity_seconds: float = 3600.0
    """Immunity after the restart that follows a job's first preemption."""
    immunity_doublings_max: int = 3
    promise_seconds: float = 7200.0
    """A victim still queued after this long gets the maximum aged priority."""
    is_stopping_allowed: bool = False
    """Whether jobs that cannot be rerun may still be preempted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Preemption:
    """A past preemption."""

    job: str
    node: str
    at_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptionHistory:
    """Past preemptions, covering at least the last day."""

    preemptions: tuple[Preemption, ...] = ()

    def remaining_count(self, node: str, policy: PreemptionPolicy, now: float) -> int:
        """Return how many preemptions remain in the node's hourly limit."""
        recent = sum(
            1
            for preemption in self.preemptions
            if preemption.node == node and 0.0 <= now - preemption.at_seconds < HOUR_SECONDS
        )
        return max(0, policy.preemptions_per_hour - recent)

    def is_immune(self, job: RunningJob, policy: PreemptionPolicy, now: float) -> bool:
        """Return whether the job is still immune after an earlier preemption."""
        # Ignore future timestamps, which predate a backward clock step.
        times = [
            preemption.at_seconds
            for preemption in self.preemptions
            if preemption.job == job.job and preemption.at_seconds <= now
        ]
        if not times:
            return False
        doublings = min(len(times) - 1, policy.immunity_doublings_max)
        started = job.started_at_seconds if job.started_at_seconds <= now else 0.0
        since = max(started, *times)
        return now < since + policy.immunity_seconds * float(1 << doublings)


@dataclass(frozen=True, slots=True, kw_only=True)
class Victim:
    """A job selected for preemption."""

    job: str
    level: str
    """A level from `preemption_levels.STEPS`."""
    gpus: tuple[str, ...]
    lost_gpu_seconds: float
    grace_seconds: float
    """The grace period for stopping."""
    promised_at_seconds: float | None
    """Target restart time; None if the job is only throttled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptionPlan:
    """A preemption plan for one node."""

    job: str
    """The queued job that benefits."""
    node: str
    victims: tuple[Victim, ...]
    level: str
    """The most disruptive preemption level used."""
    priority_max: int
    """The highest victim priority."""
    after: NodeCapacity
    """The node after the preemption."""

    @property
    def lost_gpu_seconds(self) -> float:
        """The total work lost by the victims."""
        return sum(victim.lost_gpu_seconds for victim in self.victims)

    @property
    def cost(self) -> tuple[object, ...]:
        """Sort key across nodes; lowest is best."""
        gpus = sum(len(victim.gpus) for victim in self.victims)
        return (self.level, self.priority_max, self.lost_gpu_seconds, gpus, self.node)

    def lines(self) -> tuple[str, ...]:
        """Return one audit line per victim."""
        return tuple(
            f"{victim.job} is preempted for {self.job} on {self.node}: "
            f"{STEP_OF[victim.level].line} "
            f"({victim.lost_gpu_seconds:.0f} GPU seconds), grace {victim.grace_seconds:g} s"
            for victim in self.victims
        )


@dataclass(frozen=True, slots=True)
class _Unit:
    """A job or a whole gang, preempted together."""

    jobs: tuple[RunningJob, ...]

    @property
    def priority(self) -> int:
        return max(job.priority for job in self.jobs)

    @property
    def gpu_count(self) -> int:
        return sum(len(job.gpus) for job in self.jobs)


Change = Callable[[NodeCapacity, Collection[str]], NodeCapacity]
"""Returns a node as it would be after the named jobs are throttled or stopped."""


def plan(
    need: ResourceRequest,
    machine: NodeCapacity,
    history: PreemptionHistory,
    policy: PreemptionPolicy,
    now: float,
) -> PreemptionPlan | None:
    """Return the mildest plan that fits the job; None if impossible or unnecessary."""
    refusals = fit(need, machine).refusals
    if not refusals or any(refusal.what in UNRESOLVABLE_FILTERS for refusal in refusals):
        return None
    units = _units(need, machine, history, policy, now)
    if not units:
        return None
    stops_remaining = history.remaining_count(machine.node, policy, now)
    failed_filters = {refusal.what: None for refusal in refusals}
    # Mildest first: the level, its possible victims, its effect, and the limit on victims.
    options: list[tuple[str, list[_Unit], Change, int]] = []

    # Level L1 throttles the victims, which helps only if power is all that is lacking. Level L6
    # stops them.
    if list(failed_filters) == ["watts"]:
        options.append(("L1", units, throttle_jobs, sum(len(unit.jobs) for unit in units)))
    stoppable_units = [unit for unit in units if _may_stop(unit, policy)]
    options.append(("L6", stoppable_units, release, stops_remaining))
    for level, candidates, change, victims_max in options:
        chosen = _fewest(need, machine, candidates, change)
        if chosen is not None and sum(len(unit.jobs) for unit in chosen) <= victims_max:
            return _planned(need, machine, chosen, level, change, policy, now)
    return None


def can_be_preempted(
    job: RunningJob, history: PreemptionHistory, policy: PreemptionPolicy, now: float
) -> bool:
    """Return whether a higher-priority job could preempt this job now."""
    return (
        job.is_preemptible
        and not job.is_stopping
        and _may_stop(_Unit((job,)), policy)
        and not history.is_immune(job, policy, now)
    )


def _units(
    request: ResourceRequest,
    machine: NodeCapacity,
    history: PreemptionHistory,
    policy: PreemptionPolicy,
    now: float,
) -> list[_Unit]:
    """Return the eligible victims in preemption order.

    A unit is one job, or a gang whose jobs are all on this node. The order is the lowest priority,
    then the least work lost, then the fewest GPUs.
    """
    aged_priority = effective_priority(request, now)
    groups: dict[tuple[str, str], list[RunningJob]] = {}
    for job in machine.running:
        groups.setdefault(("gang", job.gang) if job.gang else ("job", job.job), []).append(job)
    units = [
        _Unit(tuple(jobs))
        for jobs in groups.values()
        if len(jobs) >= jobs[0].gang_count
        and all(
            job.is_preemptible
            and not job.is_stopping
            and job.priority < request.priority
            and job.started_priority < aged_priority
            and not history.is_immune(job, policy, now)
            for job in jobs
        )
    ]
    return sorted(
        units,
        key=lambda unit: (
            unit.priority,
            sum(job.lost_gpu_seconds(now) for job in unit.jobs),
            unit.gpu_count,
            unit.jobs[0].job,
        ),
    )


def _may_stop(unit: _Unit, policy: PreemptionPolicy) -> bool:
    return policy.is_stopping_allowed or all(
        job.has_checkpoint or job.is_idempotent for job in unit.jobs
    )


def _fewest(
    request: ResourceRequest, machine: NodeCapacity, units: Sequence[_Unit], change: Change
) -> list[_Unit] | None:
    """Add victims in order until the job fits, then drop the unnecessary ones."""
    chosen: list[_Unit] = []
    for unit in units:
        chosen.append(unit)
        if _fits(request, machine, chosen, change):
            break
    else:
        return None
    for unit in reversed(chosen[:-1]):
        fewer = [other for other in chosen if other is not unit]
        if _fits(request, machine, fewer, change):
            chosen = fewer
    return chosen


def _fits(
    request: ResourceRequest, machine: NodeCapacity, units: Sequence[_Unit], change: Change
) -> bool:
    return fit(request, change(machine, _names(units))).packing is not None


def _names(units: Sequence[_Unit]) -> list[str]:
    return [job.job for unit in units for job in unit.jobs]


def _planned(
    request: ResourceRequest,
    machine: NodeCapacity,
    chosen: Sequence[_Unit],
    level: str,
    change: Change,
    policy: PreemptionPolicy,
    now: float,
) -> PreemptionPlan:
    victims = tuple(
        _victim(job, level, policy, now)
        for job in sorted((job for unit in chosen for job in unit.jobs), key=lambda job: job.job)
    )
    return PreemptionPlan(
        job=request.job,
        node=machine.node,
        victims=victims,
        level=max(victim.level for victim in victims),
        priority_max=max(unit.priority for unit in chosen),
        after=change(machine, _names(chosen)),
    )


def _victim(job: RunningJob, level: str, policy: PreemptionPolicy, now: float) -> Victim:
    # The planner calls every stop L6. A victim that can checkpoint gets the milder L4.
    if level == "L6":
        level = "L4" if job.has_checkpoint else "L6"
    lost_by_level = {"L4": job.lost_gpu_seconds(now), "L6": _all_work(job, now)}
    return Victim(
        job=job.job,
        level=level,
        gpus=job.gpus,
        lost_gpu_seconds=lost_by_level.get(level, 0.0),
        grace_seconds=job.grace_seconds,
        promised_at_seconds=now + policy.promise_seconds if level in lost_by_level else None,
    )


def _all_work(job: RunningJob, now: float) -> float:
    return max(0.0, now - job.started_at_seconds) * max(1, len(job.gpus))
