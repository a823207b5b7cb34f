"""If a dead or faulty node makes a rack's jobs slower, the status names that node as the cause.

It does not blame a node for other slowdowns.
"""

import pytest

from cluster.base.structs import replace
from cluster.power.rows import PowerDemand
from cluster.status.unmet import NodeChecks
from cluster.status.work import NamedJob, WorkDigest
from esnode.power.report.status import RowFact
from esnode.views.text.power.verdict import work_lines
from esnode.views.web.headline import rack_headline, work_of
from tests.support.builders.rack_documents import HALF, KNOWN, RACK, A, B, domain_id, peer, row_of

SLOW = WorkDigest(
    capped_job_count=1,
    lowest_speed_percent=59,
    slowest_job=NamedJob(name="train", user="ada"),
    limited_by="rack",
)
LIGHT = PowerDemand(demand_watts=2000, maximum_watts=4000)
BUSY = PowerDemand(demand_watts=4000, maximum_watts=4000)


def verdict(*, work=SLOW, age_seconds=0.5, shares=HALF, demands=(BUSY, LIGHT), **report):
    own_demand, peer_demand = demands
    own_row = row_of(A, shares=2 * HALF - shares, demand=own_demand)
    peer_row = row_of(B, shares=shares, demand=peer_demand)
    rows = {
        (RACK, A): replace(KNOWN.rows[RACK, A], row=own_row),
        (RACK, B): RowFact(row=peer_row, age_seconds=age_seconds),
    }
    reports = {A: peer("gpu-01", work=work), B: peer("gpu-02", age_seconds=age_seconds, **report)}
    return domain_id(replace(KNOWN, rows=rows, peer_reports=reports))["verdict"]


def test_dead_node_is_named_with_its_watts_and_the_remedy():
    dead = verdict(age_seconds=120.0, checks=NodeChecks(requires_budget=True))

    slowdown, remedy = work_lines(dead)
    headline = rack_headline({"r01": dead})

    cause = "while gpu-02 is not reporting and holds 3.45 kW of the budget"
    assert slowdown.endswith(f"41% slower (estimated): train (ada) on gpu-01, {cause}")
    assert "`esnode cluster recover gpu-02 --powered-off`" in remedy
    assert work_of({"r01": dead}).cause == cause
    assert headline.level == "warning"
    assert headline.text == "Rack r01 is protected, but gpu-02 is not reporting"
    assert dead["reason"] == "not reporting, last known cap assumed: gpu-02"


@pytest.mark.parametrize(
    ("report", "protection"),
    [
        ({"age_seconds": 50.0}, "enforced"),
        ({"age_seconds": 70.0}, "partly_enforced"),
        ({"age_seconds": 70.0, "is_shut_down": True}, "enforced"),
    ],
)
def test_silent_node_may_have_been_reinstalled(report, protection):
    assert verdict(**report)["protection"] == protection


def test_node_without_a_confirmed_cap_is_named():
    slowdown, remedy = work_lines(verdict(is_unset=True))

    assert slowdown.endswith("while gpu-02 cannot confirm its cap")
    assert remedy == "Run `esnode power explain gpu-02`."


@pytest.mark.parametrize(
    ("facts", "cause"),
    [
        ({}, "by the power budget"),
        ({"age_seconds": 120.0, "shares": 0, "cap_watts": 1000.0}, "by the power budget"),
        ({"age_seconds": 120.0, "work": replace(SLOW, limited_by="thermal")}, "by thermal control"),
        ({"age_seconds": 120.0, "demands": (BUSY, BUSY)}, "by the power budget"),
        ({"age_seconds": 120.0, "demands": (LIGHT, LIGHT)}, "by the power budget"),
    ],
    ids=[
        "healthy",
        "the dead node holds no watts",
        "heat",
        "the silent node would keep its watts if it reported",
        "the other node asks this budget for no more",
    ],
)
def test_a_node_is_not_blamed_for_other_slowdowns(facts, cause):
    (slowdown,) = work_lines(verdict(**facts))

    assert slowdown.endswith(cause)


def test_busy_silent_node_is_named_if_it_holds_more_than_its_fair_share():
    slowdown, _ = work_lines(verdict(age_seconds=120.0, shares=3 * HALF // 2, demands=(BUSY, BUSY)))

    assert "while gpu-02 is not reporting and holds" in slowdown
