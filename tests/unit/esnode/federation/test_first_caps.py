"""If a rack's caps exceed its budget, the alert is critical.

It is only a warning while the nodes are still applying the rack's first budget.
"""

from dataclasses import replace

import pytest

from cluster.power.ledger.state import NO_VERSION
from cluster.status.conditions import Condition, ConditionKind
from cluster.status.model import RackBudgetSummary
from esnode.federation.status.document import ReportedNodeState
from tests.support.builders.cluster_known import STATE, describe_cluster, known, member
from tests.support.builders.rack_documents import RACK, B, row_of

FIRST = row_of(B, version=NO_VERSION)


def severity(row=FIRST, *, conditions=(), age_seconds=0.5, other_cap_watts=900.0):
    rows = ((RACK, row),) if row else ()
    state = replace(STATE, power_cap_watts=1500.0, power_rows=rows, conditions=conditions)
    seen = replace(
        known(member(2), reported={2: ReportedNodeState(state=state, age_seconds=age_seconds)}),
        own_state=replace(STATE, power_cap_watts=other_cap_watts),
        power=RackBudgetSummary(budget_watts=2000.0, grade="C"),
    )
    severities = {one["code"]: one["severity"] for one in describe_cluster(seen)["warnings"]}
    return severities["rack-caps-over-budget"]


def test_limits_from_before_the_first_cap_are_a_warning():
    assert severity() == "warning"


@pytest.mark.parametrize(
    "facts",
    [
        pytest.param({"row": row_of(B)}, id="confirmed cap"),
        pytest.param({"row": None}, id="no slot"),
        pytest.param({"row": replace(FIRST, is_refusing=True)}, id="refusing"),
        pytest.param({"conditions": (Condition.of(ConditionKind.POWER_GATE_CLOSED),)}, id="late"),
        pytest.param({"age_seconds": 11.0}, id="silent"),
        pytest.param({"other_cap_watts": 2100.0}, id="another node's excess"),
    ],
)
def test_any_other_excess_is_critical(facts):
    assert severity(**facts) == "critical"
