"""Tests the draw and the totals of budgets that span several racks, such as a row's."""

from typing import Any

import pytest

from cluster.base.ids import NodeId
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.messages import decode_message, encode_message
from cluster.power.ledger.rack_report import NodeLoad, RackReport, ReportedNode
from cluster.power.meter import MeteredDraw, MeterReport, MeterState
from cluster.power.rows import AccountReport, PowerDemand
from cluster.power.units import FIRST_EPOCH, BudgetVersion, PowerDomainId
from cluster.status.model import NodeState
from cluster.status.wire import decode_meters, decode_node_state, encode_meters, encode_node_state
from esnode.federation.status.domains import binding_budget_watts
from esnode.power.measure.external_meters.poller import MeterPoller
from esnode.power.rack.domain_draw import rack_reading
from esnode.power.rack.rack_state import RackStateCache
from esnode.sdk.forecast.capacity import part_of_domains
from esnode.views.text.jobs.causes import power_cap_line
from simulations.power.site_operator import Domain, SiteOperator, rack_domain

A, B = NodeId(b"a" * 16), NodeId(b"b" * 16)
ROW = PowerDomainId("row:a")


def row_of(node_id: NodeId) -> AccountReport:
    return AccountReport(
        node_id=node_id, stamp=1, epoch=FIRST_EPOCH, shares=1,
        version=BudgetVersion(sequence=1, watts=1),
        demand=PowerDemand(demand_watts=0, maximum_watts=4000),
    )  # fmt: skip


@pytest.mark.parametrize(
    ("own_watts", "remote_watts", "expected"),
    [(None, None, 7000), (3500, None, 7500), (3500, 4200, 7700), (100, 4200, 7200)],
)
def test_row_draw_takes_the_higher_of_each_racks_meter_and_nodes(
    own_watts: int | None, remote_watts: int | None, expected: int
) -> None:
    domains = [
        rack_domain("r00", 9000),
        rack_domain("r01", 9000),
        Domain(ROW, ("r00", "r01"), 9000),
    ]
    operator = SiteOperator(domains, {"r00": {"u1": A}, "r01": {"u2": B}})
    cache = RackStateCache()
    cache.domain_configs, cache.racks = {ROW: operator.domain_config(ROW)}, {A: "r00", B: "r01"}
    own = NodeState(agent_version="1", power_draw_watts=3000, power_rows=((ROW, row_of(A)),))
    cache.record_local_state("a", A, own, 0.0)
    cache.record_remote(B, "b", NodeLoad(draw_watts=4000), [(ROW, row_of(B))], 0.0, 0.0)
    cache.record_remote_meter("r01", RackReport(nodes=(), metered_watts=remote_watts), 0.0)

    reading = rack_reading(cache, ROW, A, 1.0, MeteredDraw(watts=own_watts))

    assert reading is not None
    assert reading.watts == expected


@pytest.mark.parametrize(
    ("budgets", "expected"),
    [
        ({}, None),
        ({"ab": 25}, None),
        ({"ab": 15}, 35),
        ({"ab": 15, "cd": 14, "abcd": 33}, 29),
        ({"ab": 15, "cd": 14, "abcd": 28}, 28),
        ({"ab": 19, "cd": 19, "ac": 12, "bd": 13}, 25),
    ],
)
def test_cluster_budget_is_the_tightest_cover_of_its_racks(
    budgets: dict[str, int], expected: int | None
) -> None:
    domains: Any = [{"racks": list(racks), "budget_watts": one} for racks, one in budgets.items()]

    assert binding_budget_watts(dict.fromkeys("abcd", 10), domains) == expected


def test_capacity_note_names_the_peak_if_only_that_is_lowered() -> None:
    row = {"id": "row:a", "racks": ["r01", "r02"], "budget_watts": 8000, "peak_watts": 9000}
    layout = Layout(margin_ppm=30_000, slots=())

    *part, note = part_of_domains("r01", 4000, 5000, layout, {"racks": [], "domains": [row]})

    assert part == [4000, 4500]
    assert "before the 5,000 W peak of rack r01, so this assumes the 4,500 W" in note


def test_why_names_the_domain_that_binds() -> None:
    cap = {"cap_watts": 700, "demand_watts": 1000, "missing_watts": 300, "domain": "row:a"}

    assert power_cap_line(cap).startswith("Power-capped by the budget of row:a")


def test_domain_meter_reaches_other_racks_and_stays_apart_from_the_racks_meters() -> None:
    meter = MeterReport(
        id="busway", fingerprint=7, state=MeterState.OK, watts=9.5, age_seconds=1, max_age_seconds=9
    )
    state = NodeState(agent_version="1", domain_meters=(meter,))
    report = RackReport(
        nodes=(ReportedNode(node_id=A, load=NodeLoad(domain_meters=encode_meters((meter,)))),)
    )

    assert decode_node_state(encode_node_state(state)) == state
    assert decode_message(encode_message(ROW, report)) == (ROW, report)
    assert decode_meters(report.nodes[0].load.domain_meters) == (meter,)
    assert decode_meters(b"\xc1") == ()


def test_poller_reports_a_domain_meter_apart_from_the_racks() -> None:
    tables = [
        {
            "id": role,
            "role": role,
            "protocol": "modbus",
            "target": "192.0.2.1",
            "registers": f"{at}:power:u16",
        }
        for at, role in enumerate(("rack", "domain"))
    ]

    poller = MeterPoller(tables, node="a", rack="r00", is_covered=lambda _: False)

    assert [one.id for one in (*poller.reports(), *poller.reports("domain"))] == ["rack", "domain"]
