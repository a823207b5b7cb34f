"""Tests power budgets that cover a very large number of nodes.

The command that creates such a budget, and the messages that remove a node from it, must fit their
size limits. A budget with too many nodes is refused.
"""

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import BODY_BYTES_MAX
from cluster.power.fair_share import split
from cluster.power.ledger import transfers
from cluster.power.ledger.commands import (
    GenesisCommand,
    RetireCommand,
    Slot,
    encode_power_command,
    fits_genesis,
    slots_max,
)
from cluster.power.ledger.messages import (
    MESSAGE_BYTES_MAX,
    ClosingMessage,
    ClosingStatement,
    encode_message,
    encode_statement,
    read_statement,
)
from cluster.power.units import SHARES_TOTAL, WATTS_MAX, Epoch

RACK, ROW = "rack:" + "r" * 35, "row:" + "a" * 36
NODES = [NodeId(number.to_bytes(16)) for number in range(300)]


def genesis(domain_id, count, name_characters):
    return GenesisCommand(
        domain_id=domain_id,
        budget_watts=WATTS_MAX,
        margin_ppm=100_000,
        slots=tuple(
            Slot(name=f"{number:0{name_characters}}", floor_watts=70_000, node_id=node_id)
            for number, node_id in enumerate(NODES[:count])
        ),
        shares=tuple(zip(NODES, split(SHARES_TOTAL, [1] * count), strict=False)),
    )


@pytest.mark.parametrize(
    ("domain_id", "count", "name_characters", "fits"),
    [(ROW, 256, 11, True), (ROW, 176, 40, True), (RACK, 200, 29, True), (ROW, 256, 16, False)],
)
def test_genesis_is_said_to_fit_only_if_its_record_does(domain_id, count, name_characters, fits):
    command = genesis(domain_id, count, name_characters)

    assert fits_genesis(domain_id, [slot.name for slot in command.slots]) == fits
    assert (len(encode_power_command(command)[1]) <= BODY_BYTES_MAX) == fits


@pytest.mark.parametrize(("domain_id", "count"), [(RACK, 201), (ROW, 257)])
def test_genesis_with_too_many_slots_is_refused(domain_id, count):
    with pytest.raises(Malformed, match=f"1 to {count - 1} slots"):
        encode_power_command(genesis(domain_id, count, 3))


@pytest.mark.parametrize(
    ("domain_id", "outbox"), [(RACK, transfers.OUTBOX_MAX), (ROW, transfers.LARGE_OUTBOX_MAX)]
)
def test_largest_ledger_can_retire_a_node(domain_id, outbox):
    members, epoch = tuple(NODES[: slots_max(domain_id)]), Epoch(1000, 1000)
    record = RetireCommand(
        domain_id=domain_id, epoch=epoch, rank=1000, members=members, retired=members[:100]
    )
    statement = ClosingStatement(
        node_id=members[-1],
        epoch=epoch,
        rank=1000,
        digest=record.digest,
        own_shares=SHARES_TOTAL,
        outbox=((len(members) - 2, 65_535, SHARES_TOTAL),) * outbox,
        last_in=(65_535,) * len(members),
    )
    signed = read_statement(encode_statement(domain_id, statement), bytes(64))

    assert len(encode_power_command(record)[1]) <= BODY_BYTES_MAX
    assert len(encode_message(domain_id, ClosingMessage(signed=signed))) <= MESSAGE_BYTES_MAX


def test_each_operator_log_is_read_once():
    read = []
    count = cached_per_log(lambda log: read.append(log) or len(read))
    first, second = OperatorLog(), OperatorLog()

    assert [count(log) for log in (first, first, second, second)] == [1, 1, 2, 2]
