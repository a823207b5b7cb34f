"""Tests the node that sends a job in a migration: its requests, retries and timeouts
in each step.
"""

import pytest

from cluster.base.ids import NodeId
from cluster.identity.keyring import Ed25519Signer
from cluster.migration.effects import (
    Checkpoint,
    JobStopped,
    MigrationCancelled,
    MigrationEnded,
    MigrationPlan,
    MigrationStep,
    OutboundRecordKind,
    PersistOutcome,
    SendRequest,
    TransferOwnership,
    WritePersisted,
)
from cluster.migration.messages import (
    Accepted,
    Cancel,
    Commit,
    Declined,
    Done,
    Refused,
    Reserve,
    Reserved,
    Settle,
    Stage,
    Staged,
    Staging,
    Superseded,
)
from cluster.migration.ownership import OwnershipToken, digest_of, sign_ownership_token
from cluster.migration.source import (
    RENEW_SECONDS,
    RESERVE_SECONDS,
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    SETTLE_SECONDS,
    STAGE_SECONDS,
    STALL_SECONDS,
    MigrationSource,
)

JOB = {"job": "job1", "epoch": 4}
SIGNER = Ed25519Signer.generate(lambda size: bytes([7]) * size)
DESTINATION = NodeId(b"\x01" * 16)
PLAN = MigrationPlan(**JOB, to=DESTINATION, decision="d", reason="r", work=b"w", stop_seconds=90)
CHECKPOINT = Checkpoint(
    digest=bytes(32), manifest_bytes=1, data_bytes=100, entries_count=1, token=b"t"
)
TOKEN = sign_ownership_token(
    OwnershipToken(
        job="job1",
        epoch=5,
        source=NodeId.of_public_key(SIGNER.public_key),
        destination=DESTINATION,
        decision="d",
        work_digest=digest_of(b"w"),
    ),
    SIGNER,
)
INPUTS = (
    Reserved(**JOB, ttl_seconds=120),
    JobStopped(checkpoint=CHECKPOINT),
    Staged(**JOB),
    WritePersisted(signed_token=TOKEN),
    Accepted(**JOB),
    WritePersisted(),
    Done(**JOB),
)


def source_in(step: MigrationStep) -> MigrationSource:
    """A migration that has reached `step` at time 0."""
    source = MigrationSource(PLAN)
    source.start(0.0)
    inputs = iter(INPUTS)
    while source.step is not step:
        source.receive(next(inputs), 0.0)
    return source


def requests(effects) -> list[type]:
    return [type(effect.message) for effect in effects if isinstance(effect, SendRequest)]


@pytest.mark.parametrize(
    ("step", "can_abort"),
    [
        (MigrationStep.RESERVING, True),
        (MigrationStep.STOPPING, True),
        (MigrationStep.STAGING, True),
        (MigrationStep.HANDING, False),
        (MigrationStep.COMMITTING, False),
        (MigrationStep.RELEASING, False),
        (MigrationStep.SETTLING, False),
    ],
)
def test_migration_can_be_cancelled_only_before_the_transfer_is_written(step, can_abort):
    source = source_in(step)
    assert source.is_abortable is can_abort

    effects = source.receive(MigrationCancelled(reason="cancelled"), 1.0)

    assert source.step is (MigrationStep.ABORTED if can_abort else step)
    assert requests(effects) == ([Cancel] if can_abort else [])


@pytest.mark.parametrize(
    ("step", "message"),
    [
        (MigrationStep.RESERVING, Reserve),
        (MigrationStep.STOPPING, Reserve),
        (MigrationStep.STAGING, Stage),
        (MigrationStep.COMMITTING, Commit),
        (MigrationStep.SETTLING, Settle),
    ],
)
def test_unanswered_request_is_repeated_at_the_deadline_and_not_before(step, message):
    source = source_in(step)
    due = source.deadline()

    assert source.advance(due - 0.01) == []
    assert requests(source.advance(due)) == [message]
    assert source.deadline() > due


def test_checkpoint_progress_is_polled_at_a_fixed_interval():
    source = source_in(MigrationStep.STAGING)

    source.advance(1.0)

    assert source.deadline() == 1.0 + STAGE_SECONDS


def test_commit_is_repeated_forever_with_a_bounded_backoff():
    source = source_in(MigrationStep.COMMITTING)
    now = 0.0
    delays = []
    for _ in range(100):
        delays.append(source.deadline() - now)
        now = source.deadline()
        assert requests(source.advance(now)) == [Commit]

    assert delays[:3] == [RETRY_SECONDS, 2 * RETRY_SECONDS, 4 * RETRY_SECONDS]
    assert max(delays) == delays[-1] == RETRY_SECONDS_MAX


def test_restarted_source_commits_the_persisted_token():
    source = MigrationSource(PLAN, token=TOKEN)

    (request,) = source.start(0.0)

    assert request.message.signed_token == TOKEN


def test_job_that_does_not_stop_in_time_aborts_the_migration():
    source = source_in(MigrationStep.STOPPING)

    source.advance(PLAN.stop_seconds - 1)
    assert source.step is MigrationStep.STOPPING
    source.advance(PLAN.stop_seconds)

    assert source.step is MigrationStep.ABORTED
    assert source.reason == "the job did not stop in time"


@pytest.mark.parametrize(("second_bytes", "is_stalled"), [(11, False), (10, True)])
def test_only_new_bytes_postpone_the_stall_timeout(second_bytes, is_stalled):
    source = source_in(MigrationStep.STAGING)
    source.receive(Staging(**JOB, verified_bytes=10), 0.0)
    source.receive(Staging(**JOB, verified_bytes=second_bytes), 30.0)

    source.advance(STALL_SECONDS)

    assert source.verified_bytes == second_bytes
    assert source.step is (MigrationStep.ABORTED if is_stalled else MigrationStep.STAGING)


@pytest.mark.parametrize(
    ("later_epoch", "step"),
    [(4, MigrationStep.COMMITTING), (5, MigrationStep.COMMITTING), (6, MigrationStep.RELEASING)],
)
def test_only_an_epoch_beyond_the_token_supersedes_it(later_epoch, step):
    source = source_in(MigrationStep.COMMITTING)

    source.receive(Superseded(**JOB, later_epoch=later_epoch), 1.0)

    assert source.step is step


@pytest.mark.parametrize(
    ("reply", "record", "outcome"),
    [
        (Accepted(**JOB), OutboundRecordKind.RELEASED, MigrationStep.RELEASED),
        (Declined(**JOB, reason="no room"), OutboundRecordKind.REOWNED, MigrationStep.REOWNED),
    ],
)
def test_outcome_is_written_again_until_it_is_durable(reply, record, outcome):
    source = source_in(MigrationStep.COMMITTING)

    first = source.receive(reply, 0.0)
    repeated = source.advance(source.deadline())
    assert first == repeated == [PersistOutcome(kind=record, reason=source.reason)]
    assert source.outcome is None
    source.receive(WritePersisted(), 5.0)

    assert source.outcome is outcome


@pytest.mark.parametrize(
    ("step", "first_seconds", "second_seconds"),
    [
        (MigrationStep.RESERVING, RETRY_SECONDS, RETRY_SECONDS),
        (MigrationStep.STOPPING, RENEW_SECONDS, RENEW_SECONDS),
        (MigrationStep.STAGING, STAGE_SECONDS, STAGE_SECONDS),
        (MigrationStep.SETTLING, RETRY_SECONDS, 2 * RETRY_SECONDS),
    ],
)
def test_each_step_has_its_own_retry_interval(step, first_seconds, second_seconds):
    source = source_in(step)
    assert source.deadline() == first_seconds

    source.advance(first_seconds)

    assert source.deadline() == first_seconds + second_seconds


def test_backoff_starts_again_in_the_next_step():
    source = source_in(MigrationStep.COMMITTING)
    for _ in range(10):
        source.advance(source.deadline())
    source.receive(Accepted(**JOB), 1000.0)

    source.advance(1000.0 + RETRY_SECONDS)

    assert source.deadline() == 1000.0 + 3 * RETRY_SECONDS


@pytest.mark.parametrize(
    ("step", "timeout_seconds", "final_step"),
    [
        (MigrationStep.RESERVING, RESERVE_SECONDS, MigrationStep.ABORTED),
        (MigrationStep.STAGING, STALL_SECONDS, MigrationStep.ABORTED),
        (MigrationStep.SETTLING, SETTLE_SECONDS, MigrationStep.RELEASED),
    ],
)
def test_silent_destination_ends_the_migration_at_the_timeout(step, timeout_seconds, final_step):
    source = source_in(step)

    source.advance(timeout_seconds - 0.01)
    assert source.step is step
    effects = source.advance(timeout_seconds)

    assert effects[-1] == MigrationEnded(step=final_step, reason=source.reason)
    assert source.deadline() is None


@pytest.mark.parametrize(
    ("step", "messages"), [(MigrationStep.RESERVING, []), (MigrationStep.STOPPING, [Cancel])]
)
def test_refusal_is_answered_with_a_cancel_only_if_a_reservation_may_exist(step, messages):
    source = source_in(step)

    assert requests(source.receive(Refused(**JOB, reason="no room"), 1.0)) == messages
    assert (source.step, source.reason) == (MigrationStep.ABORTED, "no room")


@pytest.mark.parametrize(("checkpoint", "digest"), [(None, b""), (CHECKPOINT, CHECKPOINT.digest)])
def test_token_names_the_checkpoint_that_was_transferred(checkpoint, digest):
    source = source_in(MigrationStep.STOPPING)

    effects = source.receive(JobStopped(checkpoint=checkpoint), 1.0)
    effects += source.receive(Staged(**JOB), 2.0)

    assert effects[-1] == TransferOwnership(data_digest=digest)
