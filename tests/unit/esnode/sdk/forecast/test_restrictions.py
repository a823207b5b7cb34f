"""A forecast warns of the power restrictions that it ignores, such as thermal limits, and only
while they apply.
"""

from esnode.sdk.forecast.restrictions import restriction_warnings


def node(name, priority=1, held_by="budget"):
    slots = [{"node": name, "priority": priority}, {"node": "elsewhere", "priority": 3}]
    return {
        "node": name,
        "rack": "r01",
        "devices": [{"held_by": held_by}],
        "currencies": [{"currency": "row:a", "slots": slots}],
    }


def test_ordinary_rack_has_no_warning():
    assert list(restriction_warnings([node("n1"), node("n2"), node("n3", None)])) == []


def test_hot_nodes_and_low_priorities_are_named():
    heat, priority = restriction_warnings([node("n1", 0, "thermal"), node("n2")])
    assert "Thermal control lowers power limits on n1." in heat
    assert priority.endswith("the lowest priority: n2.")


def test_fallback_is_not_called_a_temporary_limit():
    nodes = [node("n1"), node("n2")]
    nodes[0]["currencies"][0]["limit"] = {"id": "fallback", "watts": 2400}
    nodes[1]["currencies"][0] |= {"currency": "rack:r01", "limit": {"id": "3f2a", "watts": 950}}
    temporary, fallback = restriction_warnings(nodes)
    assert temporary.startswith("A temporary limit holds r01 to 950 W. ")
    assert fallback.startswith("A fallback holds row:a to 2,400 W. ")
    assert list(restriction_warnings(nodes, with_limits=False)) == []
