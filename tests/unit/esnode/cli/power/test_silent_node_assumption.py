"""When a rack's status says `enforced`, it also says what it assumes about a node that does not
report.
"""

from esnode.views.text.power.verdict import coverage_lines


def test_enforced_budget_states_its_assumption_about_a_silent_node():
    verdict = {"protection": "enforced", "absent_nodes": ["n2"]}

    assert coverage_lines(verdict) == [
        "assumes that no program raises GPU limits while n2 is not reporting"
    ]
    assert coverage_lines(verdict | {"absent_nodes": []}) == []
    assert coverage_lines(verdict | {"protection": "not_enforced"}) == []
