"""Predicts the order in which the waiting jobs start, by running the cluster's order forward.

Jobs are taken to end at their time limits. Jobs without a limit end after all others, oldest first,
and a start that depends on such an end has a position but no time.
"""

import heapq
import itertools
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from cluster.migration.queue_rules import QueueRules
from esnode.jobs.placement.rules.cluster_order import QueueState, Turn
from esnode.jobs.placement.rules.queue_report import Allocation, QueueReport

ENDS_MAX = 128
"""The job ends that a forecast follows. Later jobs get a position but no time."""
STEPS_MAX = 10_000
"""Bounds the work in a large cluster, in groups and nodes visited."""
POSITIONS_MAX = 10_000


class ExpectedStart(NamedTuple):
    """When a waiting job starts."""

    position: int
    """1 for the next job."""
    at_seconds: float | None


def forecast_starts(
    reports: Mapping[str, QueueReport], rules: QueueRules, now: float
) -> dict[tuple[str, str, int], ExpectedStart]:
    """Return each waiting job's start, by its node, its group's key and its index in the group."""
    starts = itertools.islice(_starts(reports, rules, now), POSITIONS_MAX)
    return {
        (turn.owner, turn.group.key, turn.job_index): ExpectedStart(position, at_seconds)
        for position, (turn, at_seconds) in enumerate(starts, 1)
    }


def _starts(
    reports: Mapping[str, QueueReport], rules: QueueRules, now: float
) -> Iterator[tuple[Turn, float | None]]:
    state = QueueState(reports, rules)
    ends: list[tuple[bool, float, int, str, Allocation]] = []
    numbers = itertools.count()

    def expect_end(node: str, job: Allocation) -> None:
        seconds = (job.started_seconds or now) if job.ends_seconds is None else job.ends_seconds
        heapq.heappush(ends, (job.ends_seconds is None, seconds, next(numbers), node, job))

    for node, allocations in state.allocations.items():
        for allocation in allocations:
            expect_end(node, allocation)
    groups = [group for report in reports.values() for group in report.groups]
    waiting_count = sum(len(group.jobs) + group.unlisted_count for group in groups)
    is_time_known = True
    for _ in range(min(ENDS_MAX, STEPS_MAX // max(1, len(groups) + len(reports)))):
        for turn in [turn for turn in state.take_turns(now) if turn.is_start]:
            expect_end(turn.node, state.start(turn, now))
            waiting_count -= 1
            yield turn, now if is_time_known else None
        if not ends or not waiting_count:
            break
        has_no_limit, seconds, _, node, allocation = heapq.heappop(ends)
        is_time_known = is_time_known and not has_no_limit
        now = max(now, seconds)
        state.end(node, allocation)
    for turn in state.remaining_turns():
        yield turn, None
