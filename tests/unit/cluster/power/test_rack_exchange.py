"""Racks that share a budget, such as their row's, send each other their nodes' power reports.

Tests these messages, and the operator commands that set up such a budget.
"""

import random
from contextlib import suppress

from cluster.base.codec import decode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId, parse_rack
from cluster.base.structs import replace
from cluster.identity.limit_records import (
    LimitAdded,
    Period,
    decode_limit_command,
    encode_limit_command,
)
from cluster.power.ledger.messages import MESSAGE_BYTES_MAX, decode_message, encode_message
from cluster.power.ledger.rack_report import NodeLoad, RackReport, ReportedNode
from cluster.power.rack_exchange import RackExchange
from cluster.power.rebalancing import Rebalancer
from cluster.power.rows import AccountReport, Credit, PendingTransfer
from cluster.power.units import FIRST_EPOCH, BudgetVersion, PowerDomainId
from cluster.status.model import NodeState
from cluster.status.wire import decode_node_state, encode_node_state

ROW = PowerDomainId("row:" + "a" * 36)
NODES = [NodeId(bytes([number]) * 16) for number in range(1, 41)]
HERE, THERE, ELSEWHERE = NODES[:18], NODES[18:36], NODES[36:]
RACKS = dict.fromkeys(HERE, "r1") | dict.fromkeys(THERE, "r2") | dict.fromkeys(ELSEWHERE, "r3")
LOAD = NodeLoad(draw_watts=9000, cap_watts=9100, acknowledged_changes=("f" * 16,))


def row_of(node_id: NodeId, stamp: int = 1, transfers: int = 0) -> AccountReport:
    return AccountReport(
        node_id=node_id,
        stamp=stamp,
        epoch=FIRST_EPOCH,
        shares=10**7,
        version=BudgetVersion(sequence=1, watts=10**6),
        promises=tuple(
            PendingTransfer(to=to, sequence=2**20, shares=10**6) for to in NODES[:transfers]
        ),
        credits=tuple(Credit(donor=donor, sequence=2**20) for donor in NODES[:transfers]),
    )


def exchange_of(own: NodeId) -> tuple[RackExchange, Rebalancer]:
    rebalancer = Rebalancer()
    exchange = RackExchange(own, rebalancer)
    exchange.racks = RACKS
    return exchange, rebalancer


def reports_of(
    own: NodeId, received: list[NodeId], transfers: int = 0
) -> list[tuple[tuple[NodeId, ...], RackReport]]:
    exchange, rebalancer = exchange_of(own)
    for node_id in received:
        rebalancer.record_report(row_of(node_id, transfers=transfers), 0.0)
    return list(exchange.reports(row_of(own), NODES, dict.fromkeys(HERE, LOAD), None, 0.0))


def test_each_remote_member_is_served_once_whichever_peers_are_down() -> None:
    rng = random.Random(1)
    for count in (1, 2, 9, 18):
        up = rng.sample(HERE, count)

        served = [
            to for own in up for recipients, _ in reports_of(own, up)[:1] for to in recipients
        ]

        assert sorted(served) == THERE + ELSEWHERE


def test_large_rack_is_split_into_datagrams_that_decode() -> None:
    reports = [report for _, report in reports_of(HERE[0], HERE, transfers=24)]

    assert [node.node_id for report in reports for node in report.nodes] == HERE
    for report in reports:
        data = encode_message(ROW, report)
        assert len(data) <= MESSAGE_BYTES_MAX
        assert decode_message(data) == (ROW, report)


def test_damaged_report_is_malformed_or_decodes() -> None:
    rng, data = random.Random(1), encode_message(ROW, reports_of(HERE[0], HERE)[0][1])
    decoded = 0
    for _ in range(300):
        damaged = bytearray(data)
        damaged[rng.randrange(len(data))] = rng.randrange(256)
        with suppress(Malformed):
            decoded += bool(decode_message(bytes(damaged)))

    assert 0 < decoded < 300


def test_node_may_report_only_its_own_rack() -> None:
    nodes = tuple(ReportedNode(node_id=one[1], load=LOAD) for one in (HERE, THERE, ELSEWHERE))
    exchange, _ = exchange_of(HERE[0])

    assert exchange.nodes_of(THERE[0], RackReport(nodes=nodes)) == [nodes[1]]
    assert exchange.nodes_of(HERE[2], RackReport(nodes=nodes)) == []


def test_stored_row_stays_fresh_only_while_its_revision_is_current() -> None:
    node = reports_of(HERE[0], HERE)[0][1].nodes[0]
    exchange, rebalancer = exchange_of(THERE[0])
    exchange.record(node, 0.0)

    exchange.record(replace(node, row=None), 5.0)
    exchange.record(replace(node, row=None, revision=7), 9.0)

    assert rebalancer.age_seconds(node.node_id, 10.0) == 5.0


def test_false_stamp_does_not_block_later_reports() -> None:
    exchange, rebalancer = exchange_of(HERE[0])
    for now, stamp in ((0.0, 2**60), (9.0, 5)):
        row = row_of(THERE[0], stamp)
        exchange.record(ReportedNode(node_id=THERE[0], load=LOAD, revision=stamp, row=row), now)

    assert rebalancer.row(THERE[0]) == row_of(THERE[0], 5)


def test_older_agent_still_gets_announcements() -> None:
    exchange, _ = exchange_of(HERE[0])
    for node_id, is_new in ((THERE[0], True), (THERE[1], False)):
        exchange.record(
            ReportedNode(node_id=node_id, load=NodeLoad(supports_nested_domains=is_new)), 0
        )

    assert [exchange.is_reached(one) for one in THERE[:3]] == [True, False, False]
    assert [exchange.is_older(one) for one in THERE[:3]] == [False, True, True]


def test_node_state_carries_support_for_nested_domains() -> None:
    for is_supported in (True, False):
        state = NodeState(agent_version="1", supports_nested_domains=is_supported)

        assert decode_node_state(encode_node_state(state)) == state


def test_limit_on_a_row_names_a_valid_rack_for_older_agents() -> None:
    limit = LimitAdded(rack_watts=((RackId("row:a"), 9000),), periods=(Period(1, 60),))

    statement = encode_limit_command(limit)

    assert decode_limit_command(statement) == limit
    match decode_document(statement.body):
        case (((str() as name, 9000),), _, _, _, False, _):
            assert parse_rack(name)
        case other:
            raise AssertionError(other)
