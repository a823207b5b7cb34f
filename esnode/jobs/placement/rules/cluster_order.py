"""The cluster's queue order: one function of the nodes' reports, which every node computes.

The next job is chosen like this:

1. Each user puts forward their first job, by aged priority and then by age.
2. Only jobs whose aged priority reaches the highest submitted priority in the queue compete. Ageing
   thus brings a job level with later ones, but never lets an old sweep outrank another user.
3. The user who holds the fewest GPUs wins, and of those the user whose last start is oldest.

In submission order, step 1 applies to all jobs together.

A job that fits starts, on its own node if possible. The first job that does not fit *holds* the
free GPUs of the node on which it is expected to start first. A later job is *backfilled* onto those
GPUs if its time limit ends before the limits of the node's other jobs let the holder start.

A running job that must leave its GPUs waits like a queued job. Its present GPUs do not lower its
user's rank, and the move is exempt from the user's limit, because it adds no GPU.

The result only says who may ask: a node still allocates its own GPUs, and a job still has one
owner, so a stale report cannot run a job twice.
"""

import heapq
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from cluster.migration.queue_rules import QueueRules
from esnode.jobs.placement.rules.holds import ends_before, expected_wait_seconds, freed_at
from esnode.jobs.placement.rules.queue_report import Allocation, Group, QueueReport, WaitingJob
from esnode.jobs.placement.rules.queueing import RESERVATIONS_MAX


class Turn(NamedTuple):
    """A waiting job's place in one pass over the queue."""

    owner: str
    """The ID of the node on which the job is queued."""
    group: Group
    job_index: int
    """The job's index in its group."""
    node: str = ""
    """Where the job starts or holds GPUs; empty if it does neither."""
    is_start: bool = False
    is_backfill: bool = False
    """The job starts on GPUs that an earlier job holds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the cluster's waiting jobs may do now."""

    turns: tuple[Turn, ...]
    """In queue order, until no GPU is left. A blocked job stands for the rest of its group."""
    spare_gpus: Mapping[str, int]
    """By node: the free GPUs that no turn takes, which any job may ask for."""
    held_gpus: Mapping[str, int]
    """By user, without the turns."""


def plan_queue(
    reports: Mapping[str, QueueReport], rules: QueueRules, now: float = math.inf
) -> Plan:
    """Order the waiting jobs of these nodes, given by ID, and assign the free GPUs.

    Only backfilling depends on `now`. Without it, no job is backfilled.
    """
    state = QueueState(reports, rules)
    turns = tuple(state.take_turns(now))
    held_gpus = state.held_gpus.copy()
    held_gpus.update(state.leaving_gpus)
    return Plan(turns=turns, spare_gpus=state.spare_gpus, held_gpus=dict(held_gpus))


@dataclass(slots=True, kw_only=True)
class _Room:
    """What is free on a node."""

    gpus: int
    cpus: float
    memory_bytes: float

    def fits(self, group: Group) -> bool:
        return (
            group.gpu_count <= self.gpus
            and group.cpu_count <= self.cpus
            and group.memory_bytes <= self.memory_bytes
        )

    def take(self, job: Group | Allocation) -> None:
        self.gpus = max(0, self.gpus - job.gpu_count)
        self.cpus = max(0, self.cpus - job.cpu_count)
        self.memory_bytes = max(0, self.memory_bytes - job.memory_bytes)


def _take(rooms: dict[str, _Room], node: str, group: Group) -> None:
    if node in rooms:
        rooms[node].take(group)
        if not rooms[node].gpus:
            del rooms[node]


def allocation_of_group(group: Group, now: float) -> Allocation:
    """Return the resources that a group would hold if it started now."""
    return Allocation(
        job="",
        user=group.user,
        gpu_count=group.gpu_count,
        started_seconds=now,
        ends_seconds=None if group.run_seconds is None else now + group.run_seconds,
        cpu_count=group.cpu_count,
        memory_bytes=group.memory_bytes,
    )


def _empty_room(report: QueueReport) -> _Room:
    return _Room(
        gpus=report.gpu_count,
        cpus=math.inf if report.cpu_count is None else report.cpu_count,
        memory_bytes=math.inf if report.memory_bytes is None else report.memory_bytes,
    )


def listed_job(group: Group, index: int) -> WaitingJob:
    """Return a job of a group. The last listed job stands in for the unlisted ones."""
    return group.jobs[min(index, len(group.jobs) - 1)]


class _Head(NamedTuple):
    """The next job of a group. Sorts in the order of one user's jobs."""

    negated_priority: int
    since_seconds: float
    owner: str
    group_number: int
    job_index: int

    @property
    def priority(self) -> int:
        """The job's priority, including ageing."""
        return -self.negated_priority


class _UserRank(NamedTuple):
    """A user's sort key in the fair order. The user with the smallest key goes next."""

    is_outranked: bool
    """Another waiting job was given a higher priority than this user's next job has reached."""
    held_gpu_count: int
    last_start: float
    head: _Head
    user: str


class QueueState:
    """The cluster's allocations and waiting jobs. A forecast advances it with `start` and `end`."""

    def __init__(self, reports: Mapping[str, QueueReport], rules: QueueRules) -> None:
        self._reports = dict(sorted(reports.items()))
        self._rules = rules
        self._free_gpus = {node: report.free_gpu_count for node, report in self._reports.items()}
        self.allocations = {
            node: list(report.allocations) for node, report in self._reports.items()
        }
        self.spare_gpus: dict[str, int] = {}
        """By node, after the last pass."""
        self.held_gpus: Counter[str] = Counter()
        self._last_starts: dict[str, float] = {}
        # While a job moves to its GPUs, both nodes report it.
        self._placed: set[str] = set()
        for report in self._reports.values():
            for allocation in report.allocations:
                if allocation.job not in self._placed:
                    self._placed.add(allocation.job)
                    self.held_gpus[allocation.user] += allocation.gpu_count
            for user, seconds in report.last_starts:
                self._last_starts[user] = max(seconds, self._last_starts.get(user, 0.0))
            self.held_gpus.update(dict(report.outside_gpus))
        self._latest_start = max(self._last_starts.values(), default=0.0)
        """Stands in for the clock in the choice of a hold, on which all nodes must agree."""
        self._add_jobs_in_transit()
        self.leaving_gpus: Counter[str] = Counter()
        """By user: the GPUs of the jobs that must leave, which `held_gpus` leaves out."""
        for report in self._reports.values():
            for group in report.groups:
                if group.is_leaving and group.jobs[0].job not in self._placed:
                    self.leaving_gpus[group.user] += group.gpu_count
        self._first_indices: dict[tuple[str, str], int] = {}
        """By node and group key: how many of the group's jobs `start` has removed."""
        users = {group.user for report in reports.values() for group in report.groups}
        self._gpu_limits = {user: rules.limits_of(user).gpu_count for user in users if rules.limits}

    def _add_jobs_in_transit(self) -> None:
        """Count the jobs that have left their queue but not started yet.

        Otherwise their users would briefly seem to hold too little, and take another job's GPUs.
        """
        for report in self._reports.values():
            for node, job in report.departures:
                if node in self._reports and job.job not in self._placed:
                    self._placed.add(job.job)
                    self.allocations[node].append(job)
                    self._free_gpus[node] = max(0, self._free_gpus[node] - job.gpu_count)
                    self.held_gpus[job.user] += job.gpu_count
        for jobs in self.allocations.values():
            self._last_starts |= {
                job.user: self._latest_start + 1 for job in jobs if not job.started_seconds
            }

    def take_turns(self, now: float = math.inf) -> Iterator[Turn]:
        """Pass once over the queue, without changing the state."""
        rooms = {node: self._free_room(node) for node, count in self._free_gpus.items() if count}
        # Unlike `rooms`, this includes what waiting jobs hold.
        idle = {node: replace(room) for node, room in rooms.items()}
        running = {node: list(self.allocations[node]) for node in rooms}
        needed_at: dict[str, float] = {}
        order = _Order(self)
        hold_count = 0
        while (rooms or needed_at.keys() & idle.keys()) and (turn := order.next_turn()):
            group = turn.group
            limit = None if group.is_leaving else self._gpu_limits.get(group.user)
            held_count = order.held_gpus[group.user] + order.leaving_gpus[group.user]
            if limit is not None and held_count + group.gpu_count > limit:
                continue
            lendable = {
                node: idle[node]
                for node, seconds in needed_at.items()
                if node in idle and ends_before(group, seconds, now)
            }
            has_waited_long = listed_job(group, turn.job_index).has_waited_long
            may_hold = hold_count < (RESERVATIONS_MAX if has_waited_long else 1)
            if node := self._node_to_start_on(turn, rooms):
                turn = turn._replace(node=node, is_start=True)
            elif node := self._node_to_start_on(turn, lendable):
                turn = turn._replace(node=node, is_start=True, is_backfill=True)
            elif may_hold and (node := self._node_to_hold(group, rooms, running)):
                turn = turn._replace(node=node)
                hold_count += 1
                seconds = freed_at(running[node], group.gpu_count - idle[node].gpus)
                if self._reports[node].allows_backfill and seconds < needed_at.get(node, math.inf):
                    needed_at[node] = seconds
            if turn.is_start:
                _take(idle, node, group)
                running[node].append(allocation_of_group(group, self._latest_start))
            if node:
                _take(rooms, node, group)
                order.serve(turn, group.jobs_per_gpu)
            yield turn
        self.spare_gpus = {node: room.gpus for node, room in rooms.items()}

    def remaining_turns(self) -> Iterator[Turn]:
        """Yield every waiting job in the order that applies if no job ends."""
        order = _Order(self)
        while turn := order.next_turn():
            yield turn
            if order.is_empty:  # the rest of a sweep needs no comparing
                count = len(turn.group.jobs) + turn.group.unlisted_count
                for index in range(turn.job_index + 1, count):
                    yield Turn(turn.owner, turn.group, index)
                return
            order.serve(turn)

    def start(self, turn: Turn, now: float) -> Allocation:
        """Start the job of a turn."""
        group = turn.group
        allocation = allocation_of_group(group, now)
        self._latest_start = now
        self.allocations[turn.node].append(allocation)
        self._free_gpus[turn.node] -= group.gpu_count
        self.held_gpus[group.user] += group.gpu_count
        if group.is_leaving:
            self.leaving_gpus[group.user] -= group.gpu_count
        self._last_starts[group.user] = max(self._last_starts.values(), default=0.0) + 1
        self._first_indices[turn.owner, group.key] = turn.job_index + 1
        return allocation

    def end(self, node: str, allocation: Allocation) -> None:
        """End a job."""
        self.allocations[node].remove(allocation)
        free_count = self._free_gpus[node] + allocation.gpu_count
        self._free_gpus[node] = min(free_count, self._reports[node].gpu_count)
        self.held_gpus[allocation.user] -= min(
            self.held_gpus[allocation.user], allocation.gpu_count
        )

    def _free_room(self, node: str) -> _Room:
        room = _empty_room(self._reports[node])
        for allocation in self.allocations[node]:
            room.take(allocation)
        room.gpus = self._free_gpus[node]
        return room

    def _node_to_start_on(self, turn: Turn, rooms: Mapping[str, _Room]) -> str:
        """Return the job's own node, or else the fullest that fits; empty if none does."""
        group = turn.group
        options = [
            (node != turn.owner, room.gpus, node)
            for node, room in rooms.items()
            if room.fits(group) and (group.nodes is None or node in group.nodes)
        ]
        return min(options)[-1] if options else ""

    def _node_to_hold(
        self, group: Group, rooms: Mapping[str, _Room], running: Mapping[str, Sequence[Allocation]]
    ) -> str:
        """Return the node with a free GPU on which a job should start first; empty if none."""
        options = [
            (self._hold_rank(running[node], max(0, group.gpu_count - room.gpus)), node)
            for node, room in rooms.items()
            if _empty_room(self._reports[node]).fits(group)
            and (group.nodes is None or node in group.nodes)
        ]
        return min(options)[-1] if options else ""

    def _hold_rank(self, jobs: Sequence[Allocation], missing_count: int) -> tuple[float, ...]:
        return expected_wait_seconds(jobs, missing_count, self._latest_start), missing_count


class _Order:
    """Yields the waiting jobs in order. A group's next job follows only after `serve`."""

    def __init__(self, state: QueueState) -> None:
        self._state = state
        self.held_gpus = Counter(state.held_gpus)
        self.leaving_gpus = Counter(state.leaving_gpus)
        self._last_starts = dict(state._last_starts)
        self._latest_start = max(self._last_starts.values(), default=0.0)
        self._heads: dict[str, list[_Head]] = {}
        """A heap for each user."""
        self._priorities: Counter[int] = Counter()
        """How many heads have each submitted priority."""
        self._last_group_number = 0
        for owner, report in state._reports.items():
            for number, group in enumerate(report.groups):
                self._add(owner, number, state._first_indices.get((owner, group.key), 0))

    @property
    def is_empty(self) -> bool:
        """Whether no group has a job ready."""
        return not self._heads

    def next_turn(self) -> Turn | None:
        """Remove and return the first job; None if there is none."""
        if not self._heads:
            return None
        user = self._fairest_user() if self._state._rules.is_fair else self._earliest_user()
        head = heapq.heappop(self._heads[user])
        if not self._heads[user]:
            del self._heads[user]
        group = self._state._reports[head.owner].groups[head.group_number]
        self._priorities[group.priority] -= 1
        self._last_group_number = head.group_number
        return Turn(head.owner, group, head.job_index)

    def serve(self, turn: Turn, job_count: int = 1) -> None:
        """Count the GPUs of the turn that was returned last as its user's.

        `job_count` is the number of the group's jobs that will share these GPUs.
        """
        self.held_gpus[turn.group.user] += turn.group.gpu_count
        if turn.group.is_leaving:
            self.leaving_gpus[turn.group.user] -= turn.group.gpu_count
        self._latest_start += 1
        self._last_starts[turn.group.user] = self._latest_start
        self._add(turn.owner, self._last_group_number, turn.job_index + job_count)

    def _earliest_user(self) -> str:
        return min(self._heads, key=lambda user: self._heads[user][0])

    def _fairest_user(self) -> str:
        highest = max(priority for priority, count in self._priorities.items() if count)
        return min(self._rank(user, highest) for user in self._heads).user

    def _rank(self, user: str, highest_priority: int) -> _UserRank:
        head = self._heads[user][0]
        return _UserRank(
            is_outranked=head.priority < highest_priority,
            held_gpu_count=self.held_gpus[user],
            last_start=self._last_starts.get(user, 0.0),
            head=head,
            user=user,
        )

    def _add(self, owner: str, group_number: int, index: int) -> None:
        group = self._state._reports[owner].groups[group_number]
        while index < len(group.jobs) and group.jobs[index].job in self._state._placed:
            index += 1
        if index < len(group.jobs) + group.unlisted_count:
            job = listed_job(group, index)
            head = _Head(-job.aged_priority, job.since_seconds, owner, group_number, index)
            heapq.heappush(self._heads.setdefault(group.user, []), head)
            self._priorities[group.priority] += 1
