"""Drain and reclaim commands and their stable encoding in the operator log.

To *drain* a node or a GPU is to move its jobs away and start no new ones on it. Only one node
*owns* a job, and may run it. Normally the owner passes the job on by signing an *ownership token*,
which raises the job's *epoch*, a counter of its changes of owner. If the owner is powered off, an
operator *reclaims* the job: the command names a new owner and a higher epoch.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.structs import dataclass
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.migration import queue_rules
from cluster.migration.ownership import read_epoch, read_job

DRAIN = "work-drain"
GPU_DRAIN = "work-gpu-drain"
"""A kind of its own, so that no earlier agent can take it for a drain of the whole node."""
RECLAIM = "work-reclaim"
KINDS = (DRAIN, GPU_DRAIN, RECLAIM)
TEXT_CHARACTERS_MAX = 200
_FORMAT = 1
_NO_REASON = "by an operator"


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain:
    """Starts or ends the draining of a node."""

    node_id: NodeId
    is_on: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuDrain:
    """Starts or ends the draining of one GPU."""

    node_id: NodeId
    """Needed beside the UUID: a card without one is identified by its PCI address."""
    uuid: str
    is_on: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reclaim:
    """Reassigns a job whose owner is powered off, voiding the old ownership token."""

    job: str
    epoch: int
    """The new job epoch, higher than any known to the old owner."""
    from_node: NodeId
    to_node: NodeId
    evidence: str
    """How the operator knows that the owner's machine is off."""


WorkloadCommand: TypeAlias = Drain | GpuDrain | Reclaim


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadCommands:
    """The drains, reclaims and queue settings in effect."""

    drained: Mapping[NodeId, str] = field(default_factory=dict)
    """Drain reasons by node."""
    drained_gpus: Mapping[NodeId, Mapping[str, str]] = field(default_factory=dict)
    """Drain reasons by node and GPU UUID. They are independent of the node's own drain."""
    reclaimed: Mapping[str, Reclaim] = field(default_factory=dict)
    """The highest-epoch reclaim of each job; of equal epochs, the first in log order."""
    unread: tuple[str, ...] = ()
    """An error message for each unreadable record."""
    powered_off: Mapping[str, frozenset[NodeId]] = field(default_factory=dict)
    """By job, the nodes confirmed to be off: a reclaim is signed once for each such node."""
    queue: queue_rules.QueueRules = field(default_factory=queue_rules.QueueRules)


def read_workload_commands(records: Iterable[SignedRecord]) -> WorkloadCommands:
    """Replay drain, reclaim and queue records, given in log order."""
    drained: dict[NodeId, str] = {}
    drained_gpus: dict[NodeId, dict[str, str]] = {}
    reclaimed: dict[str, Reclaim] = {}
    unread: list[str] = []
    powered_off: dict[str, frozenset[NodeId]] = {}
    queue = queue_rules.QueueRules()
    kinds = (*KINDS, queue_rules.KIND)
    for signed in records:
        statement = signed.record.statement
        if not isinstance(statement, OpaqueCommand) or statement.kind not in kinds:
            continue
        try:
            if statement.kind == queue_rules.KIND:
                queue = queue.after(queue_rules.decode_queue_change(statement.body))
                continue
            command = decode_workload_command(statement.kind, statement.body)
        except Malformed as malformed:
            unread.append(f"record {signed.record.sequence}: {malformed}")
            continue
        match command:
            case Drain(node_id=node_id, is_on=True, reason=reason):
                drained[node_id] = reason or drained.get(node_id, _NO_REASON)
            case Drain(node_id=node_id):
                drained.pop(node_id, None)
            case GpuDrain(node_id=node_id, uuid=uuid, is_on=True, reason=reason):
                reasons = drained_gpus.setdefault(node_id, {})
                reasons[uuid] = reason or reasons.get(uuid, _NO_REASON)
            case GpuDrain(node_id=node_id, uuid=uuid):
                drained_gpus.get(node_id, {}).pop(uuid, None)
            case Reclaim(job=job, epoch=epoch):
                known = reclaimed.get(job)
                if known is None or epoch > known.epoch:
                    reclaimed[job] = command
                    powered_off[job] = frozenset()
                if epoch == reclaimed[job].epoch:
                    powered_off[job] |= {command.from_node}
    return WorkloadCommands(
        drained=drained,
        drained_gpus=drained_gpus,
        reclaimed=reclaimed,
        unread=tuple(unread),
        powered_off=powered_off,
        queue=queue,
    )


def encode_workload_command(command: WorkloadCommand) -> tuple[str, bytes]:
    """Return a command's operator log kind and body."""
    match command:
        case Drain():
            reason = _check_text(command.reason)
            return DRAIN, encode_document((_FORMAT, command.node_id, command.is_on, reason))
        case GpuDrain(node_id=node_id, uuid=uuid, is_on=is_on, reason=reason):
            body = (_FORMAT, node_id, _check_uuid(uuid), is_on, _check_text(reason))
            return GPU_DRAIN, encode_document(body)
        case Reclaim():
            fields = (
                _FORMAT,
                command.job,
                command.epoch,
                command.from_node,
                command.to_node,
                _check_text(command.evidence),
            )
            return RECLAIM, encode_document(fields)


def decode_workload_command(kind: str, body: bytes) -> WorkloadCommand:
    """Decode a drain or reclaim command, or raise `Malformed`."""
    match kind, decode_document(body):
        case "work-drain", (1, bytes() as node_id, bool() as is_on, str() as reason):
            return Drain(node_id=_read_node_id(node_id), is_on=is_on, reason=_check_text(reason))
        case "work-gpu-drain", (
            1,
            bytes() as node_id,
            str() as uuid,
            bool() as is_on,
            str() as reason,
        ):
            return GpuDrain(
                node_id=_read_node_id(node_id),
                uuid=_check_uuid(uuid),
                is_on=is_on,
                reason=_check_text(reason),
            )
        case "work-reclaim", (
            1,
            str() as job,
            int() as epoch,
            bytes() as from_node,
            bytes() as to_node,
            str() as evidence,
        ):
            return Reclaim(
                job=read_job(job),
                epoch=read_epoch(epoch),
                from_node=_read_node_id(from_node),
                to_node=_read_node_id(to_node),
                evidence=_check_text(evidence),
            )
        case _:
            raise Malformed(f"this version cannot read a record of kind {kind}")


def _read_node_id(data: bytes) -> NodeId:
    if len(data) != KEY_ID_BYTES:
        raise Malformed("invalid node id")
    return NodeId(data)


def _check_uuid(uuid: str) -> str:
    if not uuid:
        raise Malformed("the GPU's UUID is empty")
    return _check_text(uuid)


def _check_text(text: str) -> str:
    if len(text) > TEXT_CHARACTERS_MAX or not text.isprintable():
        raise Malformed(f"text must be one line of at most {TEXT_CHARACTERS_MAX} characters")
    return text
