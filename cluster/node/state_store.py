"""Persistent cluster state: `epoch`, `operator.log`, `roster.log`, `limits.log` and `heads`.

The files hold, in that order:
- The *incarnation number*, which rises with each run of the agent and orders its signed messages.
- The commands that operators have signed.
- The nodes' certificates and admissions.
- Temporary power limits.
- Each member's last address and *high-water mark*: the highest version seen of its signed
  statements.

The incarnation number is persisted before any send, and high-water marks reject stale statements
after a restart. Records are independent, so corruption loses only the affected ones. Losses are
reported because they may include revocations. Allows one writer; I/O errors raise `StorageError`.
"""

import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import field
from pathlib import Path

from cluster.base.codec import decode_document, encode_document
from cluster.base.durable import EpochFile, LoadedLog, RecordLog, StorageError
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.effects import HighWaterMark
from cluster.gossip.messages import Address, Version
from cluster.identity.limit_records import retain_limit_records
from cluster.identity.operator_records import SignedRecord
from cluster.membership.records import (
    MembershipRecord,
    decode_membership_records,
    encode_membership_record,
)

EPOCH = "epoch"
OPERATOR_LOG = "operator.log"
ROSTER_LOG = "roster.log"
HEADS = "heads"
_LIMITS_LOG = "limits.log"
_FORMAT = 1

_RESTORE = "restore the file from a backup, or move it away, after which"
_ADVICE = {
    OPERATOR_LOG: f"{_RESTORE} this node trusts revoked nodes until it syncs with another member",
    ROSTER_LOG: f"{_RESTORE} this node knows no members until a seed responds",
    HEADS: f"{_RESTORE} member versions are recovered from peers",
    _LIMITS_LOG: f"{_RESTORE} temporary power limits are recovered from peers",
}
"""Remedies for an unusable file."""
_LOSS_ADVICE = {
    OPERATOR_LOG: "if no member is reachable, check `esnode cluster log` for missing commands, "
    "especially `revoke`, and repeat them",
    ROSTER_LOG: "if no member is reachable, check `esnode nodes` for missing nodes",
    _LIMITS_LOG: "if no member is reachable, check `esnode power limit list` for missing limits",
}
"""Remedies for a partly corrupt file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistedClusterState:
    """Cluster state loaded at startup."""

    epoch: int
    """The new incarnation number, already persisted."""
    marks: Mapping[NodeId, HighWaterMark] = field(repr=False)
    addresses: Mapping[NodeId, Address] = field(repr=False)
    """Last known member addresses, used as fallback seeds."""
    records: tuple[MembershipRecord, ...] = field(repr=False)
    notes: tuple[str, ...] = ()
    """Messages about recoverable damage."""
    losses: tuple[str, ...] = ()
    """Messages about lost committed records; excludes torn writes."""
    has_lost_records: bool = False
    """Whether any record was lost, including by a torn write, so a sync is needed."""


class ClusterStateStore:
    """Reads and writes a node's cluster state files."""

    def __init__(self, folder: Path) -> None:
        self._epoch = EpochFile(folder / EPOCH)
        self._operators = _log(folder, OPERATOR_LOG, "operator-log")
        self._roster = _log(folder, ROSTER_LOG, "roster")
        self._marks_log = _log(folder, HEADS, "heads")
        self._limits = _log(folder, _LIMITS_LOG, "limits")
        self._limit_records: tuple[SignedRecord, ...] = ()

    def begin(self, own_id: NodeId) -> PersistedClusterState:
        """Load state and persist a new incarnation number. Nothing may be sent if this fails."""
        record_logs = (self._operators, self._roster, self._limits)
        loaded = {log: log.load(may_lose_records=True) for log in (*record_logs, self._marks_log)}
        records = decode_membership_records(
            record for log in record_logs for record in loaded[log].records
        )
        self._limit_records = tuple(
            record for record in records if isinstance(record, SignedRecord) and record.is_detached
        )
        marks, addresses = _read_marks(loaded[self._marks_log].records)

        notes = [
            f"{log.path}: truncated a damaged tail of {content.cut_bytes} bytes, saved as .cut"
            for log, content in loaded.items()
            if content.cut_bytes
        ]
        if loaded[self._marks_log].damaged_bytes:
            notes.append(
                f"{self._marks_log.path}: is damaged; recovering member versions from peers"
            )
        if self._epoch.is_damaged():
            notes.append(f"{self._epoch.path}: is damaged; recovering the incarnation from peers")

        # The node's own mark is a second copy of its incarnation number. The higher copy counts.
        own_mark = marks.pop(own_id, None)
        addresses.pop(own_id, None)
        epoch = max(self._epoch.read(), 0 if own_mark is None else own_mark.member.epoch) + 1
        self._epoch.write(epoch)

        damaged = [log for log in record_logs if loaded[log].damaged_bytes]
        return PersistedClusterState(
            epoch=epoch,
            marks=marks,
            addresses=addresses,
            records=records,
            notes=tuple(notes),
            losses=tuple(_repair(log, loaded[log]) for log in damaged),
            has_lost_records=bool(damaged) or any(loaded[log].cut_bytes for log in record_logs),
        )

    def read_records(self) -> tuple[MembershipRecord, ...]:
        """Read records without starting an incarnation; corruption is left for `begin`."""
        logs = (self._operators, self._roster, self._limits)
        return decode_membership_records(
            record for log in logs for record in log.load(may_lose_records=True).records
        )

    def peek_members(self) -> tuple[dict[NodeId, Address], tuple[MembershipRecord, ...]]:
        """Return the addresses of members that have not left, and the roster. Writes nothing."""
        marks, addresses = _read_marks(self._marks_log.peek())
        present = {node: address for node, address in addresses.items() if not marks[node].has_left}
        return present, decode_membership_records(self._roster.peek())

    def persist_epoch(self, epoch: int) -> None:
        """Persist an incarnation number, which must not be used unless this succeeds."""
        self._epoch.write(epoch)

    def persist_records(self, records: Iterable[MembershipRecord]) -> None:
        """Append membership records. The caller retries on failure."""
        records = list(records)
        signed = [record for record in records if isinstance(record, SignedRecord)]
        # Replaced first: unlike an append, this can be repeated after a later write fails.
        if detached := [record for record in signed if record.is_detached]:
            retained = retain_limit_records((*self._limit_records, *detached))
            self._limits.replace(map(encode_membership_record, retained))
            self._limit_records = retained
        self._operators.append(
            encode_membership_record(record) for record in signed if not record.is_detached
        )
        self._roster.append(
            encode_membership_record(record)
            for record in records
            if not isinstance(record, SignedRecord)
        )

    def persist_marks(
        self, marks: Iterable[HighWaterMark], addresses: Mapping[NodeId, Address]
    ) -> None:
        """Atomically replace the stored high-water marks and addresses."""
        self._marks_log.replace(_encode_mark(mark, addresses.get(mark.node_id)) for mark in marks)


def _log(folder: Path, name: str, kind: str) -> RecordLog:
    return RecordLog(folder / name, kind, _ADVICE[name])


def _repair(log: RecordLog, stored: LoadedLog) -> str:
    """Repair a log and return a message describing the loss."""
    with contextlib.suppress(StorageError):  # on a full disk, salvage again at the next start
        log.repair(stored)
    return (
        f"{log.path}: {stored.damaged_bytes} bytes were damaged and their records are lost. They "
        f"are recovered automatically from members that have them; {_LOSS_ADVICE[log.path.name]}"
    )


def delete_cluster_state(folder: Path) -> None:
    """Delete the cluster state files."""
    for name in (EPOCH, OPERATOR_LOG, ROSTER_LOG, HEADS, _LIMITS_LOG):
        path = folder / name
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            raise StorageError(f"{path}: {error.strerror or 'cannot be removed'}") from None


def _encode_mark(mark: HighWaterMark, address: Address | None) -> bytes:
    return encode_document(
        (
            _FORMAT,
            bytes(mark.node_id),
            mark.member.epoch,
            mark.member.sequence,
            mark.state.epoch,
            mark.state.sequence,
            address,
            mark.has_left,
        )
    )


def _read_marks(
    records: Iterable[bytes],
) -> tuple[dict[NodeId, HighWaterMark], dict[NodeId, Address]]:
    """Return the stored marks and addresses, skipping records that cannot be read."""
    marks: dict[NodeId, HighWaterMark] = {}
    addresses: dict[NodeId, Address] = {}
    for record in filter(None, records):
        with contextlib.suppress(Malformed):
            mark, address = _decode_mark(record)
            marks[mark.node_id] = mark
            if address is not None:
                addresses[mark.node_id] = address
    return marks, addresses


def _decode_mark(record: bytes) -> tuple[HighWaterMark, Address | None]:
    match decode_document(record):
        case (
            1,
            bytes() as node_id,
            int() as member_epoch,
            int() as member_sequence,
            int() as state_epoch,
            int() as state_sequence,
            *optional_fields,
        ):
            mark = HighWaterMark(
                node_id=NodeId.from_wire(node_id),
                member=Version(epoch=member_epoch, sequence=member_sequence),
                state=Version(epoch=state_epoch, sequence=state_sequence),
                has_left=optional_fields[1:2] == [True],
            )
            address = optional_fields[0] if optional_fields else None
            return mark, Address(address) if isinstance(address, str) else None
        case _:
            raise Malformed("invalid high-water mark")
