"""A rack's status blames a slowdown on the node that cannot write to its disk, and not on the
budget.
"""

from esnode.power.mode import Budget, NodeFacts, governed_fault
from esnode.power.report.cause import cause_in
from esnode.views.text.power.cause import cause_text


def domain_with(reason):
    slots = [
        {"node": "n1", "state": "enforcing", "why": ""},
        {"node": "n2", "state": "enforcing", "why": reason and f"gate closed: {reason}"},
    ]
    return {"currency": "rack:r01", "budget_watts": 5000, "stranded_watts": 0, "slots": slots}


def test_node_with_a_full_disk_is_the_cause():
    reason = governed_fault(NodeFacts(budget=Budget.GOVERNED, disk_error="No space left"))

    cause = cause_in(domain_with(reason))

    assert cause_text(cause) == "n2 cannot write to disk, and so cannot trade watts"
    assert cause_in(domain_with("")) is None
