"""Ledger protocol messages and their encoding; see `docs/internals/protocol.md`.

The members of a power budget (a *domain*) trade *shares* of it, and each records its balance in a
*ledger*. Several messages carry a `row`: the sender's report of its account. An *epoch* is a period
in which the domain loses no member. An operator's *retirement* record ends it, and a record of a
higher *rank* supersedes an unfinished one. An *incarnation* is one run of an agent.

The envelope authenticates direct messages. Closing statements and switch notices are relayed, so
they carry their own signatures.
"""

from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.signatures import SIGNATURE_BYTES
from cluster.base.structs import base_dataclass, dataclass
from cluster.power.ledger.commands import read_domain_id, read_epoch
from cluster.power.ledger.rack_report import RackReport, decode_rack_report, encode_rack_report
from cluster.power.ledger.row_wire import decode_row, encode_row, read_number, read_shares
from cluster.power.rows import AccountReport
from cluster.power.units import Epoch, PowerDomainId

MESSAGE_BYTES_MAX = 1200
_FORMAT = 1


@base_dataclass(frozen=True, slots=True, kw_only=True)
class AccountUpdate:
    """Announces the sender's account report."""

    row: AccountReport
    is_urgent: bool = False
    """Set after a demand change, to trigger immediate rebalancing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """Transfers shares to the receiver; resent until acknowledged."""

    epoch: Epoch
    sequence: int
    shares: int
    row: AccountReport


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """Acknowledges that a transfer has been durably credited."""

    epoch: Epoch
    sequence: int
    row: AccountReport


@dataclass(frozen=True, slots=True, kw_only=True)
class ClosingStatement:
    """A node's final account state in an epoch, for one retirement record."""

    node_id: NodeId
    epoch: Epoch
    rank: int
    digest: bytes = field(repr=False)
    """The record's digest, which separates records of equal rank."""
    own_shares: int
    outbox: tuple[tuple[int, int, int], ...]
    """(recipient's index in the record's members, sequence, shares) of each open transfer."""
    last_in: tuple[int, ...]
    """The last sequence credited from each of the record's members; 0 for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedClosingStatement:
    """A closing statement with its signed bytes and signature."""

    domain_id: PowerDomainId
    statement: ClosingStatement
    payload: bytes = field(repr=False)
    signature: bytes = field(repr=False)

    @property
    def encoded(self) -> bytes:
        """The encoding for storage."""
        return encode_document((self.payload, self.signature))


@dataclass(frozen=True, slots=True, kw_only=True)
class ClosingMessage:
    """Carries a closing statement; any node may relay it."""

    signed: SignedClosingStatement


@dataclass(frozen=True, slots=True, kw_only=True)
class Switch:
    """A notice that a node completed one retirement record and will sign no other."""

    node_id: NodeId
    epoch: Epoch
    """The closed epoch."""
    rank: int
    digest: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedSwitch:
    """A switch notice with its signed bytes and signature."""

    domain_id: PowerDomainId
    switch: Switch
    payload: bytes = field(repr=False)
    signature: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class SwitchMessage:
    """Carries a switch notice; any node may relay it."""

    signed: SignedSwitch


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackQuery:
    """A restarted node's request for a peer's record of its transfers."""

    incarnation: int
    row: AccountReport


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackResponse:
    """The response to a rollback check."""

    epoch: Epoch
    """The responder's epoch."""
    incarnation: int
    """The incarnation in the request."""
    known_incarnation: int
    """The requester's highest incarnation known to the responder."""
    sequence: int
    """The last sequence credited from the requester; 0 for none."""
    row: AccountReport


@dataclass(frozen=True, slots=True, kw_only=True)
class OverloadReport:
    """Requests emergency throttling because the rack is over budget."""

    stamp: int
    """Increases with each report from a witness."""
    cut_ppm: int
    """The cut, relative to the watts above the floors."""


Message: TypeAlias = (
    AccountUpdate
    | Grant
    | Receipt
    | ClosingMessage
    | SwitchMessage
    | RollbackQuery
    | RollbackResponse
    | OverloadReport
    | RackReport
)


def encode_message(domain_id: PowerDomainId, message: Message) -> bytes:
    """Encode a ledger message canonically."""
    return encode_document((_FORMAT, domain_id, *_encode(message)))


def _encode(message: Message) -> Document:
    match message:
        case AccountUpdate(row=row, is_urgent=is_urgent):
            return "row", encode_row(row), is_urgent
        case Grant():
            transfer = (message.epoch, message.sequence, message.shares)
            return "grant", *transfer, encode_row(message.row)
        case Receipt():
            return "receipt", message.epoch, message.sequence, encode_row(message.row)
        case ClosingMessage(signed=signed):
            return "stated", signed.payload, signed.signature
        case SwitchMessage(signed=switch):
            return "switched", switch.payload, switch.signature
        case RollbackQuery(incarnation=incarnation, row=row):
            return "ask", incarnation, encode_row(row)
        case RollbackResponse():
            fields = (
                message.epoch,
                message.incarnation,
                message.known_incarnation,
                message.sequence,
            )
            return "recall", *fields, encode_row(message.row)
        case OverloadReport(stamp=stamp, cut_ppm=cut_ppm):
            return "excess", stamp, cut_ppm
        case RackReport():
            return "rack", *encode_rack_report(message)


def decode_message(data: bytes) -> tuple[PowerDomainId, Message]:
    """Decode a ledger message and its power domain, or raise `Malformed`."""
    document = decode_document(data)
    match document:
        case (1, str() as domain_id, *rest):
            return read_domain_id(domain_id), _decode(tuple(rest))
        case _:
            raise Malformed("invalid power ledger message")


def _decode(document: Document) -> Message:
    match document:
        case "row", tuple() as row, bool() as is_urgent:
            return AccountUpdate(row=decode_row(row), is_urgent=is_urgent)
        case "grant", epoch, sequence, shares, tuple() as row:
            return Grant(
                epoch=read_epoch(epoch),
                sequence=read_number(sequence),
                shares=read_shares(shares),
                row=decode_row(row),
            )
        case "receipt", epoch, sequence, tuple() as row:
            return Receipt(
                epoch=read_epoch(epoch), sequence=read_number(sequence), row=decode_row(row)
            )
        case "stated", bytes() as payload, bytes() as signature:
            return ClosingMessage(signed=read_statement(payload, signature))
        case "switched", bytes() as payload, bytes() as signature:
            return SwitchMessage(signed=read_switch(payload, signature))
        case "ask", incarnation, tuple() as row:
            return RollbackQuery(incarnation=read_number(incarnation), row=decode_row(row))
        case "recall", epoch, incarnation, known_incarnation, sequence, tuple() as row:
            return RollbackResponse(
                epoch=read_epoch(epoch),
                incarnation=read_number(incarnation),
                known_incarnation=read_number(known_incarnation),
                sequence=read_number(sequence),
                row=decode_row(row),
            )
        case "excess", stamp, cut_ppm:
            return OverloadReport(stamp=read_number(stamp), cut_ppm=read_number(cut_ppm))
        case "rack", *report:
            return decode_rack_report(tuple(report))
        case _:
            raise Malformed("unsupported power ledger message")


def encode_statement(domain_id: PowerDomainId, statement: ClosingStatement) -> bytes:
    """Return a closing statement's signed payload, bound to its power domain."""
    return encode_document(
        (
            _FORMAT,
            "closing-statement",
            domain_id,
            statement.node_id,
            statement.epoch,
            statement.rank,
            statement.digest,
            statement.own_shares,
            statement.outbox,
            statement.last_in,
        )
    )


def read_statement(payload: bytes, signature: bytes) -> SignedClosingStatement:
    """Parse a closing statement without verifying its signature, or raise `Malformed`."""
    if len(signature) != SIGNATURE_BYTES:
        raise Malformed("closing statement has an invalid signature length")
    match decode_document(payload):
        case (
            1,
            "closing-statement",
            str() as name,
            bytes() as node_id,
            epoch,
            rank,
            bytes() as digest,
            own,
            tuple() as outbox,
            tuple() as last_in,
        ):
            statement = ClosingStatement(
                node_id=NodeId.from_wire(node_id),
                epoch=read_epoch(epoch),
                rank=read_number(rank),
                digest=digest,
                own_shares=read_shares(own),
                outbox=tuple(_read_open_transfer(item) for item in outbox),
                last_in=tuple(read_number(item) for item in last_in),
            )
            return SignedClosingStatement(
                domain_id=read_domain_id(name),
                statement=statement,
                payload=payload,
                signature=signature,
            )
        case _:
            raise Malformed("invalid closing statement")


def encode_switch(domain_id: PowerDomainId, switch: Switch) -> bytes:
    """Return a switch notice's signed payload, bound to its power domain."""
    fields = (switch.node_id, switch.epoch, switch.rank, switch.digest)
    return encode_document((_FORMAT, "closing-switch", domain_id, *fields))


def read_switch(payload: bytes, signature: bytes) -> SignedSwitch:
    """Parse a switch notice without verifying its signature, or raise `Malformed`."""
    if len(signature) != SIGNATURE_BYTES:
        raise Malformed("epoch switch notice has an invalid signature length")
    match decode_document(payload):
        case (
            1,
            "closing-switch",
            str() as name,
            bytes() as node_id,
            epoch,
            rank,
            bytes() as digest,
        ):
            switch = Switch(
                node_id=NodeId.from_wire(node_id),
                epoch=read_epoch(epoch),
                rank=read_number(rank),
                digest=digest,
            )
            return SignedSwitch(
                domain_id=read_domain_id(name), switch=switch, payload=payload, signature=signature
            )
        case _:
            raise Malformed("invalid epoch switch notice")


def decode_signed_statement(encoded: bytes) -> SignedClosingStatement:
    """Decode a stored closing statement, or raise `Malformed`."""
    match decode_document(encoded):
        case (bytes() as payload, bytes() as signature):
            return read_statement(payload, signature)
        case _:
            raise Malformed("invalid closing statement")


def _read_open_transfer(value: Value) -> tuple[int, int, int]:
    match value:
        case (index, sequence, shares):
            return read_number(index), read_number(sequence), read_shares(shares)
        case _:
            raise Malformed("invalid pending transfer in closing statement")
