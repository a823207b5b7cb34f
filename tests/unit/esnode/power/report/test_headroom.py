"""A rack's headroom is the part of its budget that it does not draw.

The status divides it into watts that jobs could use, and watts that are set aside, as for an
unreachable node.
"""

from cluster.power.rows import AccountReport, PowerDemand
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, BudgetVersion
from esnode.power.report.headroom import describe_headroom, unclaimed_watts
from esnode.views.console.screens.power import headroom_facts
from tests.support.builders.cluster_known import node_id
from tests.support.builders.power_documents import total_draw_of


def report(demand_watts):
    return AccountReport(
        node_id=node_id(1),
        stamp=1,
        epoch=FIRST_EPOCH,
        shares=SHARES_TOTAL // 2,
        version=BudgetVersion(sequence=1, watts=1000),
        demand=PowerDemand(demand_watts=demand_watts),
    )


def domain(*draws, **more):
    node = {"is_static": False, "state": "enforcing", "floor_watts": 1310}
    slots = [node | {"draw_watts": one} for one in draws]
    slots.append({"is_static": True, "state": "static", "floor_watts": 200, "draw_watts": None})
    document = {
        "budget_watts": 4700, "margin_ratio": 0.03, "slots": slots, "stranded_watts": 0,
        "draw_watts": sum(one or 0 for one in draws), "metered_watts": None, **more,
    }  # fmt: skip
    return document | {"total_draw": total_draw_of(document)}


def test_surplus_is_not_usable_while_another_node_is_short():
    assert unclaimed_watts([report(0), report(300)]) == 700
    assert unclaimed_watts([report(0), report(1200)]) == 0
    assert unclaimed_watts([]) is None


def test_parts_add_up_to_the_headroom():
    parts = describe_headroom(domain(1424, 788, 788), 0)
    assert parts == {
        "usable_watts": 0, "floors_watts": 1044, "margin_watts": 141, "stranded_watts": 0,
        "busy_reserve_watts": 315, "unreported_watts": 0,
    }  # fmt: skip
    assert list(headroom_facts({"headroom": parts})) == [
        ("Headroom", "usable 0 W; reserved: floors 1,044 W, busy nodes 315 W, margin 141 W")
    ]


def test_unreachable_node_keeps_its_floor_and_share_reserved():
    parts = describe_headroom(domain(1310, 1310, None, stranded_watts=143), 286)
    assert (parts["floors_watts"], parts["unreported_watts"]) == (0, 1310)
    assert (parts["stranded_watts"], parts["usable_watts"]) == (143, 286)


def test_floor_of_an_empty_slot_is_known_to_be_unused():
    rack = domain(1310, 1310, None)
    rack["slots"][2]["state"] = "empty"
    parts = describe_headroom(rack, 0)
    assert (parts["floors_watts"], parts["unreported_watts"]) == (1310, 0)


def test_rack_meter_limits_the_usable_part():
    assert describe_headroom(domain(1310, 1310, 1310, metered_watts=4600), 429)["usable_watts"] == 0


def test_unknown_draw_gives_no_parts():
    assert describe_headroom(domain(None, draw_watts=None), 429) is None
