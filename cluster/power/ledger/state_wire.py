"""The on-disk encoding of ledger entries.

A node's *ledger* is the log from which its part of a power budget follows; `state` describes each
entry. An entry is encoded as an array of the format number, the entry's kind, and its fields.

Kinds are only added, never renamed. Unknown entries are errors: skipping one could corrupt a
balance.
"""

from collections.abc import Mapping, Sequence

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import read_domain_id, read_epoch
from cluster.power.ledger.state import (
    BudgetTaken,
    Complied,
    Credited,
    Debited,
    Froze,
    Frozen,
    LedgerEntry,
    LedgerSnapshot,
    LedgerState,
    MemberAdded,
    Opened,
    OutboxTransfer,
    Quarantined,
    Settled,
    Started,
    Switched,
)
from cluster.power.units import BudgetVersion

_FORMAT = 1


def encode_entry(entry: LedgerEntry) -> bytes:
    """Encode a ledger entry canonically."""
    return encode_document((_FORMAT, *_encode(entry)))


def _encode(entry: LedgerEntry) -> Document:
    match entry:
        case Started(incarnation=incarnation):
            return "started", incarnation
        case Opened():
            version = _encode_version(entry.version)
            opened = ("opened", entry.epoch, entry.members, entry.own_shares, version)
            return (*opened, entry.genesis_digest) if entry.genesis_digest else opened
        case Debited(to=to, sequence=sequence, shares=shares):
            return "debited", to, sequence, shares
        case Credited(donor=donor, sequence=sequence, shares=shares):
            return "credited", donor, sequence, shares
        case Settled(to=to, sequence=sequence):
            return "settled", to, sequence
        case BudgetTaken(version=version):
            return "budget", _encode_version(version)
        case Complied(version=version):
            return "complied", _encode_version(version)
        case MemberAdded(node_id=node_id):
            return "member", node_id
        case Froze(frozen=frozen):
            return "froze", frozen.rank, frozen.digest
        case Switched():
            return "switched", entry.epoch, entry.members, entry.own_shares, entry.statement
        case Quarantined(reason=reason):
            return "quarantined", reason
        case LedgerSnapshot(state=state):
            return "summed", _encode_state(state)


def _encode_state(state: LedgerState) -> Document:
    frozen = state.frozen
    optional_fields = (state.genesis_digest,) if state.genesis_digest else ()
    return (
        state.node_id,
        state.domain_id,
        state.incarnation,
        state.epoch,
        state.members,
        state.own_shares,
        _encode_version(state.version),
        _encode_version(state.complied),
        tuple(
            (to, transfer.sequence, transfer.shares)
            for to, transfer in sorted(state.outbox.items())
        ),
        tuple(sorted(state.out_sequences.items())),
        tuple(sorted(state.last_in.items())),
        None if frozen is None else (frozen.rank, frozen.digest),
        state.last_statement,
        state.quarantine,
        *optional_fields,
    )


def decode_entry(data: bytes) -> LedgerEntry:
    """Decode a ledger entry, or raise `Malformed`."""
    document = decode_document(data)
    if document[:1] != (_FORMAT,):
        raise Malformed("ledger entry was written by a later version")
    return _decode(document[1:])


def _decode(document: Document) -> LedgerEntry:
    match document:
        case "started", int() as incarnation:
            return Started(incarnation=incarnation)
        case "opened", epoch, members, int() as shares, version, *optional_fields:
            return Opened(
                epoch=read_epoch(epoch),
                members=_read_members(members),
                own_shares=shares,
                version=read_version(version),
                genesis_digest=_read_genesis_digest(optional_fields),
            )
        case "debited", bytes() as to, int() as sequence, int() as shares:
            return Debited(to=NodeId.from_wire(to), sequence=sequence, shares=shares)
        case "credited", bytes() as donor, int() as sequence, int() as shares:
            return Credited(donor=NodeId.from_wire(donor), sequence=sequence, shares=shares)
        case "settled", bytes() as to, int() as sequence:
            return Settled(to=NodeId.from_wire(to), sequence=sequence)
        case "budget", version:
            return BudgetTaken(version=read_version(version))
        case "complied", version:
            return Complied(version=read_version(version))
        case "member", bytes() as node_id:
            return MemberAdded(node_id=NodeId.from_wire(node_id))
        case "froze", int() as rank, bytes() as digest:
            return Froze(frozen=Frozen(rank=rank, digest=digest))
        case "switched", epoch, members, int() as shares, bytes() as statement:
            return Switched(
                epoch=read_epoch(epoch),
                members=_read_members(members),
                own_shares=shares,
                statement=statement,
            )
        case "quarantined", str() as reason:
            return Quarantined(reason=reason)
        case "summed", tuple() as encoded_state:
            return LedgerSnapshot(state=_decode_state(encoded_state))
        case _:
            raise Malformed("this version cannot read a ledger entry")


def _decode_state(document: Document) -> LedgerState:
    match document:
        case (
            bytes() as node_id,
            str() as domain_id,
            int() as incarnation,
            epoch,
            members,
            int() as own_shares,
            version,
            complied,
            tuple() as outbox,
            tuple() as out_sequences,
            tuple() as last_in,
            frozen,
            bytes() | None as statement,
            str() as quarantine,
            *optional_fields,
        ):
            return LedgerState(
                node_id=NodeId.from_wire(node_id),
                domain_id=read_domain_id(domain_id),
                incarnation=incarnation,
                epoch=None if epoch is None else read_epoch(epoch),
                members=_read_members(members),
                own_shares=own_shares,
                version=read_version(version),
                complied=read_version(complied),
                outbox=dict(_read_outbox_entry(item) for item in outbox),
                out_sequences=_read_counters(out_sequences),
                last_in=_read_counters(last_in),
                frozen=_read_freeze(frozen),
                last_statement=statement,
                quarantine=quarantine,
                genesis_digest=_read_genesis_digest(optional_fields),
            )
        case _:
            raise Malformed("this version cannot read the ledger snapshot")


def _read_genesis_digest(optional_fields: Sequence[Value]) -> bytes:
    """Read the genesis digest, which older entries lack."""
    match optional_fields:
        case []:
            return b""
        case [bytes() as digest]:
            return digest
        case _:
            raise Malformed("ledger entry has unsupported extra fields")


def _read_freeze(value: Value) -> Frozen | None:
    match value:
        case None:
            return None
        case (int() as rank, bytes() as digest):
            return Frozen(rank=rank, digest=digest)
        case _:
            raise Malformed("invalid freeze: expected a rank and a digest")


def _read_outbox_entry(value: Value) -> tuple[NodeId, OutboxTransfer]:
    match value:
        case (bytes() as to, int() as sequence, int() as shares):
            return NodeId.from_wire(to), OutboxTransfer(sequence=sequence, shares=shares)
        case _:
            raise Malformed("invalid pending transfer: expected a node, a sequence and shares")


def _read_counters(values: Document) -> Mapping[NodeId, int]:
    return dict(_read_counter(value) for value in values)


def _read_counter(value: Value) -> tuple[NodeId, int]:
    match value:
        case (bytes() as node_id, int() as sequence):
            return NodeId.from_wire(node_id), sequence
        case _:
            raise Malformed("invalid transfer counter: expected a node and a sequence")


def _read_members(value: Value) -> tuple[NodeId, ...]:
    if not isinstance(value, tuple):
        raise Malformed("members must be a list of nodes")
    return tuple(NodeId.from_wire(item) for item in value)


def _encode_version(version: BudgetVersion) -> Document:
    return version.sequence, version.watts


def read_version(value: Value) -> BudgetVersion:
    """Read a budget version, or raise `Malformed`."""
    match value:
        case (int() as sequence, int() as watts) if sequence >= 0 and watts >= 0:
            return BudgetVersion(sequence=sequence, watts=watts)
        case _:
            raise Malformed("invalid budget: expected a sequence and watts")
