"""Which jobs the migration policy moves off a node, and why the others stay."""

from dataclasses import replace
from typing import Any

import pytest

from cluster.migration.policy import (
    COOL_DOWN_SECONDS,
    DAY_MAX,
    MigrationCandidate,
    MigrationCause,
    NodeConditions,
    decide,
    why_not_worth,
)

NOW = 100_000.0
STEADY = NodeConditions(steady_seconds=600.0)
JOBS = (
    MigrationCandidate(job="a", gpus=("g0",)),
    MigrationCandidate(job="b", gpus=("g1",)),
    MigrationCandidate(job="c", gpus=("g2",)),
)


def leaving(
    condition: NodeConditions,
    *jobs: MigrationCandidate,
    moves: tuple[float, ...] = (),
    out: int = 0,
) -> str:
    proposals, _ = decide(condition, jobs or JOBS, moves, out, NOW)
    return " ".join(one.job for one in proposals)


def why_held(
    condition: NodeConditions,
    *jobs: MigrationCandidate,
    moves: tuple[float, ...] = (),
    out: int = 0,
) -> str:
    _, held = decide(condition, jobs or JOBS, moves, out, NOW)
    return held[0].reason


def test_healthy_node_migrates_no_jobs() -> None:
    assert decide(STEADY, JOBS, (), 0, NOW) == ((), ())


def test_only_the_job_on_the_hot_gpu_leaves() -> None:
    assert leaving(replace(STEADY, hot={"g1": "hot"})) == "b"


def test_drain_migrates_one_job_at_a_time_cheapest_first() -> None:
    jobs = (
        MigrationCandidate(job="a", gpus=("g0",), work_seconds_lost=500.0),
        MigrationCandidate(job="b", gpus=("g1",), work_seconds_lost=10.0),
        # A queued job is moved by the scheduler instead.
        MigrationCandidate(job="waiting", is_running=False),
    )
    drained = replace(STEADY, drain_reason="new fans")

    assert leaving(drained, *jobs) == "b"
    assert leaving(drained, *jobs, out=1) == ""
    assert why_held(drained, *jobs, out=1) == "another job is migrating from this node"


def test_proposal_reports_the_most_urgent_cause() -> None:
    condition = replace(
        STEADY, hot={"g0": "hot"}, failing={"g0": "rows"}, shortage_evidence="short"
    )
    proposals, _ = decide(condition, JOBS, (), 0, NOW)

    assert [(one.job, one.cause, one.evidence) for one in proposals] == [
        ("a", MigrationCause.FAILING, "rows")
    ]


def test_power_shortage_migrates_only_running_gpu_jobs() -> None:
    condition = replace(STEADY, short_since_seconds=0.0, shortage_evidence="short")

    assert leaving(condition, MigrationCandidate(job="a")) == ""
    assert leaving(condition, MigrationCandidate(job="a", gpus=("g0",), is_running=False)) == ""
    assert leaving(condition, MigrationCandidate(job="a", gpus=("g0",))) == "a"


@pytest.mark.parametrize(
    ("condition", "words"),
    [
        ({"why_unable": "this node is cut off from the others"}, "cut off"),
        ({"steady_seconds": 5.0}, "membership changed 5 s ago"),
        ({"peers_migrating_count": 2}, "2 other nodes of the rack are moving jobs"),
    ],
    ids=["alone", "unsteady", "others move"],
)
def test_unstable_cluster_blocks_migration(condition: dict[str, Any], words: str) -> None:
    found = replace(STEADY, hot={"g0": "hot"}, **condition)

    assert leaving(found) == ""
    assert words in why_held(found)


@pytest.mark.parametrize(
    ("moved", "moves", "words"),
    [
        ((NOW - 60.0,), (), "moved 60 s ago"),
        ((NOW - 5000.0, NOW - 6000.0, NOW - 7000.0), (), f"moved {DAY_MAX} times within a day"),
        ((), (NOW - 100.0,), "1 job has left this node within an hour; the limit is 1"),
    ],
    ids=["just now", "too often", "node's hour"],
)
def test_cooldown_blocks_repeat_migration_except_for_drain(
    moved: tuple[float, ...], moves: tuple[float, ...], words: str
) -> None:
    job = MigrationCandidate(job="a", gpus=("g0",), moved_at_seconds=moved)
    short = replace(STEADY, short_since_seconds=0.0, shortage_evidence="short")

    assert leaving(short, job, moves=moves) == ""
    assert words in why_held(short, job, moves=moves)
    assert leaving(replace(short, drain_reason="fans"), job, moves=moves) == "a"
    assert leaving(short, replace(job, moved_at_seconds=(NOW - COOL_DOWN_SECONDS,))) == "a"


@pytest.mark.parametrize("cause", ["hot", "failing"])
def test_a_hot_or_failing_gpu_overrides_the_cooldown_but_not_the_daily_limit(cause):
    condition = replace(STEADY, **{cause: {"g0": cause}})
    job = MigrationCandidate(job="a", gpus=("g0",), moved_at_seconds=(NOW - 60.0,))

    assert leaving(condition, job, moves=(NOW - 30.0,)) == "a"
    assert leaving(condition, replace(job, moved_at_seconds=(NOW - 60.0,) * DAY_MAX)) == ""


def test_unmovable_job_reports_a_reason() -> None:
    pinned = MigrationCandidate(job="a", gpus=("g0",), why_fixed="it is pinned")

    assert why_held(replace(STEADY, drain_reason="fans"), pinned) == "it is pinned"


@pytest.mark.parametrize(
    ("speed_here", "speed_there", "short_seconds", "words"),
    [
        (1.0, 2.0, 100.0, "migration requires 150 s"),
        (None, 2.0, 600.0, "not known"),
        (1.0, None, 600.0, "not known"),
        (1.0, 1.1, 600.0, "speedup of 10%"),
        (1.0, 2.0, 600.0, ""),
    ],
    ids=["too short", "speed here unknown", "speed there unknown", "little gain", "worth it"],
)
def test_power_migration_requires_benefit_above_cost(
    speed_here: float | None, speed_there: float | None, short_seconds: float, words: str
) -> None:
    found = why_not_worth(
        speed_here=speed_here,
        speed_there=speed_there,
        job=MigrationCandidate(job="a", move_seconds=30.0),
        short_seconds=short_seconds,
    )

    assert words in found
    assert bool(words) == bool(found)


@pytest.mark.parametrize(
    ("speed_there", "others_gain", "words"),
    [(1.1, 0.3, ""), (0.9, 0.4, ""), (1.5, -0.4, "speedup of 10%, with the other jobs'")],
    ids=["freed watts", "the job pays", "the destination pays"],
)
def test_power_migration_counts_the_other_jobs(speed_there, others_gain, words) -> None:
    found = why_not_worth(
        speed_here=1.0,
        speed_there=speed_there,
        others_gain=others_gain,
        job=MigrationCandidate(job="a", move_seconds=30.0),
        short_seconds=600.0,
    )

    assert words in found
    assert bool(words) == bool(found)


def test_migration_losing_hours_of_work_is_not_proposed() -> None:
    job = MigrationCandidate(job="a", move_seconds=30.0, work_seconds_lost=7200.0)

    found = why_not_worth(speed_here=1.0, speed_there=1.5, job=job, short_seconds=600.0)

    assert "would not justify the migration cost" in found
