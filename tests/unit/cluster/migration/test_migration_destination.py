"""A migration's destination accepts a job only from its current owner."""

from dataclasses import dataclass, field, replace

import pytest

from cluster.base.ids import NodeId
from cluster.identity.keyring import Ed25519Signer
from cluster.migration.destination import (
    RESERVATIONS_MAX,
    TTL_SECONDS,
    JobOwnership,
    MigrationDestination,
    OwnershipStatus,
    Progress,
)
from cluster.migration.messages import (
    Accepted,
    Cancel,
    Commit,
    Refused,
    Reserve,
    Reserved,
    Settle,
    Stage,
    Superseded,
)
from cluster.migration.ownership import OwnershipToken, digest_of, sign_ownership_token

JOB = "01mcc5rm00g6n22ryyq5bwwpnd"
OWN = NodeId(b"\x01" * 16)
SIGNERS = [Ed25519Signer.generate(lambda size, n=n: bytes([n]) * size) for n in (7, 8)]
SOURCE_ID, OTHER = (NodeId.of_public_key(one.public_key) for one in SIGNERS)


@dataclass
class Node:
    """A fake destination of a migration, with unlimited room for jobs.

    It stores which jobs it owns, and the commands that operators have signed.
    """

    on_disk: JobOwnership | None = None
    decreed: int = 0
    dropped: list[str] = field(default_factory=list)

    def known(self, job: str) -> JobOwnership | None:
        return self.on_disk

    def decreed_epoch(self, job: str) -> int:
        return self.decreed

    def why_no_place(self, job: str, source: NodeId, work: bytes) -> str:
        return ""

    def why_never(self, source: NodeId, work: bytes) -> str:
        return ""

    def drop_place(self, job: str) -> None:
        self.dropped.append(job)


def arrivals(node: Node) -> MigrationDestination:
    return MigrationDestination(
        own_id=lambda: OWN, ownership=node, admission=node, progress_of=lambda *_: Progress()
    )


def commit(epoch: int, by: int = 0) -> Commit:
    right = OwnershipToken(
        job=JOB,
        epoch=epoch + 1,
        source=(SOURCE_ID, OTHER)[by],
        destination=OWN,
        decision="d",
        work_digest=digest_of(b"work"),
    )
    return Commit(
        job=JOB, epoch=epoch, signed_token=sign_ownership_token(right, SIGNERS[by]), work=b"work"
    )


def test_reservation_blocks_the_same_job_from_another_source() -> None:
    destination = arrivals(Node())
    asked = Reserve(job=JOB, epoch=4, decision="d", work=b"work")

    assert isinstance(destination.receive(asked, SOURCE_ID, 0.0).reply, Reserved)
    stolen = destination.receive(commit(900, by=1), OTHER, 1.0)
    given = destination.receive(commit(4), SOURCE_ID, 2.0)

    assert isinstance(stolen.reply, Refused)
    assert stolen.record is None
    assert isinstance(given.reply, Accepted)
    assert given.record is not None


def test_reservation_of_a_dead_source_passes_to_the_next_owner() -> None:
    node = Node()
    destination = arrivals(node)
    destination.receive(Reserve(job=JOB, epoch=4, decision="d", work=b"work"), SOURCE_ID, 0.0)
    next_one = Reserve(job=JOB, epoch=1004, decision="d", work=b"work")

    assert isinstance(destination.receive(next_one, OTHER, 1.0).reply, Refused)
    destination.release_reservations_of([SOURCE_ID])

    assert node.dropped == [JOB]
    assert isinstance(destination.receive(next_one, OTHER, 2.0).reply, Reserved)


def test_outgoing_job_can_return_only_from_its_destination() -> None:
    passed = JobOwnership(
        status=OwnershipStatus.PASSED, epoch=5, arrival_epoch=1, passed_to=SOURCE_ID
    )

    stolen = arrivals(Node(on_disk=passed)).receive(commit(900, by=1), OTHER, 0.0)
    back = arrivals(Node(on_disk=passed)).receive(commit(5), SOURCE_ID, 0.0)
    later = arrivals(Node(on_disk=replace(passed, passed_to=None))).receive(
        commit(6, by=1), OTHER, 0.0
    )

    assert isinstance(stolen.reply, Refused)
    assert isinstance(back.reply, Accepted)
    assert isinstance(later.reply, Accepted)


def test_ownership_token_voided_by_operator_is_superseded() -> None:
    answer = arrivals(Node(decreed=1005)).receive(commit(4), SOURCE_ID, 0.0)

    assert answer.record is None
    assert answer.reply == Superseded(job=JOB, epoch=4, later_epoch=1005)


def test_unrenewed_reservation_expires() -> None:
    node = Node()
    destination = arrivals(node)
    destination.receive(Reserve(job=JOB, epoch=4, decision="d", work=b"work"), SOURCE_ID, 0.0)

    destination.advance(119.0)
    kept = dict(destination.reservations)
    destination.advance(121.0)

    assert list(kept) == [JOB]
    assert destination.reservations == {}
    assert node.dropped == [JOB]


def reserved(node: Node) -> MigrationDestination:
    destination = arrivals(node)
    destination.receive(Reserve(job=JOB, epoch=4, decision="d", work=b"work"), SOURCE_ID, 0.0)
    return destination


@pytest.mark.parametrize(
    ("source", "epoch", "is_released"),
    [(SOURCE_ID, 4, True), (SOURCE_ID, 3, False), (OTHER, 4, False)],
)
def test_only_its_own_migration_cancels_a_reservation(source, epoch, is_released) -> None:
    node = Node()

    reserved(node).receive(Cancel(job=JOB, epoch=epoch), source, 1.0)

    assert node.dropped == ([JOB] if is_released else [])


@pytest.mark.parametrize(("source", "epoch"), [(SOURCE_ID, 3), (OTHER, 4)])
def test_only_its_own_migration_stages_a_checkpoint(source, epoch) -> None:
    """A node that receives a migrating job accepts its checkpoint only from the migration that it
    expects.

    Otherwise, any node could supply the checkpoint for another node's job.
    """
    stage = Stage(
        job=JOB, epoch=epoch, digest=bytes(32), manifest_bytes=1, data_bytes=1, entries_count=1,
        token=b"",
    )  # fmt: skip
    destination = reserved(Node())

    response = destination.receive(stage, source, 100.0)

    assert response.reply.reason == "the job has no reservation"
    assert destination.deadline() == TTL_SECONDS


def test_checkpoint_transfer_renews_the_reservation_until_the_deadline() -> None:
    node = Node()
    destination = reserved(node)
    stage = Stage(
        job=JOB,
        epoch=4,
        digest=bytes(32),
        manifest_bytes=1,
        data_bytes=1,
        entries_count=1,
        token=b"",
    )

    destination.receive(stage, SOURCE_ID, 100.0)
    assert destination.deadline() == 100.0 + TTL_SECONDS
    destination.advance(100.0 + TTL_SECONDS)

    assert node.dropped == [JOB]


def test_reservation_lasts_until_the_acceptance_is_durable() -> None:
    node = Node()
    destination = reserved(node)

    record = destination.receive(commit(4), SOURCE_ID, 1.0).record
    assert node.dropped == []
    destination.confirm_persisted(record)

    assert node.dropped == [JOB]


@pytest.mark.parametrize(("epoch", "reply"), [(4, Refused), (5, Reserved)])
def test_job_can_return_from_the_epoch_in_which_it_left(epoch, reply) -> None:
    left = JobOwnership(status=OwnershipStatus.PASSED, epoch=5, arrival_epoch=1)
    request = Reserve(job=JOB, epoch=epoch, decision="d", work=b"work")

    assert isinstance(arrivals(Node(on_disk=left)).receive(request, SOURCE_ID, 0.0).reply, reply)


def test_operator_reassignment_wins_over_a_token_of_the_same_epoch() -> None:
    response = arrivals(Node(decreed=5)).receive(commit(4), SOURCE_ID, 0.0)

    assert response.record is None
    assert isinstance(response.reply, Superseded)


@pytest.mark.parametrize(("epoch", "reply"), [(5, Refused), (6, Superseded)])
def test_second_token_for_an_epoch_conflicts_until_the_job_has_advanced(epoch, reply) -> None:
    held = JobOwnership(status=OwnershipStatus.HELD, epoch=epoch, arrival_epoch=5, source=OTHER)

    assert isinstance(arrivals(Node(on_disk=held)).receive(commit(4), SOURCE_ID, 0.0).reply, reply)


@pytest.mark.parametrize(
    ("source", "epoch", "is_recorded"),
    [(SOURCE_ID, 4, True), (SOURCE_ID, 6, False), (OTHER, 4, False)],
)
def test_only_the_migration_that_brought_a_job_settles_it(source, epoch, is_recorded) -> None:
    held = JobOwnership(status=OwnershipStatus.HELD, epoch=5, arrival_epoch=5, source=SOURCE_ID)

    response = arrivals(Node(on_disk=held)).receive(Settle(job=JOB, epoch=epoch), source, 0.0)

    assert (response.record is not None) is is_recorded


def test_number_of_reservations_is_bounded() -> None:
    destination = arrivals(Node())

    replies = [
        destination.receive(Reserve(job=f"j{n}", epoch=1, decision="d", work=b""), OTHER, 0.0).reply
        for n in range(RESERVATIONS_MAX + 1)
    ]

    assert [type(reply) for reply in replies] == [Reserved] * RESERVATIONS_MAX + [Refused]


def test_admission_decides_a_new_reservation_but_not_its_renewal() -> None:
    node = Node()
    destination = reserved(node)
    node.why_no_place = lambda job, source, work: "no free GPU"
    request = Reserve(job=JOB, epoch=4, decision="d", work=b"work")

    assert isinstance(destination.receive(request, SOURCE_ID, 1.0).reply, Reserved)
    assert arrivals(node).receive(request, SOURCE_ID, 1.0).reply.reason == "no free GPU"


def test_deadline_is_that_of_the_oldest_reservation() -> None:
    destination = reserved(Node())

    destination.receive(Reserve(job="later", epoch=1, decision="d", work=b""), OTHER, 50.0)

    assert destination.deadline() == TTL_SECONDS


def test_stale_token_is_not_accepted_because_its_source_sent_the_job_again() -> None:
    held = JobOwnership(status=OwnershipStatus.HELD, epoch=7, arrival_epoch=7, source=SOURCE_ID)

    response = arrivals(Node(on_disk=held)).receive(commit(4), SOURCE_ID, 0.0)

    assert isinstance(response.reply, Superseded)
