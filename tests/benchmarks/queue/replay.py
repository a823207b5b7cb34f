"""Replays submissions on simulated nodes. Every order is the agents' own `plan_queue`.

Only the messages are modelled: what each scheduler knows, and how late.
"""

import heapq
import itertools
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import lru_cache, partial

from cluster.rack.migration._queue_rules import QueueRules
from esnode._cluster_jobs.queue.cluster_scheduler import AT_ONCE_MAX, RETRY_SECONDS
from esnode.workloads._placement.cluster_queue import _DEPARTURE_SECONDS
from esnode.workloads.scheduler._cluster_order import Turn, listed_job, plan_queue
from esnode.workloads.scheduler._queue_report import (
    LISTED_JOBS_MAX,
    Allocation,
    Group,
    QueueReport,
    WaitingJob,
)
from esnode.workloads.scheduler.queueing import RESERVING_SECONDS, effective_priority
from esnode.workloads.scheduler.request import ResourceRequest
from tests.benchmarks.queue.trace import GPUS_PER_NODE, Submission, node_names

FAIR = QueueRules()
SUBMISSION_ORDER = QueueRules(is_fair=False)
_MESSAGE_SECONDS = (0.05, 0.5)
_LATE_RATIO = 0.01
"""Of the reports. These fail, and are repeated after 5 s."""
_MOVE_SECONDS = 1.0
"""From a reservation on another node to the start."""
_GOSSIP_SECONDS = (1.0, 3.0)
"""Until gossip shows a GPU as idle."""


class Node:
    def __init__(self, name: str) -> None:
        self.name = name
        self.waiting: dict[tuple[str, int], list[Submission]] = {}
        """By user and size."""
        self.allocations: dict[str, Allocation] = {}
        self.last_starts: dict[str, float] = {}
        self.departures: dict[str, tuple[str, Allocation]] = {}
        self.report = QueueReport(free_gpu_count=GPUS_PER_NODE, gpu_count=GPUS_PER_NODE)

    def add(self, job: Submission) -> None:
        self.waiting.setdefault((job.user, job.gpu_count), []).append(job)

    def remove(self, job: Submission) -> None:
        key = job.user, job.gpu_count
        self.waiting[key].remove(job)
        if not self.waiting[key]:
            del self.waiting[key]

    def job_of(self, turn: Turn) -> Submission:
        return self.waiting[turn.group.user, turn.group.gpu_count][turn.job_index]

    def describe(self, now: float) -> QueueReport:
        used_count = sum(allocation.gpu_count for allocation in self.allocations.values())
        listed_count = min(GPUS_PER_NODE, LISTED_JOBS_MAX // max(1, len(self.waiting)))
        return QueueReport(
            free_gpu_count=GPUS_PER_NODE - used_count,
            gpu_count=GPUS_PER_NODE,
            allocations=tuple(self.allocations.values()),
            last_starts=tuple(self.last_starts.items()),
            departures=tuple(self.departures.values()),
            groups=tuple(_group(jobs, listed_count, now) for jobs in self.waiting.values()),
        )


@lru_cache(maxsize=10_000)
def _describe(job: Submission, waited_minutes: int) -> WaitingJob:
    seconds = 60.0 * waited_minutes
    priority = effective_priority(ResourceRequest(job=job.job), seconds)
    return WaitingJob(job.job, job.at_seconds, priority, seconds >= RESERVING_SECONDS)


def _group(jobs: Sequence[Submission], listed_count: int, now: float) -> Group:
    # Ageing is complete long before this many minutes.
    listed = tuple(
        _describe(job, min(100, int(now - job.at_seconds) // 60)) for job in jobs[:listed_count]
    )
    first = jobs[0]
    return Group(
        key=f"{first.user}/{first.gpu_count}",
        user=first.user,
        priority=4,
        gpu_count=first.gpu_count,
        jobs=listed,
        unlisted_count=len(jobs) - len(listed),
    )


class Replay(ABC):
    """Virtual time and the nodes. A subclass reacts to each change of a node."""

    def __init__(self, jobs: Sequence[Submission], node_count: int, seed: int) -> None:
        self.now = 0.0
        self.rng = random.Random(seed)
        self.nodes = {name: Node(name) for name in node_names(node_count)}
        self.starts: dict[Submission, float] = {}
        self.out_of_order_count = 0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        for job in jobs:
            self.later(job.at_seconds, partial(self.submit, job))

    def run(self) -> "Replay":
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

    def central_starts(self) -> list[tuple[Submission, str]]:
        """Return what a scheduler with the true state would start now, and where."""
        nodes = self.nodes.values()
        if not any(node.waiting for node in nodes) or not any(
            node.report.free_gpu_count for node in nodes
        ):
            return []
        plan = plan_queue({node.name: node.report for node in nodes}, FAIR)
        turns = (turn for turn in plan.turns if turn.is_start)
        return [(self.nodes[turn.owner].job_of(turn), turn.node) for turn in turns]

    def start(self, job: Submission, node: Node, *, delay_seconds: float = 0.0) -> None:
        assert job not in self.starts, "a job started twice"
        assert node.report.free_gpu_count >= job.gpu_count, "a GPU was allocated twice"
        self.out_of_order_count += all(job != other for other, _ in self.central_starts())
        self.starts[job] = self.now + delay_seconds
        self.nodes[job.node].remove(job)
        node.allocations[job.job] = Allocation(job.job, job.user, job.gpu_count, self.now)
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
        for job, name in self.central_starts():
            self.start(job, self.nodes[name])


class Leaderless(Replay):
    """Each node plans from the reports that have reached it, and acts only for its own jobs."""

    def __init__(self, jobs: Sequence[Submission], node_count: int, seed: int) -> None:
        super().__init__(jobs, node_count, seed)
        self._views: dict[str, dict[str, tuple[float, QueueReport]]] = {}
        """Of the nodes that have waiting jobs."""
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
        turns = plan_queue(reports, FAIR).turns
        own = [
            (node.job_of(turn), turn.node)
            for turn in turns
            if turn.is_start and turn.owner == node.name
        ]
        for job, name in own:
            if job in self._offered:
                continue
            if name == node.name:
                self.start(job, node)
            else:
                self._offered.add(job)
                seconds = self.rng.uniform(*_MESSAGE_SECONDS)
                self.later(seconds, partial(self._offer, job, self.nodes[name]))

    def _offer(self, job: Submission, node: Node) -> None:
        if node.report.free_gpu_count - self._claimed_before(job, node) >= job.gpu_count:
            departures = self.nodes[job.node].departures
            departures[job.job] = node.name, Allocation(job.job, job.user, job.gpu_count)
            self.later(
                _DEPARTURE_SECONDS, partial(self._forget_departure, self.nodes[job.node], job.job)
            )
            self.start(job, node, delay_seconds=_MOVE_SECONDS)
        else:
            self.later(1.0, partial(self._retry, job))

    def _forget_departure(self, node: Node, job: str) -> None:
        if node.departures.pop(job, None):
            self._renew(node)

    def _claimed_before(self, job: Submission, node: Node) -> int:
        """Return the GPUs that a node's own plan keeps for earlier jobs."""
        if node.name not in self._views:
            return 0
        claimed_count = 0
        for turn in plan_queue(self._reports(node), FAIR).turns:
            if listed_job(turn.group, turn.job_index).job == job.job:
                break
            claimed_count += turn.group.gpu_count * (turn.node == node.name)
        return claimed_count

    def _reports(self, node: Node) -> dict[str, QueueReport]:
        view = self._views[node.name]
        return {name: report for name, (_, report) in view.items()} | {node.name: node.report}

    def _retry(self, job: Submission) -> None:
        self._offered.discard(job)
        self._decide(self.nodes[job.node])


class QueuePerNode(Replay):
    """Release 0.7.0: a node serves its own queue first, and other nodes' jobs poll for the rest."""

    def __init__(self, jobs: Sequence[Submission], node_count: int, seed: int) -> None:
        super().__init__(jobs, node_count, seed)
        self._polls_at: dict[str, float] = {}
        self._refused: dict[str, set[Submission]] = {name: set() for name in self.nodes}
        """By node, since its last change."""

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
        """The job competes with the node's queue as if it were queued there."""
        visitor = QueueReport(groups=(_group([job], 1, self.now),))
        plan = plan_queue({node.name: node.report, "visitor": visitor}, SUBMISSION_ORDER)
        return any(turn.is_start and turn.owner == "visitor" for turn in plan.turns)
