"""The part of each node's draw that a circuit carries, and the operator record that states it.

A server with six cords puts only a *portion* of its draw on each PDU bank. The ledger of such a
circuit counts the circuit's own watts: its floors and shares are portions of the nodes' watts, and
each node converts between the two. A domain without this record carries the whole of every node.

A change of one node's portion changes only that node's cap, so it needs no acknowledgement. Agents
before 0.8.0 store and relay the record unread, and count themselves in full.

The record's body is this array: domain ID, format, pairs of node ID and portion, covered circuits.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import field
from functools import cache
from typing import NamedTuple

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.identity.log_history import History
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.power.ledger.commands import NAME_CHARACTERS_MAX, read_domain_id
from cluster.power.units import PowerDomainId

PORTIONS_KIND = "power-portions"
_FORMAT = 1
_PARTS = 720_720
"""Divisible by every number up to 16, so the portion of any number of cords is exact."""


class Portion(NamedTuple):
    """A fraction of a load's draw. Both conversions round to the safe side."""

    parts: int

    @staticmethod
    def of(count: int, total: int) -> Portion:
        """Return `count / total`, rounded up, and at most the whole."""
        return Portion(min(_PARTS, -(-_PARTS * count // total)))

    @property
    def ratio(self) -> float:
        """The fraction, from 0 to 1."""
        return self.parts / _PARTS

    def on_circuit(self, node_watts: int) -> int:
        """Return what the circuit carries of a node's watts, rounded up."""
        return -(-node_watts * self.parts // _PARTS)

    def at_node(self, circuit_watts: int) -> int:
        """Return what a node may draw for these watts of the circuit, rounded down."""
        return circuit_watts * _PARTS // self.parts


WHOLE = Portion(_PARTS)
NO_PORTION = Portion(0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Portions:
    """How a circuit's domain counts its nodes. The default counts each in full."""

    by_node: Mapping[NodeId, Portion] = field(default_factory=dict)
    """A node that is listed here is parked until it is a member."""
    covers: tuple[str, ...] = ()
    """The keys of all circuits that this one budget keeps within their ratings."""

    def of(self, node_id: NodeId | None) -> Portion:
        """Return a node's portion."""
        return WHOLE if node_id is None else self.by_node.get(node_id, WHOLE)

    @property
    def is_partial(self) -> bool:
        """Whether any node counts with less than its whole draw."""
        return any(portion != WHOLE for portion in self.by_node.values())


NO_PORTIONS = Portions()


def encode_portions(domain_id: PowerDomainId, portions: Portions) -> OpaqueCommand:
    """Return the statement that replaces a domain's portions."""
    pairs = tuple((node_id, portion.parts) for node_id, portion in sorted(portions.by_node.items()))
    body = encode_document((domain_id, _FORMAT, pairs, portions.covers))
    return OpaqueCommand(kind=PORTIONS_KIND, body=body)


@cache  # the log keeps every record, and each change reads all of them
def decode_portions(body: bytes) -> tuple[PowerDomainId, Portions]:
    """Decode the body of a record, or raise `Malformed`. Extra fields are ignored."""
    match decode_document(body):
        case (name, int() as version, pairs, covers, *_) if version == _FORMAT:
            return read_domain_id(name), Portions(
                by_node=dict(map(_decode_pair, read_array(pairs))),
                covers=tuple(
                    read_printable(key, NAME_CHARACTERS_MAX) for key in read_array(covers)
                ),
            )
        case _:
            raise Malformed("invalid record of portions")


def _decode_pair(value: Value) -> tuple[NodeId, Portion]:
    match value:
        case (bytes() as node_id, parts, *_):
            return NodeId.from_wire(node_id), Portion(read_number(parts, _PARTS, at_least=1))
        case _:
            raise Malformed("invalid portion: expected a node and a number")


def read_portions(
    records: Iterable[SignedRecord], history: History
) -> dict[PowerDomainId, Portions]:
    """Return each domain's portions.

    Of concurrent records, each node's largest portion applies, and the domain covers only the
    circuits that all of them name.
    """
    by_domain: dict[PowerDomainId, list[SignedRecord]] = defaultdict(list)
    by_hash: dict[bytes, Portions] = {}
    for signed in records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == PORTIONS_KIND:
            with suppress(Malformed):
                domain_id, by_hash[signed.hash] = decode_portions(statement.body)
                by_domain[domain_id].append(signed)
    return {
        domain_id: _strictest([by_hash[signed.hash] for signed in history.latest(domain_records)])
        for domain_id, domain_records in by_domain.items()
    }


def _strictest(concurrent: list[Portions]) -> Portions:
    by_node: dict[NodeId, Portion] = {}
    for portions in concurrent:
        for node_id, portion in portions.by_node.items():
            by_node[node_id] = max(portion, by_node.get(node_id, NO_PORTION))
    first, *others = concurrent
    covers = (key for key in first.covers if all(key in other.covers for other in others))
    return Portions(by_node=by_node, covers=tuple(covers))
