"""Encoding of account reports, shared by ledger messages and gossiped node state.

An *account report*, or `row`, tells a node's peers how many *shares* of a power budget it holds and
how much power it wants. Its `promises` are the transfers that it has begun and that are not
acknowledged yet, and its `credits` those that it has recently received. The `stamp` orders a node's
reports.
"""

from cluster.base import fields
from cluster.base.codec import Document, Value
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import read_epoch
from cluster.power.ledger.state_wire import read_version
from cluster.power.rows import AccountReport, Credit, PendingTransfer, PowerDemand
from cluster.power.units import SHARES_TOTAL

PROMISES_MAX = 24
"""Pending transfers per report. Any others count for no node until they are reported."""
CREDITS_MAX = 24
_THOUSANDTHS = 1000
_NUMBER_MAX = 2**63
_TEXT_MAX = 40


def encode_row(row: AccountReport) -> Document:
    """Convert an account report to a document."""
    demand = row.demand
    return (
        row.node_id,
        row.stamp,
        row.epoch,
        row.shares,
        (row.version.sequence, row.version.watts),
        (
            demand.demand_watts,
            demand.minimum_watts,
            demand.maximum_watts,
            demand.priority,
            round(demand.gain_ratio * _THOUSANDTHS),
            demand.gang[:_TEXT_MAX],
        ),
        row.is_refusing,
        row.is_frozen,
        tuple(
            (transfer.to, transfer.sequence, transfer.shares)
            for transfer in row.promises[:PROMISES_MAX]
        ),
        tuple((credit.donor, credit.sequence) for credit in row.credits[:CREDITS_MAX]),
    )


def decode_row(document: Document) -> AccountReport:
    """Decode an account report, or raise `Malformed`."""
    match document:
        case (
            bytes() as node_id,
            stamp,
            epoch,
            shares,
            version,
            tuple() as demand,
            bool() as is_refusing,
            bool() as is_frozen,
            tuple() as promises,
            tuple() as credits,
        ):
            return AccountReport(
                node_id=NodeId.from_wire(node_id),
                stamp=read_number(stamp),
                epoch=read_epoch(epoch),
                shares=read_shares(shares),
                version=read_version(version),
                demand=_read_demand(demand),
                is_refusing=is_refusing,
                is_frozen=is_frozen,
                promises=tuple(_read_pending_transfer(item) for item in promises[:PROMISES_MAX]),
                credits=tuple(_read_credit(item) for item in credits[:CREDITS_MAX]),
            )
        case _:
            raise Malformed("invalid power account report")


def _read_demand(document: Document) -> PowerDemand:
    match document:
        case (demand, minimum, maximum, priority, gain, str() as gang) if len(gang) <= _TEXT_MAX:
            return PowerDemand(
                demand_watts=read_number(demand),
                minimum_watts=read_number(minimum),
                maximum_watts=read_number(maximum),
                priority=read_number(priority),
                gain_ratio=read_number(gain) / _THOUSANDTHS,
                gang=gang,
            )
        case _:
            raise Malformed("invalid demand in power account report")


def _read_pending_transfer(value: Value) -> PendingTransfer:
    match value:
        case (bytes() as to, sequence, shares):
            return PendingTransfer(
                to=NodeId.from_wire(to), sequence=read_number(sequence), shares=read_shares(shares)
            )
        case _:
            raise Malformed("invalid pending transfer in power account report")


def _read_credit(value: Value) -> Credit:
    match value:
        case (bytes() as donor, sequence):
            return Credit(donor=NodeId.from_wire(donor), sequence=read_number(sequence))
        case _:
            raise Malformed("invalid credit in power account report")


def read_number(value: Value) -> int:
    """Read a non-negative 63-bit integer, or raise `Malformed`."""
    return fields.read_number(value, _NUMBER_MAX - 1)


def read_shares(value: Value) -> int:
    """Read a share count of at most `SHARES_TOTAL`, or raise `Malformed`."""
    shares = read_number(value)
    if shares > SHARES_TOTAL:
        raise Malformed("share count exceeds the total")
    return shares
