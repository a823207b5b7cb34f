"""Persistent cluster state: `epoch`, `operator.log`, `roster.log`, `limits.log` and `heads`.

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

_PUT_BACK = "restore the file from a backup, or move it away, after which"
_ADVICE = {
    OPERATOR_LOG: f"{_PUT_BACK} this node trusts revoked nodes until it syncs with another member",
    ROSTER_LOG: f"{_PUT_BACK} this node knows no members until a seed responds",
    HEADS: f"{_PUT_BACK} member versions are recovered from peers",
    _LIMITS_LOG: f"{_PUT_BACK} temporary power limits are recovered from peers",
}
"""Remedies for an unusable file."""
_TO_CHECK = {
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
    heads: Mapping[NodeId, HighWaterMark] = field(repr=False)
    addresses: Mapping[NodeId, Address] = field(repr=False)
    """Last known member addresses, used as fallback seeds."""
    papers: tuple[MembershipRecord, ...] = field(repr=False)
    notes: tuple[str, ...] = ()
    """Messages about recoverable damage."""
    losses: tuple[str, ...] = ()
    """Messages about lost committed records; excludes torn writes."""
    is_cut: bool = False
    """Whether any record was lost, including by a torn write, so a sync is needed."""


class ClusterStateStore:
    """Reads and writes a node's cluster state files."""

    def __init__(self, folder: Path) -> None:
        self._epoch = EpochFile(folder / EPOCH)
        self._operators = _log(folder, OPERATOR_LOG, "operator-log")
        self._roster = _log(folder, ROSTER_LOG, "roster")
        self._heads = _log(folder, HEADS, "heads")
        self._limits = _log(folder, _LIMITS_LOG, "limits")
        self._limit_records: tuple[SignedRecord, ...] = ()

    def begin(self, own: NodeId) -> PersistedClusterState:
        """Load state and persist a new incarnation number. Nothing may be sent if this fails."""
        logs = (self._operators, self._roster, self._limits, self._heads)
        loaded = [(log, log.load(may_lose_records=True)) for log in logs]
        operators, roster, limits, heads_kept = (stored for _, stored in loaded)
        records = decode_membership_records((*operators.records, *roster.records, *limits.records))
        self._limit_records = tuple(
            record for record in records if isinstance(record, SignedRecord) and record.is_detached
        )
        notes = [
            f"{log.path}: truncated a damaged tail of {stored.cut_bytes} bytes, saved as .cut"
            for log, stored in loaded
            if stored.cut_bytes
        ]
        heads, addresses = _read_heads(heads_kept.records)
        if heads_kept.damaged_bytes:
            notes.append(f"{self._heads.path}: is damaged; recovering member versions from peers")
        if self._epoch.is_damaged():
            notes.append(f"{self._epoch.path}: is damaged; recovering the incarnation from peers")
        last = heads.get(own)
        epoch = max(self._epoch.read(), 0 if last is None else last.member.epoch) + 1
        self._epoch.write(epoch)
        return PersistedClusterState(
            epoch=epoch,
            heads={node_id: head for node_id, head in heads.items() if node_id != own},
            addresses={node_id: at for node_id, at in addresses.items() if node_id != own},
            papers=records,
            notes=tuple(notes),
            losses=tuple(
                _repair(log, stored) for log, stored in loaded[:-1] if stored.damaged_bytes
            ),
            is_cut=any(stored.cut_bytes or stored.damaged_bytes for _, stored in loaded[:-1]),
        )

    def read_records(self) -> tuple[MembershipRecord, ...]:
        """Read records without starting an incarnation; corruption is left for `begin`."""
        logs = (self._operators, self._roster, self._limits)
        return decode_membership_records(
            record for log in logs for record in log.load(may_lose_records=True).records
        )

    def peek_members(self) -> tuple[dict[NodeId, Address], tuple[MembershipRecord, ...]]:
        """Return the addresses of members that have not left, and the roster. Writes nothing."""
        heads, addresses = _read_heads(self._heads.peek())
        present = {node: at for node, at in addresses.items() if not heads[node].has_left}
        return present, decode_membership_records(self._roster.peek())

    def keep_epoch(self, epoch: int) -> None:
        """Persist an incarnation number, which must not be used unless this succeeds."""
        self._epoch.write(epoch)

    def persist_records(self, papers: Iterable[MembershipRecord]) -> None:
        """Append membership records. The caller retries on failure."""
        records = list(papers)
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

    def keep_heads(
        self, heads: Iterable[HighWaterMark], addresses: Mapping[NodeId, Address]
    ) -> None:
        """Atomically replace the stored high-water marks and addresses."""
        self._heads.replace(_encode_head(head, addresses.get(head.node_id)) for head in heads)


def _log(folder: Path, name: str, kind: str) -> RecordLog:
    return RecordLog(folder / name, kind, _ADVICE[name])


def _repair(log: RecordLog, stored: LoadedLog) -> str:
    """Repair a log and return a message describing the loss."""
    with contextlib.suppress(StorageError):  # on a full disk, salvage again at the next start
        log.mend(stored)
    return (
        f"{log.path}: {stored.damaged_bytes} bytes were damaged and their records are lost. They "
        f"are recovered automatically from members that have them; {_TO_CHECK[log.path.name]}"
    )


def delete_cluster_state(folder: Path) -> None:
    """Delete the cluster state files."""
    for name in (EPOCH, OPERATOR_LOG, ROSTER_LOG, HEADS, _LIMITS_LOG):
        path = folder / name
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            raise StorageError(f"{path}: {error.strerror or 'cannot be removed'}") from None


def _encode_head(head: HighWaterMark, address: Address | None) -> bytes:
    return encode_document(
        (
            _FORMAT,
            bytes(head.node_id),
            head.member.epoch,
            head.member.sequence,
            head.state.epoch,
            head.state.sequence,
            address,
            head.has_left,
        )
    )


def _read_heads(
    records: Iterable[bytes],
) -> tuple[dict[NodeId, HighWaterMark], dict[NodeId, Address]]:
    heads: dict[NodeId, HighWaterMark] = {}
    addresses: dict[NodeId, Address] = {}
    for record in records:
        try:
            match decode_document(record) if record else ():
                case (1, bytes() as id_, int() as me, int() as ms, int() as se, int() as ss, *rest):
                    node_id = NodeId.from_wire(id_)
                    heads[node_id] = HighWaterMark(
                        node_id=node_id,
                        member=Version(epoch=me, sequence=ms),
                        state=Version(epoch=se, sequence=ss),
                        has_left=rest[1:2] == [True],
                    )
                    if rest and isinstance(rest[0], str):
                        addresses[node_id] = Address(rest[0])
                case _:
                    continue
        except Malformed:
            continue
    return heads, addresses
