"""`cluster freeze` fixes a rack's GPU limits, so that its agents can be stopped for maintenance.

Tests the signed commands that start and end a freeze, and that the nodes get equal watts during it.
"""

import random
from contextlib import suppress
from dataclasses import replace

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import ClusterId, OperatorId
from cluster.identity.operator_log import OperatorLog
from cluster.identity.operator_records import (
    OpaqueCommand,
    OperatorRecord,
    SignedRecord,
    encode_record,
)
from cluster.identity.permissions import OperatorRole, Permissions
from cluster.power.equal_shares import equal_shares, static_watts
from cluster.power.freeze import (
    FREEZE_KIND,
    FreezeCommand,
    UnfreezeCommand,
    active_freezes,
    decode_freeze_command,
    encode_freeze_command,
    freeze_of,
)
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.row_wire import decode_row, encode_row
from cluster.power.rebalancing import Rebalancer
from cluster.power.units import SHARES_TOTAL
from tests.support.builders.rack_documents import CONFIG, FOUNDED, SHARED
from tests.support.builders.rack_rows import BUDGET, SHARES_PER_WATT, node, nodes, row


def signed(command, sequence=1):
    record = OperatorRecord(
        cluster_id=ClusterId(bytes(16)),
        sequence=sequence,
        previous=bytes(32),
        statement=command if isinstance(command, OpaqueCommand) else encode_freeze_command(command),
        signed_by=OperatorId(bytes(16)),
        written_unix_seconds=1000,
    )
    return SignedRecord(record=record, payload=encode_record(record), signature=b"")


def freeze(rack=None, sequence=1):
    return signed(FreezeCommand(rack=rack, reason="test"), sequence)


def unfreeze(rack, *lifted):
    return signed(UnfreezeCommand(rack=rack, lifted=tuple(one.hash for one in lifted)), 5)


def frozen(*records):
    freezes = active_freezes(OperatorLog(records=records))
    return [rack for rack in ("r01", "r02") if freeze_of(freezes, rack)]


ALL, ONE = freeze(), freeze("r01")


@pytest.mark.parametrize(
    ("records", "racks"),
    [
        ((ALL,), ["r01", "r02"]),
        ((ONE,), ["r01"]),
        ((ALL, unfreeze("r01", ALL)), ["r02"]),
        ((ALL, ONE, unfreeze(None, ALL, ONE)), []),
        ((ALL, unfreeze("r01", ALL), freeze("r01", 6)), ["r01", "r02"]),
        ((ONE, unfreeze("r02", ONE)), ["r01"]),  # a key of r02 cannot unfreeze r01
        ((ALL, ONE, unfreeze(None, ALL)), ["r01"]),  # signed concurrently
        ((ONE, signed(OpaqueCommand(kind=FREEZE_KIND, body=b"\xc1"))), ["r01"]),
    ],
)
def test_freeze_holds_until_an_unfreeze_names_it_in_any_order(records, racks):
    assert frozen(*records) == frozen(*reversed(records)) == racks


def test_key_of_one_rack_may_freeze_only_that_rack():
    key = Permissions(role=OperatorRole.OPERATOR, racks=("r01",))
    records = (ONE, unfreeze("r01", ALL), freeze("r02"), ALL, unfreeze(None, ALL))

    assert [key.allows(one.record.statement) for one in records] == [True] * 2 + [False] * 3
    assert not Permissions(role=OperatorRole.CURTAIL).allows(ONE.record.statement)


def test_freeze_record_has_a_stable_encoding():
    assert ONE.record.statement.body == b"\x93\xa8rack:r01\xc3\xa4test"


def test_damaged_record_is_malformed_or_has_a_printable_reason():
    rng = random.Random(1)
    for _ in range(500):
        body = bytearray(rng.choice((ONE, ALL, unfreeze("r01", ONE))).record.statement.body)
        body[rng.randrange(len(body))] = rng.randrange(256)
        with suppress(Malformed):
            assert getattr(decode_freeze_command(bytes(body)), "reason", "").isprintable()


def fixed(report):
    return replace(report, demand=replace(report.demand, gain_ratio=0.0))


def settle(reports, count, passive=()):
    """Apply the transfers of watts that each node proposes, until none is left.

    Return each node's watts.
    """
    slots = tuple(Slot(name=f"u{n.hex()}", floor_watts=0, node_id=n) for n in nodes(count))
    config = replace(CONFIG, genesis=replace(FOUNDED, slots=slots), version=BUDGET)
    rows = {one.node_id: one for one in reports}
    for _ in range(10):
        before = dict(rows)
        for own in (one for one in before.values() if one.node_id not in passive):
            rebalancer = Rebalancer()
            for other in before.values():
                rebalancer.record_report(other, 0.0)
            gifts = rebalancer.propose_transfers(
                own, nodes(count), BUDGET.watts, 0.0, last_in={}, config=config
            )
            for gift in gifts:
                for node_id, change in ((own.node_id, -gift.shares), (gift.to, gift.shares)):
                    rows[node_id] = replace(rows[node_id], shares=rows[node_id].shares + change)
        if rows == before:
            return [one.shares / SHARES_PER_WATT for one in rows.values()]
    raise AssertionError("the transfers never end")


def test_frozen_nodes_reach_exactly_equal_shares_whatever_their_demand():
    reports = (row(1, 4990, 4000), row(2, 2510), row(3, 2500), row(4, 0))

    assert settle(map(fixed, reports), 4) == [2500] * 4


def test_frozen_nodes_divide_what_an_absent_node_leaves():
    assert settle(map(fixed, (row(1, 3000, 4000), row(2, 1000))), 3) == [2000, 2000]


def test_frozen_nodes_even_out_beside_an_older_agent_that_gives_nothing():
    reports = (row(1, 6000, 4000), fixed(row(2, 3000)), fixed(row(3, 1000)))

    assert settle(reports, 3, passive=[node(1)]) == [6000, 2000, 2000]


def test_other_nodes_of_a_domain_trade_around_a_frozen_one():
    reports = (fixed(row(1, 500)), fixed(row(2, 4000)), row(3, 1000, 4000), row(4, 4500))

    *frozen_watts, busy_watts, _ = settle(reports, 4)

    assert frozen_watts == [2500, 2500]
    assert busy_watts == pytest.approx(4000, abs=40)


def test_report_carries_the_freeze_in_the_released_format():
    assert decode_row(encode_row(fixed(row(1, 100)))).demand.is_fixed
    assert not decode_row(encode_row(row(1, 100))).demand.is_fixed


def test_static_cap_ignores_the_peak_and_slots_without_a_node():
    assert equal_shares(CONFIG) == SHARES_TOTAL // 2
    assert static_watts(replace(CONFIG, peak_watts=20_000)) == SHARED // 2
