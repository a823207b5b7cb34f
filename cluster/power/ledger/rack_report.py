"""The message in which a node reports its whole rack to another rack, and its encoding.

Nodes gossip their state only within their rack, but a power budget (a *domain*) such as a row spans
several racks. A rack's nodes therefore relay to the members in other racks each node's draw and
cap, and its `row`: its report of its account in that budget.
"""

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.ledger.commands import CHANGE_ID_CHARACTERS
from cluster.power.ledger.row_wire import decode_row, encode_row
from cluster.power.regulator import BudgetControl
from cluster.power.rows import AccountReport
from cluster.power.units import WATTS_MAX

_TENTHS = 10
"""Ages are sent in tenths of a second."""
_AGE_TENTHS_MAX = 2**32
_CHANGES_MAX = 8
_CONTROLS = (None, BudgetControl.CAP, BudgetControl.METER, BudgetControl.EXCEEDED)
"""Sent as an index into this tuple."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeLoad:
    """The part of a node's gossiped state that the other racks of a domain need."""

    age_seconds: float = 0.0
    draw_watts: float | None = None
    reading_age_seconds: float = 0.0
    """How old the draw was when the node reported it."""
    cap_watts: float | None = None
    is_draw_estimated: bool = False
    is_unset: bool = False
    """The node reports that its draw is not capped."""
    is_observing: bool = False
    """The node is in shadow mode, and writes no limits."""
    supports_layout_changes: bool = True
    supports_nested_domains: bool = True
    budget_control: BudgetControl | None = BudgetControl.CAP
    acknowledged_changes: tuple[str, ...] = ()
    """The IDs of the pending slot and margin changes for which the node has made room."""
    domain_meters: bytes = b""
    """As `cluster.status.wire.encode_meters` gives them."""
    pooled_draw_watts: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportedNode:
    """One node of a `RackReport`."""

    node_id: NodeId
    load: NodeLoad
    revision: int | None = None
    """A checksum of the node's account report; None if it has none."""
    row_age_seconds: float = 0.0
    row: AccountReport | None = None
    """Usually omitted while the revision stays the same."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackReport:
    """The sender's rack, or as many of its nodes as fit into a datagram."""

    nodes: tuple[ReportedNode, ...]
    metered_watts: float | None = None
    """The total of the rack's own meters; None without a valid one."""
    metered_age_seconds: float = 0.0


def encode_rack_report(report: RackReport) -> Document:
    """Convert a report to a document."""
    nodes = tuple(map(encode_reported_node, report.nodes))
    return nodes, _watts(report.metered_watts), _tenths(report.metered_age_seconds)


def encode_reported_node(node: ReportedNode) -> Document:
    """Convert one node of a report to a document."""
    load = node.load
    # The lowest bit comes first. `_read_node` has the same order.
    flags = (
        load.is_draw_estimated,
        load.is_unset,
        load.supports_layout_changes,
        load.supports_nested_domains,
        load.is_observing,
    )
    return (
        node.node_id,
        _tenths(load.age_seconds),
        _watts(load.draw_watts),
        _tenths(load.reading_age_seconds),
        _watts(load.cap_watts),
        sum(flag << bit for bit, flag in enumerate(flags)),
        _CONTROLS.index(load.budget_control),
        load.acknowledged_changes[:_CHANGES_MAX],
        node.revision,
        _tenths(node.row_age_seconds),
        None if node.row is None else encode_document(encode_row(node.row)),
        *_optional_fields(load),
    )


def _optional_fields(load: NodeLoad) -> Document:
    if load.pooled_draw_watts is not None:
        return load.domain_meters, _watts(load.pooled_draw_watts)
    return (load.domain_meters,) if load.domain_meters else ()


def decode_rack_report(document: Document) -> RackReport:
    """Decode a report, or raise `Malformed`. Fields of later versions are skipped."""
    match document:
        case (tuple() as nodes, watts, age, *_):
            return RackReport(
                nodes=tuple(map(_read_node, nodes)),
                metered_watts=_read_watts(watts),
                metered_age_seconds=_read_seconds(age),
            )
        case _:
            raise Malformed("invalid rack report")


def _read_node(value: Value) -> ReportedNode:
    match value:
        case (
            bytes() as node_id,
            age,
            draw,
            reading_age,
            cap,
            int() as flags,
            control,
            changes,
            int() | None as revision,
            row_age,
            bytes() | None as row,
            *optional_fields,
        ):
            meters, pooled_draw = [*optional_fields, None, None][:2]
            load = NodeLoad(
                age_seconds=_read_seconds(age),
                draw_watts=_read_watts(draw),
                reading_age_seconds=_read_seconds(reading_age),
                cap_watts=_read_watts(cap),
                is_draw_estimated=bool(flags & 1),
                is_unset=bool(flags & 2),
                supports_layout_changes=bool(flags & 4),
                supports_nested_domains=bool(flags & 8),
                is_observing=bool(flags & 16),
                budget_control=_CONTROLS[read_number(control, len(_CONTROLS) - 1)],
                acknowledged_changes=tuple(
                    read_printable(change, CHANGE_ID_CHARACTERS)
                    for change in read_array(changes, _CHANGES_MAX)
                ),
                domain_meters=meters if isinstance(meters, bytes) else b"",
                pooled_draw_watts=_read_watts(pooled_draw)
                if isinstance(pooled_draw, int)
                else None,
            )
            node = ReportedNode(
                node_id=NodeId.from_wire(node_id),
                load=load,
                revision=revision,
                row_age_seconds=_read_seconds(row_age),
                row=None if row is None else decode_row(decode_document(row)),
            )
            if node.row is None or node.row.node_id == node.node_id:
                return node
        case _:
            pass
    raise Malformed("invalid node in rack report")


def _tenths(seconds: float) -> int:
    return min(_AGE_TENTHS_MAX, max(0, round(seconds * _TENTHS)))


def _read_seconds(value: Value) -> float:
    return read_number(value, _AGE_TENTHS_MAX) / _TENTHS


def _watts(watts: float | None) -> int | None:
    return None if watts is None else min(WATTS_MAX, max(0, round(watts)))


def _read_watts(value: Value) -> int | None:
    return None if value is None else read_number(value, WATTS_MAX)
