"""When one node gives watts to another, a late report can show those watts in both nodes' caps.

The rack's status must count them once, but still report caps that really exceed the budget.
"""

from dataclasses import replace

import pytest

from cluster.power.rows import Credit
from cluster.power.units import BudgetVersion
from esnode.power.report.status import RowFact
from tests.support.builders.rack_documents import (
    KNOWN,
    RACK,
    SHARED,
    VERSION,
    A,
    B,
    domain_id,
    peer,
    row_of,
)

CAPS_MAX_WATTS = 9700
"""The budget of 10 kW, less its margin."""
FROM_B = (Credit(donor=B, sequence=1),)


def rack(*, donor_age=2.0, credits=FROM_B, donor_version=VERSION, donor_watts=SHARED - 2000):
    """Return the rack's status as node A sees it, just after node B has given it watts.

    A's cap is 3 kW above its lowest possible one.
    """
    return domain_id(
        replace(
            KNOWN,
            view=replace(KNOWN.view, actuator=replace(KNOWN.view.actuator, in_force_watts=3000)),
            rows={
                (RACK, A): RowFact(row=row_of(A, credits=credits), age_seconds=0.2),
                (RACK, B): RowFact(row=row_of(B, version=donor_version), age_seconds=donor_age),
            },
            peer_reports={
                A: peer("gpu-01", cap_watts=1000.0 + 3000, age_seconds=0.2),
                B: peer("gpu-02", cap_watts=1000.0 + donor_watts, age_seconds=donor_age),
            },
        )
    )


def test_watts_in_both_reports_count_once():
    assert (rack()["grade"], rack()["caps_watts"]) == ("A", CAPS_MAX_WATTS)


def test_caps_within_the_budget_are_not_corrected():
    assert rack(donor_watts=SHARED - 3500)["caps_watts"] == CAPS_MAX_WATTS - 500


@pytest.mark.parametrize(
    "facts",
    [
        pytest.param({"credits": ()}, id="no transfer"),
        pytest.param({"donor_age": 0.1}, id="the donor has reported since"),
        pytest.param({"donor_age": 9.0}, id="the donor is silent"),
        pytest.param(
            {"donor_version": BudgetVersion(sequence=1, watts=2 * SHARED)},
            id="the donor has missed a cut",
        ),
    ],
)
def test_other_excess_is_reported(facts):
    described = rack(**facts)

    assert (described["grade"], described["caps_watts"]) == ("C", CAPS_MAX_WATTS + 1000)
    assert "caps total 700 W too much" in described["grade_reason"]
