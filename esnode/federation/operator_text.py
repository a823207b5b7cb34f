"""One-line descriptions of operator records for events, logs and the CLI."""

from collections.abc import Callable

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, parse_node_name
from cluster.identity.keyring import read_certificate
from cluster.identity.operator_records import (
    CertificateRevoked,
    NameForgotten,
    NodeApproved,
    NodeRemoved,
    NodeRevoked,
    OperatorAdded,
    Other,
    SignedRecord,
)
from cluster.rack.ledger.commands import (
    KINDS,
    BudgetSet,
    ChangeFinished,
    ChangePrepared,
    Founded,
    Joined,
    Retired,
    decode_decree,
)
from cluster.rack.ledger.layout import change_text
from cluster.rack.migration.commands import KINDS as WORK_KINDS
from cluster.rack.migration.commands import Drain, Reclaim
from cluster.rack.migration.commands import decode_decree as decode_work_decree

Naming = Callable[[NodeId], str]
"""Maps a node ID to its name, or to the short ID if the name is unknown."""


def record_line(signed: SignedRecord, name_of: Naming | None = None) -> str:
    """Describe an operator record with its sequence number and signer."""

    def call(node_id: NodeId) -> str:
        name = node_id.short if name_of is None else name_of(node_id)
        return name if name == node_id.short else f"{name} ({node_id.short})"

    record = signed.record
    return f"record {record.sequence} by {record.signed_by.short}: {_said(signed, call)}"


def _said(signed: SignedRecord, call: Naming) -> str:
    match signed.record.statement:
        case OperatorAdded(certificate_der=der):
            return f"operator {_operator_name(der)} was added"
        case NodeApproved(node_id=node_id):
            return f"node {call(node_id)} was approved"
        case NodeRemoved(node_id=node_id):
            return f"node {call(node_id)} was removed"
        case NodeRevoked(node_id=node_id, note=note):
            return f"the key of node {call(node_id)} was revoked{_noted(note)}"
        case CertificateRevoked(serial=serial, note=note):
            return f"certificate {serial:x} was revoked{_noted(note)}"
        case NameForgotten(name=name, node_id=node_id):
            return f"the name {name} was released from node {node_id.short}"
        case Other(kind=kind, body=body) if kind in KINDS:
            return _decreed(kind, body, call)
        case Other(kind=kind, body=body) if kind in WORK_KINDS:
            return _said_of_work(kind, body, call)
        case Other(kind=kind):
            return f"{kind} (not supported by this version)"


def _decreed(kind: str, body: bytes, call: Naming) -> str:
    """Describe a rack power command."""
    try:
        decree = decode_decree(kind, body)
    except Malformed as error:
        return f"malformed {kind}, ignored ({error})"
    match decree:
        case Founded(currency=currency, budget_watts=watts, slots=slots):
            return f"power budget of {currency} was created with {watts:,} W and {len(slots)} slots"
        case BudgetSet(currency=currency, budget_watts=watts, settles=settles):
            settled = ", which resolves a fork of the operator log" if settles else ""
            return f"the budget of {currency} is {watts:,} W{settled}"
        case Joined(currency=currency, node_id=node_id, slot=slot):
            return f"node {call(node_id)} was assigned to slot {slot} of {currency}"
        case Retired(currency=currency, out=out, rank=rank, evidence=evidence):
            gone = ", ".join(call(node_id) for node_id in out)
            return (
                f"{gone} decommissioned from {currency} as powered off, rank "
                f"{rank}{_noted(evidence)}"
            )
        case ChangePrepared(currency=currency):
            return f"change to {currency} prepared: {change_text(decree)}"
        case ChangeFinished(currency=currency, is_committed=is_committed):
            return f"change to {currency} {'committed' if is_committed else 'cancelled'}"


def _said_of_work(kind: str, body: bytes, call: Naming) -> str:
    """Describe a drain or reclaim command."""
    try:
        decree = decode_work_decree(kind, body)
    except Malformed as error:
        return f"malformed {kind}, ignored ({error})"
    match decree:
        case Drain(node_id=node_id, is_on=True, reason=reason):
            return f"node {call(node_id)} is to be drained{_noted(reason)}"
        case Drain(node_id=node_id):
            return f"node {call(node_id)} accepts jobs again"
        case Reclaim(job=job, epoch=epoch, from_node=of, to_node=to, evidence=evidence):
            given = (
                f"job {job} was reassigned from powered-off {call(of)} to {call(to)}, epoch {epoch}"
            )
            return given + _noted(evidence)


def _operator_name(der: bytes) -> str:
    """Return the name in an operator certificate, which was verified with its record."""
    try:
        return parse_node_name(read_certificate(der).common_name or "")
    except Malformed:
        return "without a name"


def _noted(note: str) -> str:
    return f" ({note})" if note else ""
