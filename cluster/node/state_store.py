"""What a node keeps of its cluster on disk, and what it begins with after a restart.

Its own file because the order is a promise: the epoch of a new life is on disk before anything is
sent, and what is believed after a restart is never older than what was believed before it. Three
files in the state folder beside `identity/`: `epoch`, `operator.log`, `roster.log`, and `heads`,
which is rewritten now and then. Each record in these logs stands by itself, whatever its place, so
damage costs no more than it hit; what it cost is told, since it may be a revocation. It must not
know gossip's rules, nor run beside a second of itself.
"""

import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import field
from pathlib import Path

from cluster.base.codec import decode_document, encode_document
from cluster.base.durable import DurableFailed, EpochFile, Kept, RecordLog
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.effects import Head
from cluster.gossip.messages import Address, Version
from cluster.identity.operator_records import SignedRecord
from cluster.membership.records import Paper, decode_papers, encode_paper

EPOCH = "epoch"
OPERATOR_LOG = "operator.log"
ROSTER_LOG = "roster.log"
HEADS = "heads"
_FORMAT = 1

_PUT_BACK = "put back the file as it was, or move it away, after which"
_ADVICE = {
    OPERATOR_LOG: f"{_PUT_BACK} whoever operators have revoked is a member again here until "
    "another member answers",
    ROSTER_LOG: f"{_PUT_BACK} this node knows nobody until a seed answers",
    HEADS: f"{_PUT_BACK} members tell again how far they are",
}
"""For a file that is not to be believed at all."""
_TO_CHECK = {
    OPERATOR_LOG: "while none answers, look in `esnode cluster log` for orders that are missing, "
    "above all a `revoke`, and repeat them",
    ROSTER_LOG: "while none answers, look in `esnode cluster members` for who is missing",
}
"""For one of which a part is lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Remembered:
    """What the life before this one left."""

    epoch: int
    """Of this life: raised, and on disk."""
    heads: Mapping[NodeId, Head] = field(repr=False)
    addresses: Mapping[NodeId, Address] = field(repr=False)
    """Where members were; worth a try when no seed answers."""
    papers: tuple[Paper, ...] = field(repr=False)
    notes: tuple[str, ...] = ()
    """What was found damaged, for people."""
    losses: tuple[str, ...] = ()
    """What had been on disk and is gone, and what to do about it; a torn write is no loss."""
    is_cut: bool = False
    """Whether any papers were lost, also if only by a torn write: others may have them."""


class Keeping:
    """The files of one node."""

    def __init__(self, folder: Path) -> None:
        self._epoch = EpochFile(folder / EPOCH)
        self._operators = _log(folder, OPERATOR_LOG, "operator-log")
        self._roster = _log(folder, ROSTER_LOG, "roster")
        self._heads = _log(folder, HEADS, "heads")

    def begin(self, own: NodeId) -> Remembered:
        """Read everything, and begin a new life.

        Raises:
            DurableFailed: something cannot be read, or the epoch cannot be written. Nothing may be
                sent then.
        """
        operators, roster, heads_kept = (
            log.load(may_lose_records=True) for log in (self._operators, self._roster, self._heads)
        )
        loaded = ((self._operators, operators), (self._roster, roster), (self._heads, heads_kept))
        notes = [
            f"{log.path}: cut a damaged end of {kept.cut_bytes} bytes, kept as .cut"
            for log, kept in loaded
            if kept.cut_bytes
        ]
        heads, addresses = _read_heads(heads_kept.records)
        if heads_kept.damaged_bytes:
            notes.append(f"{self._heads.path}: is damaged; members tell again how far they are")
        if self._epoch.is_damaged():
            notes.append(f"{self._epoch.path}: is damaged; peers will say how far this node was")
        last = heads.get(own)
        epoch = max(self._epoch.read(), 0 if last is None else last.member.epoch) + 1
        self._epoch.write(epoch)
        return Remembered(
            epoch=epoch,
            heads={node_id: head for node_id, head in heads.items() if node_id != own},
            addresses={node_id: at for node_id, at in addresses.items() if node_id != own},
            papers=decode_papers((*operators.records, *roster.records)),
            notes=tuple(notes),
            losses=tuple(_mend(log, kept) for log, kept in loaded[:2] if kept.damaged_bytes),
            is_cut=any(kept.cut_bytes or kept.damaged_bytes for _, kept in loaded[:2]),
        )

    def read_papers(self) -> tuple[Paper, ...]:
        """What is known of the cluster, for a node that says nothing: no new life begins.

        What is damaged stays so, for the next life to tell.

        Raises:
            DurableFailed: something cannot be read.
        """
        logs = (self._operators, self._roster)
        return decode_papers(
            record for log in logs for record in log.load(may_lose_records=True).records
        )

    def keep_epoch(self, epoch: int) -> None:
        """Write down the number of our life.

        Raises:
            DurableFailed: the disk refuses; nothing may be sent under it.
        """
        self._epoch.write(epoch)

    def keep_papers(self, papers: Iterable[Paper]) -> None:
        """Add papers.

        Raises:
            DurableFailed: the disk refuses; hand them in again.
        """
        known = list(papers)
        self._operators.append(encode_paper(one) for one in known if isinstance(one, SignedRecord))
        self._roster.append(encode_paper(one) for one in known if not isinstance(one, SignedRecord))

    def keep_heads(self, heads: Iterable[Head], addresses: Mapping[NodeId, Address]) -> None:
        """How far everybody is, and where.

        Raises:
            DurableFailed: the disk refuses; what was kept before still stands.
        """
        self._heads.replace(_encode_head(head, addresses.get(head.node_id)) for head in heads)


def _log(folder: Path, name: str, kind: str) -> RecordLog:
    return RecordLog(folder / name, kind, _ADVICE[name])


def _mend(log: RecordLog, kept: Kept) -> str:
    """Write a log anew without what was damaged; what that was, for people."""
    with contextlib.suppress(DurableFailed):  # a full disk: it is read around the damage again
        log.mend(kept)
    return (
        f"{log.path}: {kept.damaged_bytes} bytes were damaged, and what they said is lost here. "
        f"What other members still know comes back by itself; {_TO_CHECK[log.path.name]}"
    )


def forget(folder: Path) -> None:
    """Remove what was kept of a cluster that this machine is no longer in.

    Raises:
        DurableFailed: a file cannot be removed.
    """
    for name in (EPOCH, OPERATOR_LOG, ROSTER_LOG, HEADS):
        path = folder / name
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            raise DurableFailed(f"{path}: {error.strerror or 'cannot be removed'}") from None


def _encode_head(head: Head, address: Address | None) -> bytes:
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
) -> tuple[dict[NodeId, Head], dict[NodeId, Address]]:
    heads: dict[NodeId, Head] = {}
    addresses: dict[NodeId, Address] = {}
    for record in records:
        try:
            match decode_document(record) if record else ():
                case (1, bytes() as id_, int() as me, int() as ms, int() as se, int() as ss, *rest):
                    node_id = NodeId.from_wire(id_)
                    heads[node_id] = Head(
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
