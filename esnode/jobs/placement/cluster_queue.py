"""A node's view of the cluster's queue, and what the order allows its own jobs. No I/O.

A node that is not in `peers`, because its agent is older or it does not answer, takes no part: any
job may ask it for GPUs, and it serves its own queue first.

The order knows only counts of GPUs, CPUs and memory. If a job does not take the GPUs that the order
gives it, its group is *passed over* on that node for a while, so that the GPUs do not stay idle.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import NamedTuple

import msgspec

from cluster.base.structs import dataclass, replace
from cluster.migration.queue_rules import QueueRules
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import counted
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import retry_in_seconds
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.at_most_gate import AtMostGate
from esnode.jobs.placement.cluster_side import ClusterSide, Standalone
from esnode.jobs.placement.decisions import QueueStanding
from esnode.jobs.placement.leaving import LeavingClaim
from esnode.jobs.placement.machine import NodeName, user_of
from esnode.jobs.placement.own_report import (
    LocalGroup,
    allocation_of,
    describe_capacity,
    describe_groups,
    group_jobs,
    last_starts,
    limited_request,
)
from esnode.jobs.placement.requirements import is_selected, missing_hardware
from esnode.jobs.placement.rules.cluster_order import Plan, Turn, listed_job, plan_queue
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.queue_report import (
    DEPARTURES_MAX,
    GROUPS_MAX,
    NODES_MAX,
    TEXT_CHARACTERS_MAX,
    Allocation,
    Group,
    Hold,
    LimitedJob,
    QueueReport,
    within_size_limit,
)
from esnode.jobs.placement.rules.queueing import effective_priority
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.shared_order import SharedOrder, plan_sharing
from esnode.jobs.placement.rules.start_forecast import ExpectedStart, forecast_starts
from esnode.jobs.process.hung_folders import waiting_for_folders
from esnode.model.job_states import Phase

TURN_SECONDS = 12.0
"""How long free GPUs wait for a job of this node. A peer's job gets twice as long, because the
peer normally reports first that its job is passed over."""
PASSED_OVER_SECONDS = 60.0
_AGEING_STEP_SECONDS = 30.0
"""How often the jobs' ages are brought up to date."""
DEPARTURE_SECONDS = 2.0
"""A very short job may never appear in its new node's report."""
_FORECAST_SECONDS = 10.0
_HANDOVER_SECONDS = 120.0
"""How long a drained peer's queued job is expected."""
_HANDOVER_RESERVE_SECONDS = 15.0
"""A later reservation may be for the same job after it has started, which needs free GPUs."""
_STANDALONE = "this machine"
_NO_PLAN = Plan(turns=(), spare_gpus={}, held_gpus={})


class PeerQueue(NamedTuple):
    """A peer and its latest report."""

    node: NodeName
    report: QueueReport


class _Claim(NamedTuple):
    """A group's start on a node."""

    owner: str
    group_key: str
    node: str


@dataclass(slots=True, kw_only=True, eq=False)
class ClusterQueue:
    """`update` renews this node's report and the plan; the other methods read them."""

    cluster: ClusterSide = field(default_factory=Standalone)
    peers: Mapping[str, PeerQueue] = field(default_factory=dict)
    """By node ID."""
    silent_jobs: Mapping[str, Sequence[LimitedJob]] = field(default_factory=dict)
    """The jobs with `at_most` that may still run on nodes that do not answer, by node name."""
    held_for_peers: tuple[Hold, ...] = ()
    """What the peers say that their jobs hold here. A node without waiting jobs has no plan."""
    outside_gpus: tuple[tuple[str, int], ...] = ()
    """This node's GPUs that each user occupies outside the queue."""
    report: QueueReport = field(default_factory=QueueReport)
    plan: Plan = _NO_PLAN
    groups: Mapping[str, LocalGroup] = field(default_factory=dict)
    """This node's groups by key, including those for which the report has no room."""
    own_turns: Mapping[JobId, Turn] = field(default_factory=dict)
    """The turns of this node's jobs, in order."""
    own_id: str = ""
    leaving: Mapping[JobId, LeavingClaim] = field(default_factory=dict)
    """The claims of this node's running jobs; see `set_leaving`."""
    handed_over: dict[JobId, float] = field(default_factory=dict)
    """The queued jobs that drained peers pass to this node, with the time of the request. Unlike
    other arrivals, they did not come for this node's GPUs, and wait as if submitted here."""
    at_most: AtMostGate = field(default_factory=AtMostGate)
    _sharing: SharedOrder = field(default_factory=SharedOrder)
    _places: Mapping[JobId, tuple[LocalGroup, int]] = field(default_factory=dict)
    _last_starts: tuple[tuple[str, float], ...] = ()
    _departures: list[tuple[float, str, Allocation]] = field(default_factory=list)
    """When each job left, and for which node."""
    _grouped_for: tuple[object, ...] = ()
    _described: tuple[object, tuple[Group, ...]] = (None, ())
    _reports: Mapping[str, QueueReport] = field(default_factory=dict)
    _rules: QueueRules = field(default_factory=QueueRules)
    _claimed_since: dict[tuple[_Claim, str], float] = field(default_factory=dict)
    """By claim and job."""
    _passed_over: dict[_Claim, float] = field(default_factory=dict)
    """When each was passed over."""
    _forecast: tuple[float, Mapping[tuple[str, str, int], ExpectedStart]] | None = None

    def set_leaving(self, claims: Mapping[JobId, LeavingClaim]) -> None:
        """Replace the claims of the running jobs that must leave their GPUs."""
        if claims != self.leaving:
            self.leaving = claims
            self._grouped_for = ()
            self.cluster.note_queue_change()

    def expect_handover(self, job_id: JobId, job_table: JobTable, now: float) -> None:
        """Let a drained peer's job into this node's queue without free capacity."""
        self._forget_handovers(job_table, now)
        self.handed_over[job_id] = now

    def expects_handover(self, job_id: JobId, now: float) -> bool:
        """Whether a reservation is for the queued job that a drained peer has just announced."""
        return abs(now - self.handed_over.get(job_id, -math.inf)) < _HANDOVER_RESERVE_SECONDS

    def _forget_handovers(self, job_table: JobTable, now: float) -> None:
        """Keep the jobs that are on their way or still wait."""

        def is_current(job_id: JobId, since: float) -> bool:
            job = job_table.get(job_id)
            if job is not None and job.is_held:
                return job.phase is Phase.QUEUED
            return abs(now - since) < _HANDOVER_SECONDS

        self.handed_over = {
            job_id: since for job_id, since in self.handed_over.items() if is_current(job_id, since)
        }

    def is_placed_here(self, job: Job) -> bool:
        """Whether a job was sent to this node in order to start here."""
        return bool(job.from_node) and job.id not in self.handed_over

    def update(
        self,
        job_table: JobTable,
        node: NodeName,
        machine: NodeCapacity | None,
        reserved: Collection[Job],
        now: float,
    ) -> None:
        """`reserved` are the jobs for which this node keeps capacity, inbound or already queued."""
        node = replace(node, id=node.id or _STANDALONE)
        self.own_id = node.id
        rules = self.cluster.queue_rules()
        # With a turn, a job in a hung folder would keep GPUs from the jobs behind it.
        left_out = frozenset(job.id for job in reserved).union(waiting_for_folders(job_table))
        peer_reports = (peer.report for peer in self.peers.values())
        self.at_most.update(
            job_table,
            reserved,
            peer_reports,
            self.silent_jobs,
            partial(self._is_stuck, machine),
            now,
        )
        # No record marks the end of a retry's delay, so only this set tells `_regroup` of it.
        delayed = (job.id for job in job_table.held(Phase.QUEUED) if retry_in_seconds(job, now))
        self._regroup(job_table, left_out.union(self.at_most.reasons, delayed), now)
        self._pass_over_stalled(now)
        staying = (job for job in job_table.occupying() if job.id not in self.leaving)
        placed = {job.id: job for job in (*reserved, *staying)}
        report = msgspec.structs.replace(
            describe_capacity(machine, placed.values(), now, is_open=self.cluster.starts_jobs()),
            last_starts=self._last_starts,
            outside_gpus=self.outside_gpus,
            limited_jobs=self.at_most.listed,
            departures=self._describe_departures(now),
            groups=self._describe_groups(node, machine, rules, now),
        )
        if report != self.report:
            report = within_size_limit(report)
        reports = {node_id: self._report_of(node_id) for node_id in self.peers} | {node.id: report}
        if (
            reports == self._reports
            and rules == self._rules
            and not self._has_backfill_expired(now)
        ):
            return
        self.report = report
        self._reports = reports
        self._rules = rules
        self._forecast = None
        self.plan = plan_queue(reports, rules, now)
        self._sharing = plan_sharing(reports, rules, self.plan)
        self.own_turns = {
            self._job_of(turn).id: turn for turn in self.plan.turns if turn.owner == node.id
        }
        self._note_claims(now)
        self.cluster.note_queue_change()

    def _is_stuck(self, machine: NodeCapacity | None, job: Job) -> bool:
        """Whether no node could run a queued job. Without a search, only this node counts."""
        if (has_able_node := self.cluster.has_able_node(job.id)) is not None:
            return not has_able_node
        return bool(machine and job.spec and missing_hardware(job.spec, machine))

    def _has_backfill_expired(self, now: float) -> bool:
        """Whether a job that has not started yet would no longer end before the holder's start."""
        has_backfill = any(turn.is_backfill for turn in self.plan.turns)
        return has_backfill and plan_queue(self._reports, self._rules, now) != self.plan

    def _regroup(self, job_table: JobTable, left_out: frozenset[JobId], now: float) -> None:
        grouped_for = job_table, job_table.revision, left_out, now // _AGEING_STEP_SECONDS
        if grouped_for == self._grouped_for:
            return
        self._grouped_for = grouped_for
        self._forget_handovers(job_table, now)
        ready = (job for job in job_table.held(Phase.QUEUED) if job.is_eligible)
        queued = (job for job in ready if job.id not in left_out)
        for job in job_table.held(Phase.HANDED, Phase.GONE):
            if job.id in self._places and (allocation := allocation_of(job, now)):
                self._departures.append((now, job.to_node, allocation))
        leaving = [
            LocalGroup(key=f"leaving-{job_id}", jobs=(claim.job,), leaving=claim)
            for job_id, claim in self.leaving.items()
            if job_id not in left_out and _still_waits(job_id, claim, job_table)
        ]
        groups = (*leaving, *group_jobs(queued, now, self.handed_over))
        self.groups = {group.key: group for group in groups}
        self._places = {
            job.id: (group, index)
            for group in self.groups.values()
            for index, job in enumerate(group.jobs)
        }
        self._last_starts = last_starts(job_table)

    def _describe_departures(self, now: float) -> tuple[tuple[str, Allocation], ...]:
        """Return the jobs that have just left, until their new nodes report them."""

        def is_reported(node_id: str, job: Allocation) -> bool:
            allocations = self.peers[node_id].report.allocations if node_id in self.peers else ()
            return any(other.job == job.job for other in allocations)

        self._departures = [
            (left_at, node_id, job)
            for left_at, node_id, job in self._departures[-DEPARTURES_MAX:]
            if abs(now - left_at) < DEPARTURE_SECONDS and not is_reported(node_id, job)
        ]
        return tuple((node_id, job) for _, node_id, job in self._departures)

    def _describe_groups(
        self, node: NodeName, machine: NodeCapacity | None, rules: QueueRules, now: float
    ) -> tuple[Group, ...]:
        groups = list(self.groups.values())[:GROUPS_MAX]
        nodes = {group.key: self._nodes_for(group, node, machine) for group in groups}
        inputs = self._grouped_for, self.leaving, nodes, rules
        if inputs != self._described[0]:
            gpus = machine.gpus if machine else ()
            described = describe_groups(groups, lambda group: nodes[group.key], rules, now, gpus)
            self._described = inputs, described
        return self._described[1]

    def _nodes_for(
        self, group: LocalGroup, own: NodeName, machine: NodeCapacity | None
    ) -> tuple[str, ...] | None:
        """Return the IDs of the nodes on which a group may claim GPUs; None for all."""
        if group.leaving is not None:
            able = sorted(group.leaving.nodes & {own.id, *self.peers})[:NODES_MAX]
            return tuple(
                node for node in able if _Claim(own.id, group.key, node) not in self._passed_over
            )
        spec = group.spec
        nodes = [] if machine is None or missing_hardware(spec, machine) else [own]
        if self.peers and self.cluster.may_leave(group.jobs[0]):
            nodes += (peer.node for peer in self.peers.values())
        allowed = sorted(
            node.id
            for node in nodes
            if is_selected(spec, node.id, node.name, node.rack)
            and _Claim(own.id, group.key, node.id) not in self._passed_over
        )
        # The list must not read as "all" to a peer that knows more nodes, unless that is meant.
        is_free = not (spec.nodes or spec.racks) and len(allowed) == len(self.peers) + 1 > 1
        return None if is_free else tuple(allowed)

    def _report_of(self, node_id: str) -> QueueReport:
        """Return a peer's report, without the nodes on which its groups are passed over."""
        report = self._without_abandoned(self.peers[node_id].report)
        passed = [claim for claim in self._passed_over if claim.owner == node_id]
        if not passed:
            return report
        groups = []
        for group in report.groups:
            nodes = (self.own_id, *self.peers) if group.nodes is None else group.nodes
            left = tuple(node for node in nodes if _Claim(node_id, group.key, node) not in passed)
            groups.append(msgspec.structs.replace(group, nodes=left))
        return msgspec.structs.replace(report, groups=tuple(groups))

    def _without_abandoned(self, report: QueueReport) -> QueueReport:
        """Drop a peer's reservations for jobs whose migration a restart here has interrupted."""
        allocations = tuple(
            job
            for job in report.allocations
            if job.job not in self._places or self.cluster.is_migrating(JobId(job.job))
        )
        return msgspec.structs.replace(report, allocations=allocations)

    def _note_claims(self, now: float) -> None:
        claims = [
            (
                _Claim(turn.owner, turn.group.key, turn.node),
                listed_job(turn.group, turn.job_index).job,
            )
            for turn in (*self.plan.turns, *self._sharing.joins)
            # Only its own node knows whether a leaving job waits for another migration.
            if turn.is_start and (turn.owner == self.own_id or not turn.group.is_leaving)
        ]
        self._claimed_since = {claim: self._claimed_since.get(claim, now) for claim in claims}

    def _pass_over_stalled(self, now: float) -> None:
        # `abs` keeps a backward step of the clock from prolonging either wait.
        self._passed_over = {
            claim: since
            for claim, since in self._passed_over.items()
            if abs(now - since) < PASSED_OVER_SECONDS
        }
        delayed = {claim.job.id for claim in self.leaving.values() if claim.is_delayed}
        for (claim, job_id), since in self._claimed_since.items():
            if job_id in delayed:
                self._claimed_since[claim, job_id] = now
            elif abs(now - since) >= TURN_SECONDS * (1 if claim.owner == self.own_id else 2):
                self._passed_over.setdefault(claim, now)

    def pass_over(self, job_id: JobId, node_id: str, now: float) -> None:
        """Keep a job's group from claiming a node that has turned out not to suit the job."""
        if (place := self._places.get(job_id)) is not None:
            self._passed_over[_Claim(self.own_id, place[0].key, node_id)] = now
            self.cluster.note_queue_change()

    def has_nowhere_to_go(self, job_id: JobId, live_nodes: Collection[str]) -> bool:
        """Whether an earlier job of the same group waits too, and no node has GPUs for this one."""
        group, index = self._places.get(job_id, (None, 0))
        if group is None or not index or job_id in self.own_turns:
            return False
        return not any(self.may_ask(group.jobs[index], node) for node in live_nodes)

    def _job_of(self, turn: Turn) -> Job:
        return self.groups[turn.group.key].jobs[turn.job_index]

    def covers(self, job_table: JobTable) -> bool:
        """Whether no job has changed since the last `update`."""
        return self._grouped_for[:2] == (job_table, job_table.revision)

    def place_of(self, job_id: JobId) -> tuple[LocalGroup, int] | None:
        """Return a job's group and its index there; None if it does not wait for GPUs."""
        return self._places.get(job_id)

    def may_ask(self, job: Job, node_id: str, gpu_count: int | None = None) -> bool:
        """Whether a waiting job takes nothing from an earlier job if it starts on a node.

        `gpu_count` is the number of free GPUs that it needs there, if that is not all of its GPUs.
        """
        if job.id not in self._places or node_id not in self._reports:
            return True
        turn = self.own_turns.get(job.id)
        if turn is not None and turn.node == node_id:
            return True
        if node_id in self.nodes_to_join(job):
            return True
        if job.shares_gpu and self._will_join_earlier_job(job.id):
            return False
        assert job.spec is not None
        needed_count = job.spec.gpu_count if gpu_count is None else gpu_count
        return self.plan.spare_gpus.get(node_id, 0) >= needed_count

    def nodes_to_join(self, job: Job) -> list[str]:
        """Return the IDs of the nodes that report room for a waiting job on a shared GPU."""
        if job.spec is None or not job.shares_gpu or job.id not in self._places:
            return []
        user = user_of(job.owner)
        may_add_gpu = self.is_starting(job.id) or self.gpus_left(user) >= 1
        key = self._places[job.id][0].key
        allowed = next((group.nodes for group in self.report.groups if group.key == key), None)
        nodes = self._sharing.nodes_with_room(
            job.id, user, job.spec.gpu_memory_bytes, may_add_gpu=may_add_gpu
        )
        return [node for node in nodes if allowed is None or node in allowed]

    def claimed_shared_bytes(self) -> Mapping[str, float]:
        """Return, by UUID, the room on this node's shared GPUs that waiting jobs have claimed."""
        return self._sharing.claimed_bytes(self.own_id) if self.report.has_waiting_jobs else {}

    def _will_join_earlier_job(self, job_id: JobId) -> bool:
        """Whether an earlier job of the group is about to get a GPU with room for this one."""
        group, index = self._places[job_id]
        return any(
            turn.is_start
            and turn.group.key == group.key
            and turn.job_index < index < turn.job_index + turn.group.jobs_per_gpu
            for turn in self.own_turns.values()
        )

    def _with_sharing_rules(self, request: ResourceRequest) -> ResourceRequest:
        """Tell a shared job's request which of this node's shared GPUs the job may join."""
        job_id = JobId(request.job)
        is_waiting = job_id in self._places
        left = self.gpus_left(request.user)
        if self.is_starting(job_id) or not is_waiting:  # the limit was checked before
            left = max(1, left)
        is_in_order = is_waiting or job_id in self._sharing.ahead_of
        kept = self._sharing.kept_gpus(job_id, self.own_id, request.gpu_memory_bytes)
        return replace(
            request,
            user_gpus_left=None if left == math.inf else max(0, int(left)),
            awaited_gpus=kept if is_in_order else (),
        )

    def holds_on(self, node_id: str) -> tuple[Hold, ...]:
        """Return the GPUs that this node's blocked jobs wait for on a node."""
        turns = (turn for turn in self.own_turns.values() if turn.node == node_id)
        return tuple(
            Hold(_describe_job(turn)[:TEXT_CHARACTERS_MAX], turn.group.gpu_count)
            for turn in turns
            if not turn.is_start
        )

    def gpus_left(self, user: str) -> float:
        """Return how many more GPUs a user may take after the plan's starts."""
        limit = self._rules.limits_of(user).gpu_count if self._rules.limits else None
        if limit is None:
            return math.inf
        turns = (turn for turn in self.plan.turns if not turn.group.is_leaving)
        starts = (turn.group for turn in turns if turn.is_start)
        planned_count = sum(group.gpu_count for group in starts if group.user == user)
        return limit - self.plan.held_gpus.get(user, 0) - planned_count

    def why_limited(self) -> dict[JobId, str]:
        """Return the jobs that `at_most` or their user's GPU limit holds back, with the reason."""
        reasons = dict(self.at_most.reasons)
        for group in self.groups.values() if self._rules.limits else ():
            if group.leaving is None and group.spec.gpu_count > self.gpus_left(group.user):
                reason = self.limit_reason(group.user)
                reasons |= {
                    job.id: reason
                    for job in group.jobs
                    if not self.is_starting(job.id) and not self.nodes_to_join(job)
                }
        return reasons

    def is_kept_out(self, job: Job) -> bool:
        """Whether a queued job's own spec keeps it out of the order for now."""
        return not job.is_eligible or job.id in self.at_most.reasons

    def limit_reason(self, user: str) -> str:
        """Return the pending reason of a job that its user's GPU limit holds back."""
        limit = counted(self._rules.limits_of(user).gpu_count or 0, "GPU")
        return f"{user} may hold {limit} at a time; see `esnode job limits`"

    def is_starting(self, job_id: JobId) -> bool:
        """Whether the plan gives a job of this node all its GPUs now."""
        turn = self.own_turns.get(job_id)
        return turn is not None and turn.is_start

    def in_order(
        self, jobs: Sequence[tuple[Job, ResourceRequest]], now: float
    ) -> list[ResourceRequest]:
        """Give these jobs' requests their places, and add the other jobs' claims on this node."""
        turns = self.plan.turns
        positions = {self._id_of(turn): position for position, turn in enumerate(turns)}
        blocked = {turn.group.key: turn for turn in self.own_turns.values() if not turn.is_start}
        requests = []
        for job, unlimited in jobs:
            request = limited_request(unlimited, user_of(job.owner), self._rules)
            if request.is_shared:
                request = self._with_sharing_rules(request)
            if (position := positions.get(job.id)) is not None:
                may_reserve = self._may_reserve(turns[position])
                request = replace(
                    request, position=self._local_position(position), may_reserve=may_reserve
                )
            elif job.id in self._places:
                # The rest of a blocked group, or a job behind the last free GPU.
                first = blocked.get(self._places[job.id][0].key)
                may_reserve = None if first is None else self._may_reserve(first._replace(node=""))
                request = replace(request, position=math.inf, may_reserve=may_reserve)
            else:
                request = replace(request, position=self._position_by_age(request, now))
            requests.append(request)
        # A job of this node that is held back, for a search or a backup, keeps its GPUs too.
        known = {request.job for request in requests}
        return requests + [
            _claim_request(turn, self._id_of(turn), self._local_position(position))
            for position, turn in enumerate(turns)
            if (self.peers or turn.group.is_leaving)
            and turn.node == self.own_id
            and self._id_of(turn) not in known
        ]

    def _local_position(self, position: int) -> float:
        """Put a job that is backfilled here before the holder, which would reserve its GPUs."""
        turns = self.plan.turns
        if not turns[position].is_backfill or turns[position].node != self.own_id:
            return position
        holds = (
            index
            for index, turn in enumerate(turns)
            if turn.node == self.own_id and not turn.is_start
        )
        return next(holds) - 0.25

    def describe_free_gpus(self) -> str:
        """Say how many GPUs of all nodes no job has or holds."""
        total_count = sum(report.gpu_count for report in self._reports.values())
        free_count = sum(self.plan.spare_gpus.values())
        return f"{free_count} of the cluster's {counted(total_count, 'GPU')} free"

    def _id_of(self, turn: Turn) -> str:
        if turn.owner == self.own_id:
            return self._job_of(turn).id
        if turn.job_index < len(turn.group.jobs):
            return turn.group.jobs[turn.job_index].job
        return f"{turn.group.key}+{turn.job_index}"

    def _may_reserve(self, turn: Turn) -> bool | None:
        """Return whether a job reserves GPUs here; None leaves that to this node's own rule."""
        if turn.is_backfill:
            return False
        if turn.node == self.own_id:
            return None if turn.is_start else True
        is_covered = turn.group.nodes is None or self.own_id in turn.group.nodes
        return False if self.peers and (turn.node or is_covered) else None

    def _position_by_age(self, request: ResourceRequest, now: float) -> float:
        """Place a job that the plan lacks, such as one without GPUs, by priority and age."""
        own = -effective_priority(request, now), request.waiting_since_seconds
        for position, turn in enumerate(self.plan.turns):
            other = listed_job(turn.group, turn.job_index)
            if own < (-other.aged_priority, other.since_seconds):
                return position - 0.5
        return math.inf

    def standing_of(self, job: Job, now: float) -> QueueStanding | None:
        """Return a waiting job's position and start time; None if it has no place in the order."""
        if (place := self._places.get(job.id)) is None or not self.cluster.is_informed():
            return None
        group, index = place
        start = self._expected_starts(now).get((self.own_id, group.key, index))
        if start is None:
            return None
        is_starting = self.is_starting(job.id)
        is_limited = not is_starting and group.spec.gpu_count > self.gpus_left(group.user)
        # The forecast knows only whole GPUs, and a shared job may start sooner.
        is_known = (start.at_seconds or 0.0) > now and not job.shares_gpu
        return QueueStanding(
            position=start.position,
            # A start that is due has no time worth showing.
            start_unix_seconds=start.at_seconds if is_known else None,
            held_gpus=None if is_starting else self.plan.held_gpus,
            gpu_limit=self._rules.limits_of(group.user).gpu_count if is_limited else None,
        )

    def describe_leaving_ahead(self, job: Job, now: float) -> str:
        """Name the running jobs that get GPUs before a queued job; empty if there is none."""
        leaving = [
            (node_id, group)
            for node_id, report in self._reports.items()
            for group in report.groups
            if group.is_leaving
        ]
        if not leaving or (standing := self.standing_of(job, now)) is None:
            return ""
        starts = self._expected_starts(now)
        names = [
            f"{group.name} of {group.user}"
            for node_id, group in leaving
            if (start := starts.get((node_id, group.key, 0))) and start.position < standing.position
        ]
        if not names:
            return ""
        return f"behind {shortened_list(names)}, which must leave a drained node or a bad GPU"

    def _expected_starts(self, now: float) -> Mapping[tuple[str, str, int], ExpectedStart]:
        if self._forecast is None or abs(now - self._forecast[0]) > _FORECAST_SECONDS:
            self._forecast = now, forecast_starts(self._reports, self._rules, now)
        return self._forecast[1]


def _still_waits(job_id: JobId, claim: LeavingClaim, job_table: JobTable) -> bool:
    """Whether a leaving job still runs, and has no replacement on another node yet."""
    job = job_table.get(job_id)
    listed = job_table.get(claim.job.id)
    return job is not None and job.is_live and (listed is None or listed.is_held)


def _describe_job(turn: Turn) -> str:
    group = turn.group
    return f"{group.name} of {group.user}" if turn.job_index == 0 else f"a job of {group.user}"


def _claim_request(turn: Turn, job_id: str, position: float) -> ResourceRequest:
    group = turn.group
    return ResourceRequest(
        job=job_id,
        name=_describe_job(turn),
        gpu_count=group.gpu_count,
        cpu_count=group.cpu_count,
        memory_bytes=group.memory_bytes,
        position=position,
        is_claim=True,
    )
