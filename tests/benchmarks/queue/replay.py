"""Simulates job submissions on a cluster, with the agents' real code for ordering the queue.

Only the messages between nodes are modelled: what each node knows, and how late it learns it.
"""

import heapq
import itertools
import math
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import NamedTuple

from cluster.migration.queue_rules import QueueRules
from esnode.jobs.cluster.queue.cluster_scheduler import AT_ONCE_MAX, RETRY_SECONDS
from esnode.jobs.placement.cluster_queue import DEPARTURE_SECONDS
from esnode.jobs.placement.rules.cluster_order import (
    QueueState,
    Turn,
    allocation_of_group,
    listed_job,
    plan_queue,
)
from esnode.jobs.placement.rules.holds import freed_at
from esnode.jobs.placement.rules.queue_report import (
    GROUPS_MAX,
    LISTED_JOBS_MAX,
    Allocation,
    Group,
    QueueReport,
    WaitingJob,
)
from esnode.jobs.placement.rules.queueing import RESERVING_SECONDS, effective_priority
from esnode.jobs.placement.rules.request import ResourceRequest
from tests.benchmarks.queue.trace import GPUS_PER_NODE, Submission, node_names

FAIR = QueueRules()
SUBMISSION_ORDER = QueueRules(is_fair=False)
_MESSAGE_SECONDS = (0.05, 0.5)
_LATE_RATIO = 0.01
"""The fraction of the nodes' messages about their queues that are lost, and sent
again after 5 s.
"""
_MOVE_SECONDS = 1.0
"""The delay from a reservation on another node to the job's start."""
_GOSSIP_SECONDS = (1.0, 3.0)
"""The range of the delay until gossip shows a GPU as idle."""
_STOP_SECONDS = 30.0
_AGED_MINUTES = 30
"""A job's priority stops rising after this wait."""


class Backfill(NamedTuple):
    job: Submission
    node: str
    holder: str
    promised_at: float
    """The time at which the waiting job was due to start, before this shorter job took its GPUs."""


def _key(job: Submission) -> str:
    return f"{job.user}/{job.gpu_count}/{job.limit_seconds}"


class Node:
    def __init__(self, name: str) -> None:
        self.name = name
        self.waiting: dict[str, list[Submission]] = {}
        """The waiting jobs, by group."""
        self.allocations: dict[str, Allocation] = {}
        self.last_starts: dict[str, float] = {}
        self.departures: dict[str, tuple[str, Allocation]] = {}
        self.report = QueueReport(free_gpu_count=GPUS_PER_NODE, gpu_count=GPUS_PER_NODE)

    def add(self, job: Submission) -> None:
        self.waiting.setdefault(_key(job), []).append(job)

    def remove(self, job: Submission) -> None:
        key = _key(job)
        self.waiting[key].remove(job)
        if not self.waiting[key]:
            del self.waiting[key]

    def job_of(self, turn: Turn) -> Submission:
        return self.waiting[turn.group.key][turn.job_index]

    def describe(self, now: float) -> QueueReport:
        used_count = sum(allocation.gpu_count for allocation in self.allocations.values())
        by_user: dict[str, list[list[Submission]]] = {}
        for jobs in sorted(self.waiting.values()):
            by_user.setdefault(jobs[0].user, []).append(jobs)
        # As in an agent, users alternate until the report is full.
        alternating = itertools.chain.from_iterable(itertools.zip_longest(*by_user.values()))
        groups = list(itertools.islice(filter(None, alternating), GROUPS_MAX))
        listed_count = min(GPUS_PER_NODE, LISTED_JOBS_MAX // max(1, len(groups)))
        return QueueReport(
            free_gpu_count=GPUS_PER_NODE - used_count,
            gpu_count=GPUS_PER_NODE,
            allocations=tuple(self.allocations.values()),
            last_starts=tuple(self.last_starts.items()),
            departures=tuple(self.departures.values()),
            groups=tuple(_group(jobs, listed_count, now) for jobs in groups),
            allows_backfill=True,
        )


@lru_cache(maxsize=10_000)
def _describe(job: Submission, waited_minutes: int) -> WaitingJob:
    seconds = 60.0 * waited_minutes
    priority = effective_priority(ResourceRequest(job=job.job), seconds)
    return WaitingJob(job.job, job.at_seconds, priority, seconds >= RESERVING_SECONDS)


def _group(jobs: Sequence[Submission], listed_count: int, now: float) -> Group:
    listed = tuple(
        _describe(job, min(_AGED_MINUTES, int(now - job.at_seconds) // 60))
        for job in jobs[:listed_count]
    )
    first = jobs[0]
    return Group(
        key=_key(first),
        run_seconds=first.limit_seconds,
        stop_seconds=_STOP_SECONDS,
        user=first.user,
        priority=4,
        gpu_count=first.gpu_count,
        jobs=listed,
        unlisted_count=len(jobs) - len(listed),
    )


class Replay(ABC):
    """The virtual clock and the nodes of a queue simulation.

    Each subclass is one scheduling policy.
    """

    def __init__(self, jobs: Sequence[Submission], node_count: int, seed: int) -> None:
        self.now = 0.0
        self.rng = random.Random(seed)
        self.nodes = {name: Node(name) for name in node_names(node_count)}
        self.starts: dict[Submission, float] = {}
        self.out_of_order_count = 0
        self.backfills: list[Backfill] = []
        self.places: dict[str, str] = {}
        """The node of each job that has started."""
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self._planned_at = 0.0
        self._plans: dict[frozenset[int], tuple[Sequence[Turn], object]] = {}
        """Cached results of `plan_queue`, keyed by the `id()` of their inputs.

        Each entry keeps a reference to its inputs, so that Python does not reuse those IDs.
        """
        for job in jobs:
            self.later(job.at_seconds, partial(self.submit, job))

    def run(self) -> Replay:
        while self._events:
            self.now, _, event = heapq.heappop(self._events)
            event()
        assert not any(node.waiting for node in self.nodes.values()), "a job never started"
        return self

    def later(self, seconds: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._numbers), event))

    def submit(self, job: Submission) -> None:
        self.nodes[job.node].add(job)
        self._renew(self.nodes[job.node])

    def turns(self, reports: dict[str, QueueReport]) -> Sequence[Turn]:
        """Return the order in which jobs get GPUs, given each node's report of its jobs and GPUs.

        The result is cached for two seconds, and shared by nodes that have the same reports.
        """
        if self.now - self._planned_at > 2.0:
            self._planned_at = self.now
            self._plans = {}
        key = frozenset(map(id, reports.values()))
        if key not in self._plans:
            self._plans[key] = self.plan(reports), reports
        return self._plans[key][0]

    def plan(self, reports: dict[str, QueueReport]) -> Sequence[Turn]:
        return plan_queue(reports, FAIR, self.now).turns

    def central_turns(self) -> list[tuple[Submission, Turn]]:
        """Return the jobs that a central scheduler, which knows the true state, would start or hold
        GPUs for.
        """
        nodes = self.nodes.values()
        if not any(node.waiting for node in nodes) or not any(
            node.report.free_gpu_count for node in nodes
        ):
            return []
        turns = self.turns({node.name: node.report for node in nodes})
        return [(self.nodes[turn.owner].job_of(turn), turn) for turn in turns if turn.node]

    def note_backfill(self, job: Submission, turn: Turn, turns: Sequence[Turn]) -> None:
        """If this job takes GPUs that are held for a waiting job, record when the waiting job was
        due to start.

        That time comes from the node's true state, and not from the scheduler's possibly outdated
        view.
        """
        self.backfills = [backfill for backfill in self.backfills if backfill.job != job]
        if turn.is_backfill:
            hold = next(other for other in turns if other.node == turn.node and not other.is_start)
            report = self.nodes[turn.node].report
            # Jobs ahead of the holder may delay it, even if they have not reached the node yet.
            ahead = [
                allocation_of_group(other.group, self.now)
                for other in turns[: turns.index(hold)]
                if other.node == turn.node
                and listed_job(other.group, other.job_index).job not in self.places
            ]
            free_count = report.free_gpu_count - sum(other.gpu_count for other in ahead)
            promised_at = freed_at([*report.allocations, *ahead], hold.group.gpu_count - free_count)
            holder = listed_job(hold.group, hold.job_index).job
            self.backfills.append(Backfill(job, turn.node, holder, promised_at))

    def start(self, job: Submission, node: Node, *, delay_seconds: float = 0.0) -> None:
        assert job not in self.starts, "a job started twice"
        assert node.report.free_gpu_count >= job.gpu_count, "a GPU was allocated twice"
        self.out_of_order_count += not any(
            job == other and turn.is_start for other, turn in self.central_turns()
        )
        self.places[job.job] = node.name
        self.starts[job] = self.now + delay_seconds
        self.nodes[job.node].remove(job)
        ends_at = None if job.limit_seconds is None else self.starts[job] + job.limit_seconds
        node.allocations[job.job] = Allocation(job.job, job.user, job.gpu_count, self.now, ends_at)
        node.last_starts[job.user] = self.now
        self.later(delay_seconds + job.run_seconds, partial(self._end, job, node))
        for name in sorted({node.name, job.node}):
            self._renew(self.nodes[name])

    def _end(self, job: Submission, node: Node) -> None:
        del node.allocations[job.job]
        self._renew(node)

    def _renew(self, node: Node) -> None:
        node.report = node.describe(self.now)
        self.later(0.0, partial(self.react, node))

    @abstractmethod
    def react(self, node: Node) -> None:
        """Handle a change to a node's jobs."""


class Central(Replay):
    """One scheduler that knows everything at once, and starts jobs without delay."""

    def react(self, node: Node) -> None:
        planned = self.central_turns()
        for job, turn in planned:
            if turn.is_start:
                self.note_backfill(job, turn, [other for _, other in planned])
                self.start(job, self.nodes[turn.node])


class Leaderless(Replay):
    """Simulates esnode's queue, which has no central scheduler.

    Each node computes the order from the messages that have reached it, and acts only for its own
    jobs.
    """

    def __init__(self, jobs: Sequence[Submission], node_count: int, seed: int) -> None:
        super().__init__(jobs, node_count, seed)
        self._views: dict[str, dict[str, tuple[float, QueueReport]]] = {}
        """The reports that each node with waiting jobs has received."""
        self._offered: set[Submission] = set()

    def react(self, node: Node) -> None:
        if not node.waiting:
            self._views.pop(node.name, None)
        elif node.name not in self._views:
            self._views[node.name] = {}
            for other in self.nodes.values():
                if other is not node:
                    self._send(other, node)
        for name in self._views:
            if name != node.name:
                self._send(node, self.nodes[name])
        self._decide(node)

    def _send(self, sender: Node, receiver: Node) -> None:
        seconds = self.rng.uniform(*_MESSAGE_SECONDS) + 5.0 * (self.rng.random() < _LATE_RATIO)
        self.later(seconds, partial(self._receive, receiver, sender.name, self.now, sender.report))

    def _receive(self, node: Node, sender: str, sent_at: float, report: QueueReport) -> None:
        view = self._views.get(node.name)
        if view is not None and (sender not in view or view[sender][0] <= sent_at):
            view[sender] = sent_at, report
            for allocation in report.allocations:
                self._forget_departure(node, allocation.job)
            self._decide(node)

    def _decide(self, node: Node) -> None:
        view = self._views.get(node.name)
        if view is None or not node.waiting:
            return
        oldest_seconds = min(jobs[0].at_seconds for jobs in node.waiting.values())
        if len(view) < len(self.nodes) - 1 and self.now - oldest_seconds < 1.5:
            if not view:
                self.later(1.5, partial(self._decide, node))
            return
        reports = self._reports(node)
        if not any(report.free_gpu_count for report in reports.values()):
            return
        turns = self.turns(reports)
        own = [
            (node.job_of(turn), turn) for turn in turns if turn.is_start and turn.owner == node.name
        ]
        for job, turn in own:
            if job in self._offered:
                continue
            self.note_backfill(job, turn, turns)
            if turn.node == node.name:
                self.start(job, node)
            else:
                self._offered.add(job)
                seconds = self.rng.uniform(*_MESSAGE_SECONDS)
                self.later(seconds, partial(self._offer, job, self.nodes[turn.node]))

    def _offer(self, job: Submission, node: Node) -> None:
        if node.report.free_gpu_count - self._claimed_before(job, node) >= job.gpu_count:
            departures = self.nodes[job.node].departures
            ends_at = None if job.limit_seconds is None else self.now + job.limit_seconds
            departures[job.job] = (
                node.name,
                Allocation(job.job, job.user, job.gpu_count, 0, ends_at),
            )
            self.later(
                DEPARTURE_SECONDS, partial(self._forget_departure, self.nodes[job.node], job.job)
            )
            self.start(job, node, delay_seconds=_MOVE_SECONDS)
        else:
            self.later(1.0, partial(self._retry, job))

    def _forget_departure(self, node: Node, job: str) -> None:
        if node.departures.pop(job, None):
            self._renew(node)

    def _claimed_before(self, job: Submission, node: Node) -> int:
        """Return how many of its GPUs a node is holding for jobs that are ahead of this job in the
        queue.
        """
        if node.name not in self._views:
            return 0
        claims: list[Turn] = []
        for turn in self.turns(self._reports(node)):
            if listed_job(turn.group, turn.job_index).job == job.job:
                if turn.is_backfill and turn.node == node.name:
                    claims = [claim for claim in claims if claim.is_start]
                break
            if turn.node == node.name:
                claims.append(turn)
        return sum(claim.group.gpu_count for claim in claims)

    def _reports(self, node: Node) -> dict[str, QueueReport]:
        view = self._views[node.name]
        return {name: report for name, (_, report) in view.items()} | {node.name: node.report}

    def _retry(self, job: Submission) -> None:
        self._offered.discard(job)
        self._decide(self.nodes[job.node])


class _FixedHolds(QueueState):
    def _hold_rank(self, jobs: Sequence[Allocation], missing_count: int) -> tuple[float, ...]:
        seconds = freed_at(jobs, missing_count)
        return seconds == math.inf, missing_count, seconds


class WithoutBackfill(Leaderless):
    """The policy of 0.8.0: GPUs that are held for a waiting job stay idle."""

    def plan(self, reports: dict[str, QueueReport]) -> Sequence[Turn]:
        return tuple(_FixedHolds(reports, FAIR).take_turns())


class QueuePerNode(Replay):
    """Release 0.7.0: a node serves its own queue first, and other nodes' jobs poll for the rest."""

    def __init__(self, jobs: Sequence[Submission], node_count: int, seed: int) -> None:
        super().__init__(jobs, node_count, seed)
        self._polls_at: dict[str, float] = {}
        self._refused: dict[str, set[Submission]] = {name: set() for name in self.nodes}
        """The jobs that each node has refused since its last change."""

    def submit(self, job: Submission) -> None:
        super().submit(job)
        self.later(self.rng.uniform(*_MESSAGE_SECONDS), partial(self._search, job))

    def react(self, node: Node) -> None:
        self._refused[node.name].clear()
        if not node.report.free_gpu_count:
            return
        turns = plan_queue({node.name: node.report}, SUBMISSION_ORDER).turns
        for job in [node.job_of(turn) for turn in turns if turn.is_start]:
            self.start(job, node)
        if node.report.free_gpu_count:
            for other in self.nodes.values():
                self._poll_after(other, self.rng.uniform(*_GOSSIP_SECONDS))

    def _poll_after(self, node: Node, seconds: float) -> None:
        if node.waiting and self.now + seconds < self._polls_at.get(node.name, float("inf")):
            self._polls_at[node.name] = self.now + seconds
            self.later(seconds, partial(self._poll, node))

    def _poll(self, node: Node) -> None:
        if self._polls_at.get(node.name) != self.now:
            return
        del self._polls_at[node.name]
        has_moved = [self._search(job) for job in sorted(jobs[0] for jobs in node.waiting.values())]
        if any(other.report.free_gpu_count for other in self.nodes.values()):
            self._poll_after(node, 1.0 / AT_ONCE_MAX if any(has_moved) else RETRY_SECONDS[-1])

    def _search(self, job: Submission) -> bool:
        if job in self.starts:
            return False
        fitting = [
            node for node in self.nodes.values() if node.report.free_gpu_count >= job.gpu_count
        ]
        for node in sorted(fitting, key=lambda node: node.report.free_gpu_count):
            if node.name == job.node or job in self._refused[node.name]:
                continue
            if self._accepts(node, job):
                self.start(job, node, delay_seconds=_MOVE_SECONDS)
                return True
            self._refused[node.name].add(job)
        return False

    def _accepts(self, node: Node, job: Submission) -> bool:
        """Whether the node would start another node's job, if that job waited in its own queue."""
        visitor = QueueReport(groups=(_group([job], 1, self.now),))
        plan = plan_queue({node.name: node.report, "visitor": visitor}, SUBMISSION_ORDER)
        return any(turn.is_start and turn.owner == "visitor" for turn in plan.turns)
