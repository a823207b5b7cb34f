"""A rack's power summary says "enforced" only if every check agrees, and unknown is never zero."""

from dataclasses import replace

import pytest

from cluster.base.members import MemberState
from cluster.status.model import RackBudgetSummary, RackState, Total
from cluster.status.work import NamedJob, WorkDigest
from esnode.cli.cluster.screen import StatusOptions, render
from esnode.federation.status.document import ReportedNodeState
from esnode.power.report.rack_verdict import verdict_of_domain, work_of_nodes
from esnode.views.text.power.verdict import power_text, verdict_lines, work_lines
from esnode.views.text.tables.table import TableStyle
from esnode.views.web.headline import rack_headline
from tests.support.builders.cluster_known import (
    R02,
    STATE,
    describe_cluster,
    known,
    member,
    node_id,
)
from tests.support.builders.power_documents import (
    domain_document,
    founded,
    slot_document,
    switch_document,
)

SLOW = WorkDigest(
    capped_job_count=4,
    lowest_speed_percent=63,
    slowest_job=NamedJob(name="train", user="ada"),
    limited_by="rack",
)
FAULT = {
    "kind": "ledger_unusable",
    "severity": "warning",
    "problem": "no ledger",
    "text": "n1: ...",
}
ABOVE_RATING = FAULT | {"kind": "above_rating", "details": ["r01 has 3,000 W"]}


def verdict(work=(), **domain):
    document = domain_document(founded(), **{"metered_watts": None, "grade_detail": ""} | domain)
    return verdict_of_domain(document, work_of_nodes(work))


@pytest.mark.parametrize(
    ("domain", "protection", "reason"),
    [
        ({}, "enforced", ""),
        ({"unmet_conditions": [FAULT | {"severity": "info"}]}, "enforced", ""),
        ({"metered_watts": 21_000, "peak_watts": 24_000}, "enforced", ""),
        ({"grade": "B", "grade_detail": "not reporting: u02"}, "enforced", "not reporting: u02"),
        ({"grade": "C", "grade_detail": "no cap"}, "not_enforced", "no cap"),
        ({"grade": "C", "is_shadow": True}, "shadow", ""),
        ({"metered_watts": 21_000}, "overloaded", "the rack draws more than its budget"),
        (
            {"guarantee": "peak", "guarantee_reason": "only the peak"},
            "partly_enforced",
            "only the peak",
        ),
        ({"unmet_conditions": [FAULT]}, "partly_enforced", "no ledger"),
        ({"unmet_conditions": [FAULT, ABOVE_RATING]}, "above_rating", "r01 has 3,000 W"),
        (
            {"limit": {"id": "ab", "watts": 9000, "is_met": False, "cause": "n2"}},
            "partly_enforced",
            "temporary limit ab is not met: n2",
        ),
    ],
)
def test_protection(domain, protection, reason):
    judged = verdict(**domain)

    assert (judged["protection"], judged["reason"]) == (protection, reason)


def test_web_view_does_not_call_a_rack_above_its_rating_protected():
    headline = rack_headline({"r01": verdict(unmet_conditions=[ABOVE_RATING])})

    assert headline == (
        "warning",
        "Rack r01 is budgeted above a breaker's rating",
        "The breaker can trip: r01 has 3,000 W.",
    )


def test_caps_above_the_budget_are_shown_with_the_peak_and_the_slowest_job():
    judged = verdict(
        [("n1", WorkDigest()), ("n2", SLOW)],
        budget_watts=5000,
        peak_watts=6000,
        metered_watts=3670,
        caps_watts=5820,
        headroom={"usable_watts": 127},
    )

    assert list(verdict_lines(judged)) == [
        "3.67 kW of 5.00 kW budget (73%), peak 6.00 kW, enforced",
        "caps 5.82 kW (within the peak), 127 W usable",
        "4 jobs capped, worst 37% slower (estimated): train (ada) on n2, by the power budget",
    ]


def test_draw_counts_static_loads_and_says_when_a_node_is_missing():
    slots = [slot_document("u01", 1), slot_document("u02", 2, draw_watts=None), switch_document()]

    assert power_text(verdict(slots=slots, draw_watts=3000)).startswith("at least ~3.50 kW of")


def test_older_or_silent_nodes_make_job_counts_a_lower_bound_or_unknown():
    assert work_lines(verdict([("n1", None), ("n2", SLOW)]))[0].startswith("at least 4 jobs capped")
    assert verdict([("n1", None)])["capped_job_count"] is None


def test_dark_rack_is_unknown_although_its_last_summary_was_fine():
    summary = RackState(
        rack=R02,
        power_draw_watts=Total(value=900.0, known_count=1, age_seconds=1.0),
        power=RackBudgetSummary(budget_watts=5000.0, grade="A"),
        work=WorkDigest(),
    )
    snapshot = known(member(2, MemberState.FAILED, R02))

    document = describe_cluster(replace(snapshot, summaries={R02: (node_id(2), summary, 300.0)}))

    judged = document["racks"][1]["verdict"]
    assert power_text(judged) == "draw unknown, 5.00 kW budget, enforcement unknown"
    assert judged["capped_job_count"] is None


@pytest.mark.parametrize("rack_count", [1, 3, 20])
def test_cluster_status_names_the_slowest_job_at_80_columns_also_without_a_budget(rack_count):
    members = [member(2 + at, rack=f"r{1 + at:02}") for at in range(rack_count)]
    reported = {
        2 + at: ReportedNodeState(state=replace(STATE, work=WorkDigest()), age_seconds=0.5)
        for at in range(rack_count)
    }
    hot = replace(SLOW, limited_by="thermal")
    reported[1 + rack_count] = ReportedNodeState(state=replace(STATE, work=hot), age_seconds=0.5)

    screen = render(
        describe_cluster(known(*members, reported=reported)),
        StatusOptions(style=TableStyle(width=80)),
    )

    words = " ".join(screen.split())
    assert "healthy, jobs up to 37% slower" in words
    assert f"train (ada) on n{1 + rack_count}, by thermal control" in words
    assert "no budget" in words
    assert "no room" not in words
    assert max(map(len, screen.splitlines())) <= 80
