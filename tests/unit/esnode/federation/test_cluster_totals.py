"""The job counts and power totals in the cluster status document."""

from dataclasses import replace

from cluster.base.members import MemberState
from cluster.status.model import JobCounts, RackBudgetSummary, RackState, Total
from esnode.federation.status.document import ReportedNodeState
from tests.support.builders.cluster_known import (
    R02,
    STATE,
    codes,
    describe_cluster,
    known,
    member,
    node_id,
)


def test_cluster_totals_count_jobs_and_stranded_watts() -> None:
    own = replace(STATE, jobs=JobCounts(running=2, migrating=0, held=0, queued=1))
    summary = RackState(
        rack=R02,
        jobs=JobCounts(running=5, migrating=1, held=3, queued=0),
        power=RackBudgetSummary(budget_watts=9000.0, stranded_watts=450.0, grade="C"),
    )
    seen = replace(
        known(member(3, rack=R02)),
        own_state=own,
        summaries={R02: (node_id(3), summary, 0.0)},
        power=RackBudgetSummary(budget_watts=7000.0, stranded_watts=0.0, grade="A"),
    )

    document = describe_cluster(seen)

    cluster, racks = document["cluster"], {one["id"]: one for one in document["racks"]}
    assert cluster["jobs"] == {"running": 7, "migrating": 1, "held": 3, "queued": 1}
    assert cluster["power"]["stranded_watts"]["value"] == 450.0
    assert [racks[one]["power"]["grade"] for one in ("r01", "r02")] == ["A", "C"]
    assert "rack-unprotected" in codes(document)


def test_partly_reporting_rack_can_be_flagged_over_budget() -> None:
    summary = RackState(
        rack=R02,
        power_draw_watts=Total(value=9500.0, known_count=1),
        power=RackBudgetSummary(budget_watts=9000.0),
    )
    nodes = (member(3, rack=R02), member(4, rack=R02))
    seen = replace(known(*nodes), summaries={R02: (node_id(3), summary, 0.0)})

    assert "rack-over-budget" in codes(describe_cluster(seen))


def test_failed_node_warning_counts_its_held_jobs() -> None:
    reported = replace(STATE, jobs=JobCounts(running=2, queued=1))
    gone = known(
        member(2, MemberState.FAILED),
        reported={2: ReportedNodeState(state=reported, age_seconds=9.0)},
    )

    warning = next(
        one for one in describe_cluster(gone)["warnings"] if one["code"] == "node-failed"
    )

    assert "3 jobs" in warning["text"]
