"""Model checking of how three nodes trade shares of a power budget.

No order of events may break an invariant, and the checker must find bugs that are injected on
purpose.
"""

from dataclasses import replace

import pytest

from cluster.power.ledger.ledger import Ledger
from simulations.power.bounded_model import Plan, PlannedTransfer
from simulations.power.explorer import PLANS, Explorer
from simulations.power.mutants import EagerLedger, EarlyAckLedger, HastyLedger

ONE_TRANSFER = Plan(
    name="one",
    summary="one transfer, one death, perhaps a reboot",
    gifts=(PlannedTransfer(donor=0, to=1, shares=10**8),),
    crashes=1,
    reboots=1,
)


@pytest.mark.parametrize(
    ("plan", "states_min"),
    [
        pytest.param(ONE_TRANSFER, 200, id="a transfer with a death"),
        pytest.param(replace(PLANS["transfer"], crashes=0), 100, id="two transfers"),
        pytest.param(replace(PLANS["retire"], crashes=0), 1000, id="a retirement"),
        pytest.param(replace(PLANS["retire-two"], crashes=0), 500, id="two ranks"),
        pytest.param(replace(PLANS["add-load"], crashes=0, gifts=()), 100, id="a new load"),
    ],
)
def test_no_event_order_violates_an_invariant(plan: Plan, states_min: int) -> None:
    found = Explorer(plan).explore()

    assert found.violations == ()
    assert found.is_complete
    assert found.states_total >= states_min


@pytest.mark.parametrize("name", PLANS)
def test_plans_keep_invariants_in_their_first_states(name: str) -> None:
    found = Explorer(PLANS[name]).explore(1000)

    assert found.violations == ()
    assert found.states_total >= 1000


@pytest.mark.parametrize(
    ("make", "words"),
    [
        pytest.param(EagerLedger, "W in force", id="granting before lowering"),
        pytest.param(HastyLedger, "shares too many", id="sending before keeping"),
    ],
)
def test_explorer_detects_a_mutant_and_gives_its_trace(make: type[Ledger], words: str) -> None:
    found = Explorer(ONE_TRANSFER, make=make).explore()

    what, events = found.violations[0]
    assert words in what
    assert "give" in [name for name, _, _ in events]


@pytest.mark.parametrize("name", ["add-load", "lower-floor"])
def test_acknowledging_a_layout_change_before_lowering_is_caught(name):
    found = Explorer(replace(PLANS[name], crashes=0, gifts=()), make=EarlyAckLedger).explore(1000)

    assert "W in force" in found.violations[0][0]
