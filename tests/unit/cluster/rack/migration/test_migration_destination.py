"""Who can give a job to this node, and when: nobody but the one whose turn it is."""

from dataclasses import dataclass, field, replace

from cluster.base.ids import NodeId
from cluster.identity.keyring import Ed25519Signer
from cluster.rack.migration.destination import (
    JobOwnership,
    MigrationDestination,
    OwnershipStatus,
    Progress,
)
from cluster.rack.migration.messages import Accepted, Commit, Refused, Reserve, Reserved, Superseded
from cluster.rack.migration.ownership import OwnershipToken, digest_of, sign_ownership_token

JOB = "01mcc5rm00g6n22ryyq5bwwpnd"
OWN = NodeId(b"\x01" * 16)
SIGNERS = [Ed25519Signer.generate(lambda size, n=n: bytes([n]) * size) for n in (7, 8)]
GIVER, OTHER = (NodeId.of_public_key(one.public_key) for one in SIGNERS)


@dataclass
class Node:
    """What its disk and its operators say, and a machine with room for everything."""

    on_disk: JobOwnership | None = None
    decreed: int = 0
    dropped: list[str] = field(default_factory=list)

    def known(self, job: str) -> JobOwnership | None:
        return self.on_disk

    def decreed_epoch(self, job: str) -> int:
        return self.decreed

    def why_no_place(self, job: str, giver: NodeId, work: bytes) -> str:
        return ""

    def why_never(self, giver: NodeId, work: bytes) -> str:
        return ""

    def drop_place(self, job: str) -> None:
        self.dropped.append(job)


def arrivals(node: Node) -> MigrationDestination:
    return MigrationDestination(
        own=lambda: OWN, rights=node, judge=node, progress_of=lambda _: Progress()
    )


def commit(epoch: int, by: int = 0) -> Commit:
    right = OwnershipToken(
        job=JOB,
        epoch=epoch + 1,
        giver=(GIVER, OTHER)[by],
        taker=OWN,
        decision="d",
        work_digest=digest_of(b"work"),
    )
    return Commit(
        job=JOB, epoch=epoch, right=sign_ownership_token(right, SIGNERS[by]), work=b"work"
    )


def test_reservation_blocks_the_same_job_from_another_source() -> None:
    taker = arrivals(Node())
    asked = Reserve(job=JOB, epoch=4, decision="d", work=b"work")

    assert isinstance(taker.receive(asked, GIVER, 0.0).reply, Reserved)
    stolen = taker.receive(commit(900, by=1), OTHER, 1.0)
    given = taker.receive(commit(4), GIVER, 2.0)

    assert isinstance(stolen.reply, Refused)
    assert stolen.record is None
    assert isinstance(given.reply, Accepted)
    assert given.record is not None


def test_reservation_of_a_dead_source_passes_to_the_next_owner() -> None:
    node = Node()
    taker = arrivals(node)
    taker.receive(Reserve(job=JOB, epoch=4, decision="d", work=b"work"), GIVER, 0.0)
    next_one = Reserve(job=JOB, epoch=1004, decision="d", work=b"work")

    assert isinstance(taker.receive(next_one, OTHER, 1.0).reply, Refused)
    taker.give_up([GIVER])

    assert node.dropped == [JOB]
    assert isinstance(taker.receive(next_one, OTHER, 2.0).reply, Reserved)


def test_outgoing_job_can_return_only_from_its_destination() -> None:
    passed = JobOwnership(standing=OwnershipStatus.PASSED, epoch=5, came_epoch=1, passed_to=GIVER)

    stolen = arrivals(Node(on_disk=passed)).receive(commit(900, by=1), OTHER, 0.0)
    back = arrivals(Node(on_disk=passed)).receive(commit(5), GIVER, 0.0)
    later = arrivals(Node(on_disk=replace(passed, passed_to=None))).receive(
        commit(6, by=1), OTHER, 0.0
    )

    assert isinstance(stolen.reply, Refused)
    assert isinstance(back.reply, Accepted)
    assert isinstance(later.reply, Accepted)


def test_ownership_token_voided_by_operator_is_superseded() -> None:
    answer = arrivals(Node(decreed=1005)).receive(commit(4), GIVER, 0.0)

    assert answer.record is None
    assert answer.reply == Superseded(job=JOB, epoch=4, later_epoch=1005)


def test_unrenewed_reservation_expires() -> None:
    node = Node()
    taker = arrivals(node)
    taker.receive(Reserve(job=JOB, epoch=4, decision="d", work=b"work"), GIVER, 0.0)

    taker.advance(119.0)
    kept = dict(taker.places)
    taker.advance(121.0)

    assert list(kept) == [JOB]
    assert taker.places == {}
    assert node.dropped == [JOB]
