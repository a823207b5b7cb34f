"""One deterministic scheduling pass. No resource is allocated twice within a pass.

The pass goes through the queue in order. A job that fits is placed. One that does not may
*backfill*, that is, use reserved capacity if it will finish before that is needed. Otherwise it
preempts jobs of lower priority, or waits and perhaps reserves capacity.

A *machine* is a node's capacity, and a *need* is a job's resource request. `rooms` tracks what the
pass has allocated on each node. A request's *shape* is the request without its queue attributes. A
job with *patience* declines slow GPUs for a while.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.jobs.placement.rules import queueing
from esnode.jobs.placement.rules.filters import BusyGpus, Refusal
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.patience import worth_taking
from esnode.jobs.placement.rules.preemption import (
    UNRESOLVABLE_FILTERS,
    Preemption,
    PreemptionHistory,
    PreemptionPlan,
    PreemptionPolicy,
    Victim,
    plan,
)
from esnode.jobs.placement.rules.queueing import effective_priority
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.reservations import NodeReservations, ReservationTable
from esnode.jobs.placement.rules.scoring import Candidate, TermRow, best, explain
from esnode.model.coded_reasons import Why

LINES_MAX = 4
"""Limit on pending reasons per job."""

Choice = Callable[[ResourceRequest, Sequence[Candidate]], int]
"""Picks an index from a non-empty list of feasible nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Placed:
    """A job that is to be started."""

    job: str
    node: str
    gpus: tuple[str, ...] = ()
    """UUIDs, by index."""
    level: str = ""
    """The GPUs' shared topology level; see `packing.LEVELS`."""
    minimum_watts: tuple[tuple[str, float], ...] = ()
    """Guaranteed board power, by GPU UUID."""
    has_passed: bool = False
    """The job is backfilled into another job's reservation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting:
    """A job that stays queued."""

    job: str
    priority: int
    """The effective priority, including ageing."""
    lines: tuple[str, ...]
    """Pending reasons, most common first."""
    kept_on: str = ""
    """The node with a reservation for the job; empty if none."""
    busy: BusyGpus | None = None
    """Set if the first reason is only that other jobs hold the GPUs."""
    why: Why | None = None
    """The first reason's code."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Preempt:
    """A decision to preempt running jobs for a queued job."""

    job: str
    """The queued job that benefits."""
    node: str
    level: str
    """The most disruptive preemption level used."""
    victims: tuple[Victim, ...]
    lines: tuple[str, ...]
    """For the audit."""


Decision = Placed | Waiting | Preempt


@dataclass(slots=True)
class _Pass:
    """The state of one pass."""

    rooms: ReservationTable
    history: PreemptionHistory
    policy: PreemptionPolicy
    choose: Choice
    now: float
    reservation_count: int = 0
    """Jobs that reserved capacity in this pass."""
    planned: list[Preemption] = field(default_factory=list)
    """This pass's preemptions, which count toward the hourly limits."""
    explanations: dict[int, tuple[Refusal, ...]] = field(default_factory=dict)
    """Cached pending reasons, by shape number."""


def decide(
    needs: Iterable[ResourceRequest],
    machines: Sequence[NodeCapacity],
    history: PreemptionHistory,
    now: float,
    *,
    policy: PreemptionPolicy | None = None,
    choose: Choice = best,
) -> tuple[Decision, ...]:
    """Return a decision for each queued job, in queue order."""
    state = _Pass(
        rooms=ReservationTable(machines, now),
        history=history,
        policy=policy or PreemptionPolicy(),
        choose=choose,
        now=now,
    )
    return tuple(_decide_one(request, state) for request in queueing.order(needs, now))


def explain_places(
    need: ResourceRequest, machines: Sequence[NodeCapacity], now: float
) -> tuple[TermRow, ...]:
    """Return the scoring terms of every feasible node, best node first."""
    return explain(need, ReservationTable(machines, now).candidates(need))


def _decide_one(request: ResourceRequest, state: _Pass) -> Decision:
    """Start the job if it fits; otherwise backfill, await a preemption, preempt, or wait."""
    if request.is_claim:
        return _wait(request, state, (), kept_on=state.rooms.keep_one(request))
    feasible = state.rooms.candidates(request)
    candidates, why_patient = worth_taking(request, state.rooms, feasible, state.now)
    if why_patient:
        return _wait(request, state, (why_patient,), kept_on="")
    if candidates:
        chosen = candidates[state.choose(request, candidates)]
        reservations = state.rooms.room_of(chosen.machine.node)
        state.rooms.place(request, reservations, chosen.fitted)
        return _placed(request, chosen)
    return (
        _backfilled(request, state)
        or _waiting_for_preemption(request, state)
        or _preempted(request, state)
        or _waiting(request, state)
    )


def _placed(request: ResourceRequest, chosen: Candidate, *, has_passed: bool = False) -> Placed:
    packing = chosen.fitted.packing
    assert packing is not None
    return Placed(
        job=request.job,
        node=chosen.machine.node,
        gpus=tuple(gpu.uuid for gpu in packing.gpus),
        level=packing.level,
        minimum_watts=tuple(chosen.fitted.minimum_watts.items()),
        has_passed=has_passed,
    )


def _backfilled(request: ResourceRequest, state: _Pass) -> Placed | None:
    """Backfill a job into a reservation if it will finish in time."""
    if request.runs_for_seconds is None:
        return None
    for reservations in state.rooms.rooms:
        backfill = state.rooms.passing(request, reservations)
        if backfill is None:
            continue
        fitted, needed_at = backfill
        if queueing.may_backfill(request, needed_at, state.now):
            chosen = Candidate(machine=reservations.plain, fitted=fitted, raw=())
            state.rooms.place_within(request, reservations, fitted)
            return _placed(request, chosen, has_passed=True)
    return None


def _waiting_for_preemption(request: ResourceRequest, state: _Pass) -> Waiting | None:
    """Wait for preemptions in progress instead of starting more."""
    for reservations in state.rooms.rooms:
        being_preempted = reservations.being_preempted
        if being_preempted and state.rooms.claim(request, reservations, reservations.future):
            name = reservations.plain.shown
            line = (
                f"preemption in progress on {name}: "
                f"waiting for {', '.join(being_preempted)} to yield"
            )
            return _wait(request, state, (line,), kept_on=name)
    return None


def _preempted(request: ResourceRequest, state: _Pass) -> Preempt | None:
    history = PreemptionHistory(preemptions=(*state.history.preemptions, *state.planned))
    options: list[tuple[NodeReservations, PreemptionPlan]] = []
    for reservations in state.rooms.rooms:
        if any(
            job.is_preemptible and job.priority < request.priority
            for job in reservations.future.running
        ):
            node_plan = plan(request, reservations.future, history, state.policy, state.now)
            if node_plan is not None:
                options.append((reservations, node_plan))
    if not options:
        return None
    reservations, node_plan = min(options, key=lambda option: option[1].cost)
    if not state.rooms.claim(request, reservations, node_plan.after):
        return None
    state.planned += [
        Preemption(job=victim.job, node=node_plan.node, at_seconds=state.now)
        for victim in node_plan.victims
        # Level L1 only throttles its victim, and does not count toward the hourly limit.
        if victim.level != "L1"
    ]
    return Preempt(
        job=request.job,
        node=node_plan.node,
        level=node_plan.level,
        victims=node_plan.victims,
        lines=node_plan.lines(),
    )


def _waiting(request: ResourceRequest, state: _Pass) -> Waiting:
    lines = _reasons(request, state)
    kept_on = ""
    if queueing.may_reserve(request, state.reservation_count, state.now):
        kept_on = state.rooms.keep_one(request)
        state.reservation_count += bool(kept_on)
    refusals = state.explanations.get(state.rooms.number_of(request.shape))
    waiting = _wait(request, state, lines, kept_on=kept_on)
    return replace(waiting, busy=refusals[0].busy, why=refusals[0].why) if refusals else waiting


def _wait(
    request: ResourceRequest, state: _Pass, lines: tuple[str, ...], *, kept_on: str
) -> Waiting:
    return Waiting(
        job=request.job,
        priority=effective_priority(request, state.now),
        lines=lines,
        kept_on=kept_on,
    )


def _reasons(request: ResourceRequest, state: _Pass) -> tuple[str, ...]:
    """Return one reason per failed filter, with the number of nodes affected."""
    if not state.rooms.rooms:
        return ("no machine is known",)
    number = state.rooms.number_of(request.shape)
    if number not in state.explanations:
        state.explanations[number] = _summarize_refusals(request, state.rooms)
    reserved_for = [
        resource_request.shown
        for reservations in state.rooms.rooms
        if request.gpu_count <= len(reservations.plain.gpus)  # the others are too small anyway
        for resource_request in reservations.asides
    ]
    lines = tuple(refusal.line for refusal in state.explanations[number])
    if not reserved_for:
        return lines
    reserved_reason = f"capacity is reserved for {', '.join(reserved_for)}, ahead in the queue"
    return (*lines, reserved_reason)


def _summarize_refusals(
    request: ResourceRequest, reservation_table: ReservationTable
) -> tuple[Refusal, ...]:
    counts: dict[str, int] = {}
    first_reasons: dict[str, Refusal] = {}
    for fit in reservation_table.fits(request):
        for refusal in fit.refusals:
            counts[refusal.what] = counts.get(refusal.what, 0) + 1
            first_reasons.setdefault(refusal.what, refusal)
    order = sorted(counts, key=lambda rule: (rule in UNRESOLVABLE_FILTERS, -counts[rule], rule))
    node_count = len(reservation_table.rooms)
    if node_count == 1:
        return tuple(first_reasons[rule] for rule in order[:LINES_MAX])
    return tuple(
        Refusal(
            what=rule, line=f"{counts[rule]} of {node_count} machines: {first_reasons[rule].line}"
        )
        for rule in order[:LINES_MAX]
    )
