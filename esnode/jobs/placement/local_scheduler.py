"""Schedules this node's queue and reserves capacity for inbound jobs. Performs no I/O.

A *machine* is a `NodeCapacity`, the scheduler's model of the node. A *place* is a reservation of
capacity for a job that is migrating here, and to make *room* is to preempt running jobs. A job with
*patience* waits for a while for faster GPUs. In the signatures, `need` is a
job's resource request.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from esnode.jobs.inventory.holders import users_of
from esnode.jobs.inventory.workloads import Workload, list_workloads
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import retry_in_seconds
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.unreadable import reservations_of_unreadable
from esnode.jobs.placement.cluster_queue import ClusterQueue
from esnode.jobs.placement.decisions import (
    PreemptionRequest,
    QueueStanding,
    ScheduledStart,
    SchedulingResult,
)
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.leaving import ROOM_SECONDS, RoomRequest
from esnode.jobs.placement.machine import (
    NodeName,
    PowerHeadroom,
    cpus_of,
    machine_of,
    oldest_age_seconds,
    other_holders,
    resource_request_of,
    runtime_ids_of,
    user_of,
)
from esnode.jobs.placement.other_gpus import other_gpu_minors
from esnode.jobs.placement.own_report import allocation_of, queue_age_key
from esnode.jobs.placement.preemption import (
    preemption_request_of,
    why_not_preempted,
    with_preemptible_gpus,
)
from esnode.jobs.placement.rules.decide import (
    Decision,
    Placed,
    Preempt,
    Waiting,
    decide,
    explain_places,
)
from esnode.jobs.placement.rules.filters import BusyGpus, fit, gpu_refusal, reserve_free_resources
from esnode.jobs.placement.rules.holds import first_passed
from esnode.jobs.placement.rules.machine import RISKY_SCORE, GpuCapacity, NodeCapacity, release
from esnode.jobs.placement.rules.model_choice import (
    demand_watts,
    gpu_work,
    measured_speed,
    speed_source,
)
from esnode.jobs.placement.rules.packing import level_of
from esnode.jobs.placement.rules.preemption import Preemption, PreemptionHistory, PreemptionPolicy
from esnode.jobs.placement.rules.queue_report import USERS_MAX, Group, report_text
from esnode.jobs.placement.rules.queueing import RESERVATIONS_MAX
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.process.adapters import JobAllocation
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.documents.jobs import GpuModelSpeed, JobExplanation
from esnode.model.job_states import Phase
from esnode.model.readings.snapshot import Snapshot
from esnode.model.routes.jobs import EXPLAIN_JOB

_PREEMPTION_OFF = "control_preemption is off"
PREEMPTIONS_KEPT = 200


_AWAITS_JOBS = Why.of(WhyCode.AWAITS_JOBS)
_USER_LIMIT = Why.of(WhyCode.USER_LIMIT)
_SWEEP_LIMIT = Why.of(WhyCode.SWEEP_LIMIT)


class _Candidates(NamedTuple):
    """The queued jobs, as one pass sees them."""

    jobs: list[tuple[Job, ResourceRequest]]
    waits: dict[JobId, tuple[str, ...]]
    """The reasons of the jobs that are held back, or wait for a retry."""
    codes: dict[JobId, Why]
    stand_ins: dict[JobId, JobId]
    """For a job too far back in its group to get a GPU: an earlier job with the same reasons."""


@dataclass(slots=True, kw_only=True, eq=False)
class LocalScheduler:
    """The scheduler for one node.

    `machine` builds the node's capacity from telemetry and the journal, and `decide` applies the
    rules of `esnode.jobs.placement.rules` to it and the queue. The caller carries the decisions
    out. `keep_place` and `promise_room` reserve capacity for an inbound job, which counts as
    running until `drop_place`.
    """

    node: Callable[[], NodeName]
    power: Callable[[], PowerHeadroom]
    """Returns the node's power cap, and how much more power it could get."""
    boot_id: Callable[[], str]
    workloads: Callable[[Snapshot], Sequence[Workload]] = lambda snapshot: list_workloads(
        snapshot, ()
    )
    """The holders of the node's GPUs. Starts and reservations are read from the journal."""
    risk_scores: Callable[[], Mapping[str, int]] = dict
    """Failure risk by GPU UUID."""
    saved_at: Callable[[JobId], float | None] = lambda _: None
    """Time of the job's last checkpoint; None if unknown."""
    curves: LearnedCurves = field(default_factory=LearnedCurves)
    kept: dict[JobId, Job] = field(default_factory=dict)
    """Reservations for inbound jobs, counted as running."""
    joining: dict[JobId, Job] = field(default_factory=dict)
    """The inbound jobs that only join this node's queue, and so reserve nothing."""
    rooms: dict[JobId, RoomRequest] = field(default_factory=dict)
    """The requests to preempt here for jobs that must leave their GPUs."""
    policy: PreemptionPolicy = field(default_factory=PreemptionPolicy)
    why_no_preemption: Callable[[], str] = lambda: _PREEMPTION_OFF
    """Why preemption is disabled; empty if it is enabled."""
    is_preemption_off: bool | None = None
    """Whether preemption is switched off, so that none is even planned.

    In observe mode, preemption is also disabled, but is still planned for display. If None, the
    mode counts as off while `why_no_preemption` returns its default.
    """
    preemptions: deque[Preemption] = field(default_factory=lambda: deque(maxlen=PREEMPTIONS_KEPT))
    """The recent preemptions, for the hourly limit and the victims' immunity."""
    snapshot_age_seconds: Callable[[Snapshot], float] = lambda snapshot: 0.0
    """The time since a snapshot was taken, which the ages of its readings do not include."""
    prefers_cuda_uuids: bool = False
    """Passed on in each `JobAllocation`."""
    queue: ClusterQueue = field(default_factory=ClusterQueue)
    """The cluster's order, in which this node's jobs have their places."""
    user_name: Callable[[str], str] = lambda user: user
    """Turns a process's UID into a name, without blocking."""
    _freed: dict[str, float] = field(default_factory=dict)
    """When each GPU was confirmed free."""
    _preempting_nodes: dict[JobId, str] = field(default_factory=dict)
    """The node on which capacity is being freed for each job."""
    busy_reasons: dict[str, BusyGpus] = field(default_factory=dict)
    """The last pass's pending reasons that only say that other jobs hold the GPUs."""
    _latest: tuple[Sequence[ResourceRequest], Sequence[Decision]] = ((), ())
    """The requests and decisions of the last pass."""

    def freed(self, gpus: Sequence[str], now_unix_seconds: float) -> None:
        """Mark GPUs as confirmed free, overriding older telemetry."""
        self._freed |= dict.fromkeys(gpus, now_unix_seconds)

    def update_queue(
        self, job_table: JobTable, snapshot: Snapshot | None, now: float
    ) -> NodeCapacity | None:
        """Bring the cluster's order up to date, and return the node's capacity if that is known."""
        machine = None if snapshot is None else self.machine(job_table, snapshot, now)
        for job_id, room in list(self.rooms.items()):
            if job_id in self.kept or abs(now - room.renewed_unix_seconds) > ROOM_SECONDS:
                del self.rooms[job_id]
        promised = [
            job
            for job in map(job_table.get, self._preempting_nodes)
            if job and not self.queue.is_kept_out(job)
        ]
        promised += [room.job for room in self.rooms.values() if room.is_granted]
        reserved = {job.id: job for job in promised if job.phase is Phase.QUEUED} | self.kept
        capacity = machine
        if snapshot is not None and machine is not None:
            self.queue.outside_gpus = self._outside_gpus(machine, snapshot)
            capacity = _without_preemption(machine) if self.why_no_preemption() else machine
        self.queue.update(job_table, self.node(), capacity, reserved.values(), now)
        return machine

    def _outside_gpus(
        self, machine: NodeCapacity, snapshot: Snapshot
    ) -> tuple[tuple[str, int], ...]:
        """Count the GPUs that each user keeps from the queue's jobs."""
        occupied = {gpu.uuid for gpu in machine.gpus if gpu.foreign and not gpu.holders}
        uses = {
            (report_text(self.user_name(user)), gpu)
            for workload in (self.workloads(snapshot) if occupied else ())
            for gpu in occupied.intersection(workload.gpus)
            for user in users_of(workload, gpu)
        }
        return tuple(sorted(Counter(user for user, _ in uses).items())[:USERS_MAX])

    def standing_of(
        self, job: Job, job_table: JobTable, snapshot: Snapshot | None, now: float
    ) -> QueueStanding | None:
        """Return a waiting job's place in the cluster's queue."""
        if not self.queue.covers(job_table):
            self.update_queue(job_table, snapshot, now)
        return self.queue.standing_of(job, now)

    def first_passed_by(
        self,
        job: Job,
        peer_groups: Sequence[Group],
        job_table: JobTable,
        snapshot: Snapshot | None,
        now: float,
    ) -> tuple[float, Group] | None:
        """Return when a waiting job needs the GPUs of a running job that has passed it."""
        if (allocation := allocation_of(job, now)) is None:
            return None
        self.update_queue(job_table, snapshot, now)
        report = self.queue.report
        return first_passed(allocation, self.queue.own_id, report, (*report.groups, *peer_groups))

    def decide(
        self, job_table: JobTable, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> SchedulingResult:
        """Run one scheduling pass: starts, preemptions and pending reasons."""
        now = now_unix_seconds
        queued = job_table.held(Phase.QUEUED)
        if snapshot is None:
            return SchedulingResult(
                waits={job.id: ("the node has no telemetry yet",) for job in queued}
            )
        queued_ids = {job.id for job in queued}
        self._preempting_nodes = {
            job: node for job, node in self._preempting_nodes.items() if job in queued_ids
        }

        machine = self.update_queue(job_table, snapshot, now)
        assert machine is not None
        jobs, waits, codes, stand_ins = self._candidates(job_table, machine, now)
        ready = self.queue.in_order(jobs, now)
        history = self._history()
        no_preemption_reason = self.why_no_preemption()
        may_preempt = not no_preemption_reason
        capacity = machine if may_preempt else _without_preemption(machine)
        decisions = decide(ready, [capacity], history, now, policy=self.policy)
        starts: list[ScheduledStart] = []
        preemptions: list[PreemptionRequest | None] = []
        self._latest = ready, decisions
        self.busy_reasons = {
            one.lines[0]: one.busy for one in decisions if isinstance(one, Waiting) and one.busy
        }
        age_seconds = oldest_age_seconds(snapshot)
        priorities = {request.job: request.priority for request in ready if not request.is_claim}
        is_off = self.is_preemption_off
        if is_off is None:
            is_off = no_preemption_reason == _PREEMPTION_OFF

        # `why_off` is empty if preemption is allowed, or is only blocked for now.
        why_off = no_preemption_reason if is_off else ""
        over_limit = self._over_limit(decisions, job_table, machine)
        early = _joining_new_gpus(decisions, machine)
        for decision in decisions:
            job_id = JobId(decision.job)
            match decision:
                case _ if job_id not in priorities:
                    pass
                case _ if job_id in self.rooms:
                    preemptions.append(self._follow_room(decision, job_table, age_seconds))
                case Placed() if job_id in over_limit:
                    waits[job_id] = (over_limit[job_id],)
                    codes[job_id] = _USER_LIMIT
                case Placed() if job_id in early:
                    waits[job_id] = ("waiting for its turn on a GPU that has just become shared",)
                    codes[job_id] = Why.of(WhyCode.AWAITS_TURN)
                case Placed():
                    self._preempting_nodes.pop(job_id, None)
                    starts.append(self._start_of(decision, machine, snapshot))
                case Waiting():
                    self._give_up_useless_hold(decision, now)
                    waits[job_id] = decision.lines + why_not_preempted(
                        priorities[job_id], machine, job_table, history, self.policy, now, why_off
                    )
                    codes[job_id] = decision.why or Why.of(WhyCode.AWAITS_TURN)
                case Preempt():
                    room = preemption_request_of(decision, job_table, age_seconds=age_seconds)
                    preemptions.append(room)
                    waits[job_id] = (
                        (f"waits to preempt {room.victims_shown}",) if room else decision.lines
                    )
                    codes[job_id] = Why.of(WhyCode.AWAITS_PREEMPTION)
        # Plan again with preemption allowed, so that a waiting job can say what it would preempt.
        if not may_preempt and not why_off:
            preemptions += [
                preemption_request_of(decision, job_table, age_seconds=age_seconds)
                for decision in decide(ready, [machine], history, now, policy=self.policy)
                if isinstance(decision, Preempt) and JobId(decision.job) in waits
            ]
        waits |= {job: waits[other] for job, other in stand_ins.items() if other in waits}
        codes |= {job: codes[other] for job, other in stand_ins.items() if other in codes}
        requests = tuple(request for request in preemptions if request is not None)
        return SchedulingResult(
            starts=tuple(starts), preemptions=requests, waits=waits, wait_codes=codes
        )

    def has_room_requests(self) -> bool:
        """Whether a pass has work although no job is queued."""
        return bool(self.rooms)

    def _follow_room(
        self, decision: Decision, job_table: JobTable, age_seconds: float | None
    ) -> PreemptionRequest | None:
        """Note a pass's decision on a room request, and return the preemption that it needs."""
        room = self.rooms[JobId(decision.job)]
        room.is_considered = True
        room.is_ready = isinstance(decision, Placed)
        if not isinstance(decision, Preempt):
            return None
        return preemption_request_of(
            decision, job_table, age_seconds=age_seconds, leaving_job=room.job
        )

    def _candidates(self, job_table: JobTable, machine: NodeCapacity, now: float) -> _Candidates:
        """Select the queued jobs that a pass considers."""
        candidates = _Candidates([], {}, {}, {})
        limited = self.queue.why_limited()
        held_back = self.queue.cluster.why_held_back()
        by_group: dict[str, list[JobId]] = {}
        for job in sorted(job_table.held(Phase.QUEUED), key=queue_age_key):
            place = self.queue.place_of(job.id)
            alike = by_group.setdefault(place[0].key, []) if place else []
            if reason := job.unknown_fields_reason:
                candidates.waits[job.id] = (reason,)
                candidates.codes[job.id] = Why.of(WhyCode.NEEDS_UPGRADE)
            elif wait := held_back.get(job.id):
                candidates.waits[job.id] = (wait.text,)
                candidates.codes[job.id] = wait.why
            elif job.id in limited:
                candidates.waits[job.id] = (limited[job.id],)
                is_at_most = job.id in self.queue.at_most.reasons
                candidates.codes[job.id] = _SWEEP_LIMIT if is_at_most else _USER_LIMIT
            elif job.awaits_predecessors:
                candidates.waits[job.id] = ("waits for other jobs",)
                candidates.codes[job.id] = _AWAITS_JOBS
            elif (delay_seconds := retry_in_seconds(job, now)) > 0.0:
                candidates.waits[job.id] = (f"retrying in {delay_seconds:.0f} s: {job.reason}",)
                candidates.codes[job.id] = Why.of(WhyCode.AWAITS_RETRY)
            elif len(alike) > len(machine.gpus) + RESERVATIONS_MAX:
                candidates.stand_ins[job.id] = alike[-1]
            else:
                alike.append(job.id)
                candidates.jobs.append((job, self._queued_request(job)))
        waiting = {job.id for job, _ in candidates.jobs}
        candidates.jobs.extend(
            (room.job, self._queued_request(room.job))
            for room in self.rooms.values()
            if room.job.id not in waiting
        )
        return candidates

    def _over_limit(
        self, decisions: Sequence[Decision], job_table: JobTable, machine: NodeCapacity
    ) -> dict[JobId, str]:
        """Return the starts beyond the cluster's plan that exceed a user's GPU limit."""
        taken: Counter[str] = Counter()
        # A shared GPU counts once for each user.
        counted = {(share.user, gpu.uuid) for gpu in machine.gpus for share in gpu.shares}
        reasons = {}
        for decision in decisions:
            job = job_table.get(JobId(decision.job))
            is_waiting = job is not None and self.queue.place_of(job.id) is not None
            if job and is_waiting and isinstance(decision, Placed):
                user = user_of(job.owner)
                uses = {(user, gpu) for gpu in decision.gpus}
                if job.shares_gpu and uses <= counted:
                    continue
                taken[user] += 0 if self.queue.is_starting(job.id) else len(decision.gpus)
                if not self.queue.is_starting(job.id) and taken[user] > self.queue.gpus_left(user):
                    reasons[job.id] = self.queue.limit_reason(user)
                else:
                    counted |= uses
        return reasons

    def _give_up_useless_hold(self, waiting: Waiting, now: float) -> None:
        """Release the GPUs that the order holds here for a job that would not fit anyway."""
        turn = self.queue.own_turns.get(JobId(waiting.job))
        if turn and turn.node == self.queue.own_id and not (turn.is_start or waiting.kept_on):
            self.queue.pass_over(JobId(waiting.job), turn.node, now)

    def _queued_request(self, job: Job) -> ResourceRequest:
        """Build a queued job's request, including its reservation and best remote speed."""
        speed = self.queue.cluster.speed_elsewhere(job.id)
        room = self.rooms.get(job.id)
        if room is not None:  # a job that must leave does not wait for faster GPUs
            node = self.node().id or self.queue.own_id
            request = replace(self.curves.request_of(job), patience_seconds=0.0)
            return replace(request, room_node=node if room.is_granted else "")
        return replace(
            self.curves.request_of(job),
            room_node=self._preempting_nodes.get(job.id, ""),
            pace_elsewhere=speed.work,
            fastest_elsewhere=speed.name,
        )

    def made_room(self, room: PreemptionRequest, now_unix_seconds: float) -> None:
        """Record a preemption, reserving the freed capacity and protecting the victims."""
        request = room
        if request.leaving_job is None:
            self._preempting_nodes[request.for_job] = request.node
        elif (asked := self.rooms.get(request.for_job)) is not None:
            asked.is_granted = True
            self.queue.cluster.note_queue_change()
        self.preemptions += [
            Preemption(job=victim.job, node=request.node, at_seconds=now_unix_seconds)
            for victim in request.victims
        ]

    def explain(
        self, job: Job, job_table: JobTable, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> JobExplanation:
        """Return a document that explains the job's placement or why it is pending."""
        now = now_unix_seconds
        machine = None if snapshot is None else self.machine(job_table, snapshot, now)
        if machine is not None and job.phase is Phase.QUEUED:
            for request in _reserved_ahead_of(job.id, *self._latest):
                machine = reserve_free_resources(request, machine, now)
        if machine is not None and snapshot is not None and job.is_live:
            machine = _with_own_watts_free(job, machine, snapshot)
        return explain_job(job, self.curves.request_of(job), machine, now)

    def machine(self, job_table: JobTable, snapshot: Snapshot, now: float) -> NodeCapacity:
        """Build the node's capacity from telemetry and job allocations."""
        reserved = reservations_of_unreadable(job_table) | self.kept
        jobs = (*job_table.occupying(), *reserved.values())
        workloads = self.workloads(snapshot)
        machine = machine_of(
            snapshot, jobs, self.power(), self.queue.cluster.excluded_gpus(), self.node(), workloads
        )
        # Ignore future timestamps, which predate a backward clock step.
        freed = {uuid: at for uuid, at in self._freed.items() if at <= now}
        snapshot_age = self.snapshot_age_seconds(snapshot)
        ages = {gpu.uuid: snapshot_age + (gpu.age_seconds or 0.0) for gpu in snapshot.gpus}
        risky = {uuid for uuid, score in self.risk_scores().items() if score >= RISKY_SCORE}
        gpus = [replace(gpu, is_risky=True) if gpu.uuid in risky else gpu for gpu in machine.gpus]
        return replace(
            machine,
            # Reservations cannot be preempted.
            running=tuple(
                replace(
                    job,
                    is_preemptible=job.is_preemptible and job.job not in reserved,
                    saved_at_seconds=self.saved_at(JobId(job.job)),
                )
                for job in machine.running
            ),
            gpus=tuple(
                # A reading from before the GPU was freed still shows the job that has ended.
                _as_idle(gpu, workloads) if now - ages[gpu.uuid] < freed.get(gpu.uuid, 0.0) else gpu
                for gpu in gpus
            ),
        )

    def machine_after_reservations(
        self, job_table: JobTable, snapshot: Snapshot, now: float
    ) -> NodeCapacity:
        """Return the capacity that a new job would find, behind the jobs that wait."""
        machine = self.machine(job_table, snapshot, now)
        if not job_table.held(Phase.QUEUED):  # no pass has run since the last job left the queue
            for hold in self.queue.held_for_peers:
                held = ResourceRequest(job="", name=hold.description, gpu_count=hold.gpu_count)
                machine = reserve_free_resources(held, machine, now)
            return machine
        requests, decisions = self._latest
        keeping = {one.job for one in decisions if isinstance(one, Waiting) and one.kept_on}
        for request in requests if keeping else ():
            if request.job in keeping:
                machine = reserve_free_resources(request, machine, now)
        return machine

    def keep_place(
        self, job: Job, job_table: JobTable, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> tuple[str, ...]:
        """Reserve capacity for an inbound job; return the reasons on failure.

        The job competes with the cluster's queue as if it were queued here.
        """
        if snapshot is None:
            return ("the node has no telemetry yet",)
        machine = self.update_queue(job_table, snapshot, now_unix_seconds)
        assert machine is not None
        jobs = self._candidates(job_table, machine, now_unix_seconds).jobs
        if job.id not in self.rooms:  # a room request is among the candidates already
            jobs.append((job, self.curves.request_of(job)))
        requests = self.queue.in_order(jobs, now_unix_seconds)
        for decision in decide(
            requests, [_without_preemption(machine)], PreemptionHistory(), now_unix_seconds
        ):
            match decision:
                case Placed() if decision.job == job.id:
                    self.kept[job.id] = replace(job, phase=Phase.RUNNING, gpus=decision.gpus)
                    self.rooms.pop(job.id, None)
                    self.queue.cluster.note_queue_change()
                    return ()
                case Waiting() if decision.job == job.id:
                    return decision.lines
                case _:
                    pass
        return ("no capacity is available for the job",)

    def machine_with_yields(
        self, job_table: JobTable, snapshot: Snapshot, now: float
    ) -> NodeCapacity:
        """Return the node's capacity for a report to a peer.

        The `yields_above` of each GPU is the priority that a job must exceed to preempt there.
        """
        machine = self.machine(job_table, snapshot, now)
        if self.why_no_preemption():
            return machine
        return with_preemptible_gpus(machine, self._history(), self.policy, now)

    def promise_room(
        self, job: Job, job_table: JobTable, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> tuple[str, ...]:
        """Accept an inbound job that could preempt local jobs; return the reasons on failure.

        Nothing is preempted until the job arrives and the guardrails permit it.
        """
        reason = self.why_no_preemption()
        if reason or snapshot is None:
            return (reason or "the node has no telemetry yet",)
        machine = self.machine(job_table, snapshot, now_unix_seconds)
        # A reservation without GPUs is an earlier promise to preempt, which competes with this job.
        reserved = [
            resource_request_of(other)
            for other in self.kept.values()
            if not other.gpus and other.id != job.id
        ]
        promised = [request for request in reserved if request.gpu_count]
        jobs = self._candidates(job_table, machine, now_unix_seconds).jobs
        requests = [*(request for _, request in jobs), *promised, resource_request_of(job)]
        decisions = decide(
            requests, [machine], self._history(), now_unix_seconds, policy=self.policy
        )
        if any(isinstance(decision, Preempt) and decision.job == job.id for decision in decisions):
            self.kept[job.id] = replace(job, phase=Phase.RUNNING)
            return ()
        return ("no job on the destination can be preempted now",)

    def _history(self) -> PreemptionHistory:
        return PreemptionHistory(preemptions=tuple(self.preemptions))

    def drop_place(self, job_id: JobId) -> None:
        """Release a reservation."""
        self.kept.pop(job_id, None)
        self.joining.pop(job_id, None)
        self.queue.cluster.note_queue_change()

    def inbound_job(self, job_id: JobId) -> Job | None:
        """Return a job that this node has agreed to take, with or without capacity."""
        return self.kept.get(job_id) or self.joining.get(job_id)

    def expect(self, job_id: JobId) -> None:
        """Put an arriving job first in the queue if it has reserved capacity.

        A job that was accepted to preempt others is queued normally.
        """
        stored_job = self.kept.get(job_id)
        if stored_job is not None and (
            stored_job.gpus or not resource_request_of(stored_job).gpu_count
        ):
            self._preempting_nodes[job_id] = self.node().id

    def _start_of(
        self, placed: Placed, machine: NodeCapacity, snapshot: Snapshot
    ) -> ScheduledStart:
        nodes = {
            gpu.numa_node
            for gpu in machine.gpus
            if gpu.uuid in placed.gpus and gpu.numa_node is not None
        }
        allocation = JobAllocation(
            gpus=placed.gpus,
            cpus=cpus_of(nodes, snapshot),
            boot_id=self.boot_id(),
            runtime_ids=runtime_ids_of(placed.gpus, snapshot),
            other_gpu_minors=other_gpu_minors(placed.gpus, snapshot),
            prefers_cuda_uuids=self.prefers_cuda_uuids,
        )
        return ScheduledStart(job=JobId(placed.job), given=allocation)


def _reserved_ahead_of(
    job: JobId, requests: Sequence[ResourceRequest], decisions: Sequence[Decision]
) -> list[ResourceRequest]:
    """Return the jobs that reserved capacity ahead of this pending job."""
    reserved: list[str] = []
    for decision in decisions:
        if decision.job == job:
            by_job = {request.job: request for request in requests}
            return [by_job[other] for other in reserved] if isinstance(decision, Waiting) else []
        if isinstance(decision, Waiting) and decision.kept_on:
            reserved.append(decision.job)
    return []


def _joining_new_gpus(decisions: Sequence[Decision], machine: NodeCapacity) -> set[str]:
    """Return the jobs that would join a GPU which becomes shared only in this pass.

    The cluster's order has not handed out the room on such a GPU yet, so they wait for the next
    pass. Otherwise they would pass the jobs of all other nodes.
    """
    not_shared = {gpu.uuid for gpu in machine.gpus if not gpu.is_shared}
    taken: set[str] = set()
    jobs = set()
    for decision in decisions:
        if isinstance(decision, Placed):
            if taken.intersection(decision.gpus):
                jobs.add(decision.job)
            taken |= not_shared.intersection(decision.gpus)
    return jobs


def _without_preemption(machine: NodeCapacity) -> NodeCapacity:
    """Return the node with every job marked non-preemptible."""
    running = tuple(replace(job, is_preemptible=False) for job in machine.running)
    return replace(machine, running=running)


def _as_idle(gpu: GpuCapacity, workloads: Sequence[Workload]) -> GpuCapacity:
    """Return the GPU as idle, for a reading that predates its job's confirmed exit."""
    return replace(
        gpu,
        foreign=other_holders(workloads, gpu.uuid, only_scheduled=True),
        memory_used_bytes=gpu.memory_baseline_bytes or 0,
        shares=tuple(replace(share, used_bytes=0) for share in gpu.shares),
        utilization_ratio=0.0,
    )


def explain_job(
    job: Job, need: ResourceRequest, machine: NodeCapacity | None, now: float
) -> JobExplanation:
    """Build the explanation; `machine` is None if there is no telemetry yet.

    A running job is evaluated as if it were being scheduled now.
    """
    request = need
    document: JobExplanation = {
        "schema": EXPLAIN_JOB.schema,
        "id": job.id,
        "terms": [],
        "filters": [],
    }
    if machine is None:
        return document | {
            "filters": [{"rule": "machine", "line": "the node has no telemetry yet"}]
        }

    # Remove the job's own reservation, so that the job does not compete with itself.
    if job.is_live:
        machine = _without(job, machine)
    fitted = fit(request, machine)
    document["terms"] = [
        {
            "node": row.node,
            "term": row.term,
            "raw": row.raw,
            "unit": row.unit,
            "ratio": round(row.normalised_ratio, 4),
            "weight": row.weight,
            "contribution": round(row.contribution, 4),
        }
        for row in explain_places(request, [machine], now)
    ]
    document["filters"] = [
        {"rule": refusal.what, "line": refusal.line} for refusal in fitted.refusals
    ]
    document["gpus"] = [
        {
            "gpu": gpu.uuid,
            "index": gpu.index,
            "is_its": gpu.uuid in job.gpus,
            "refusal": refusal.text if (refusal := gpu_refusal(request, gpu)) else "",
            "margin_celsius": gpu.margin_celsius,
        }
        for gpu in machine.gpus
    ]

    # One GPU stands for each model.
    models = {gpu.model: gpu for gpu in machine.gpus if gpu.model and request.gpu_count}
    document["models"] = [_explain_model(request, gpu) for gpu in models.values()]
    packing = fitted.packing
    document["gpus_now"] = [] if packing is None else [gpu.uuid for gpu in packing.gpus]
    document["gpus_share"] = level_of([gpu for gpu in machine.gpus if gpu.uuid in job.gpus])
    return document


def _explain_model(request: ResourceRequest, gpu: GpuCapacity) -> GpuModelSpeed:
    speed = measured_speed(request, gpu)
    return {
        "model": gpu.model,
        "source": speed_source(request, gpu),
        "h100_ratio": gpu_work(request, gpu),
        "draw_watts": demand_watts(request, gpu),
        "unit": speed.unit if speed else None,
        "units_per_second": speed.per_second if speed else None,
        "units_per_joule": speed.per_second / speed.watts if speed else None,
    }


def _with_own_watts_free(job: Job, machine: NodeCapacity, snapshot: Snapshot) -> NodeCapacity:
    """Count the power that a running job holds above its GPUs' lowest limits as spare."""
    power = machine.power
    if power.spare_watts is None:
        return machine
    drawn_watts = 0.0
    allowed_watts = 0.0
    for reading in (gpu.reading for gpu in snapshot.gpus if gpu.uuid in job.gpus):
        if reading and (lowest := reading.power_limit_min_watts):
            drawn_watts += max(0.0, (reading.power_watts or 0.0) - lowest)
            allowed_watts += max(0.0, (reading.power_limit_enforced_watts or 0.0) - lowest)
    # A limit can include spare watts, so the two are not added.
    spare_watts = max(
        power.spare_watts + drawn_watts / power.supply_efficiency_ratio,
        allowed_watts / power.supply_efficiency_ratio,
    )
    return replace(machine, power=replace(power, spare_watts=spare_watts))


def _without(job: Job, machine: NodeCapacity) -> NodeCapacity:
    """Return the node without the job's reservations and power draw."""
    released = release(machine, [job.id])
    if machine.power.bound_watts is not None:
        return released  # under a cap, guaranteed power counts instead of draw
    gpus = tuple(
        replace(gpu, draw_watts=gpu.idle_watts) if gpu.uuid in job.gpus else gpu
        for gpu in released.gpus
    )
    return replace(released, gpus=gpus)
