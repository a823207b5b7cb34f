"""Builds what a node knows about its rack's power, and the power status that it
serves as a result.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.base.ids import NodeId
from cluster.power.actuator import ActuatorView
from cluster.power.effects import PowerView
from cluster.power.ledger.commands import GenesisCommand, Slot, dynamic_watts
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.ledger import LedgerView
from cluster.power.rows import AccountReport, PowerDemand
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, BudgetVersion, PowerDomainId
from esnode.model.readings.limits import LimitRange
from esnode.power.report.status import DeviceFact, PeerPowerReport, PowerStatus, RowFact
from esnode.power.report.status_rack import describe_power

RACK = PowerDomainId("rack:r01")
A, B = NodeId(b"a" * 16), NodeId(b"b" * 16)
HALF = SHARES_TOTAL // 2
FOUNDED = GenesisCommand(
    domain_id=RACK,
    budget_watts=10_000,
    margin_ppm=30_000,
    slots=(
        Slot(name="u01", floor_watts=1000, node_id=A),
        Slot(name="u02", floor_watts=1000, node_id=B),
        Slot(name="u03", floor_watts=300, is_static=True),
        Slot(name="u04", floor_watts=500),
    ),
    shares=((A, HALF), (B, HALF)),
)
SHARED = dynamic_watts(FOUNDED, 10_000)
VERSION = BudgetVersion(sequence=2, watts=SHARED)
CONFIG = DomainConfig(genesis=FOUNDED, version=VERSION, budget_watts=10_000, budgets=(VERSION,))


def row_of(node_id: NodeId, **more: Any) -> AccountReport:
    known: dict[str, Any] = {
        "node_id": node_id,
        "stamp": 1,
        "epoch": FIRST_EPOCH,
        "shares": HALF,
        "version": VERSION,
        "demand": PowerDemand(demand_watts=2000, maximum_watts=4000),
    }
    return AccountReport(**known | more)


def peer(name: str, **more: Any) -> PeerPowerReport:
    known: dict[str, Any] = {
        "name": name,
        "draw_watts": 2500.4,
        "is_draw_estimated": False,
        "cap_watts": 4000.0,
        "age_seconds": 0.5,
    }
    return PeerPowerReport(**known | more)


def view(**more: Any) -> PowerView:
    ledger: dict[str, Any] = {
        "domain_id": RACK,
        "epoch": FIRST_EPOCH,
        "members": (A, B),
        "own_shares": HALF,
        "reserved_shares": 0,
        "sent": (),
        "allowance_watts": SHARED // 2,
        "own_watts": SHARED // 2,
        "version": VERSION,
        "complied": VERSION,
        "bound_watts": 3000,
        "is_refusing": False,
        "is_closing": False,
        "absent": (),
        "quarantine": "",
        "alarms": (),
    }
    return PowerView(
        ledgers=(LedgerView(**ledger | more),),
        actuator=ActuatorView(
            wanted_watts=3000,
            in_force_watts=2995,
            bound_watts=2995,
            is_gate_open=True,
            is_refusing=False,
            is_settled=True,
        ),
        demand=PowerDemand(demand_watts=2000, maximum_watts=4000),
        reason="shares of rack:r01",
        cover_watts=0,
        throttle_watts=0,
        is_short=False,
        is_parked=False,
    )


KNOWN = PowerStatus(
    state="enforcing",
    detail="",
    node="gpu-01",
    rack="r01",
    node_id=A,
    is_gate_open=True,
    floor_watts=1000,
    lowest_watts=950,
    highest_watts=5000,
    settle_seconds=2.0,
    draw_watts=2500.4,
    draw_source="dcmi",
    view=view(),
    devices=(
        DeviceFact(
            range=LimitRange(device="GPU-1", kind="gpu", minimum_watts=200, maximum_watts=700),
            limit_watts=None,
            draw_watts=None,
            set_by="other",
            is_given_up=False,
            refusal="",
        ),
    ),
    domain_configs={RACK: CONFIG},
    rows={
        (RACK, A): RowFact(row=row_of(A), age_seconds=0.2),
        (RACK, B): RowFact(row=row_of(B), age_seconds=0.9),
    },
    peer_reports={A: peer("gpu-01", cap_watts=3995.0), B: peer("gpu-02")},
)


def document(known: PowerStatus = KNOWN) -> Mapping[str, Any]:
    described: Mapping[str, Any] = json.loads(json.dumps(describe_power(known)))
    return described


def domain_id(known: PowerStatus = KNOWN) -> Mapping[str, Any]:
    (described,) = document(known)["currencies"]
    return described  # type: ignore[no-any-return]  # JSON


def with_rows(*rows: AccountReport, age_seconds: float = 0.5) -> PowerStatus:
    facts = {(RACK, row.node_id): RowFact(row=row, age_seconds=age_seconds) for row in rows}
    return replace(KNOWN, rows=facts)
