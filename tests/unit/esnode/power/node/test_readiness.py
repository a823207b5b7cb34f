"""The agent and `esnode power gate` agree on whether the node's cap is in force, so that jobs may
start.
"""

from itertools import product

import pytest

from cluster.base.structs import replace
from esnode.power.budgets.gate_check import decide_gate, evaluate_gate
from esnode.power.node.readiness import gate_facts
from esnode.power.report.status_rack import describe_power
from tests.support.builders.rack_documents import KNOWN

STATES = (
    "ungoverned", "starting", "enforcing", "parked", "quarantined", "static", "observing",
    "unavailable",
)  # fmt: skip
UNSETTLED = replace(KNOWN.view, actuator=replace(KNOWN.view.actuator, is_settled=False))
VARIANTS = (
    {},
    {"is_gate_open": False, "gate_reason": "the disk is full"},
    {"is_gate_open": False, "gate_reason": "", "detail": ""},
    {"view": None},
    {"view": UNSETTLED},
    {"rows": {}},
    {"node": "without-a-slot"},
    {"domain_configs": {}},
)


@pytest.mark.parametrize("state", STATES)
def test_typed_state_and_status_document_give_the_same_answer(state):
    for first, second in product(VARIANTS, repeat=2):
        status = replace(KNOWN, **{"state": state, "is_gate_open": True, **first, **second})

        assert decide_gate(gate_facts(status)) == evaluate_gate(describe_power(status))


@pytest.mark.parametrize(
    ("state", "changes", "is_ready"),
    [
        ("parked", {}, True),
        ("parked", {"node": "without-a-slot"}, False),
        ("static", {}, True),
        ("static", {"rows": {}}, False),
        ("enforcing", {"view": UNSETTLED}, False),
    ],
)
def test_open_gate_is_not_enough_without_a_slot_or_a_settled_cap(state, changes, is_ready):
    status = replace(KNOWN, state=state, is_gate_open=True, **changes)

    assert decide_gate(gate_facts(status))[0] is is_ready
