"""Peers keep a backup of each job's description, so that the job survives its node's death.

Tests how backups are encoded and merged, and the signed operator commands that restart a job from
its backup.
"""

import json
from functools import reduce
from itertools import permutations

import msgspec
import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.structs import replace
from cluster.migration.messages import WORK_BYTES_MAX
from esnode.jobs.cluster.recovery.backups import (
    JobBackup,
    decode_backup,
    encode_backup,
    merged,
    public_refusal,
    recovery_records,
)
from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence
from esnode.jobs.model.records import Reclaimed, Result
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.updates import updated_spec
from esnode.model.job_states import Phase
from tests.support.builders.job_backups import JOB, SPEC, backup, job, stopped
from tests.support.examples import examples

UPDATED = updated_spec(SPEC, {"command": ["corrected"]})
QUICK = settings(max_examples=examples(200), deadline=None, database=None)
COUNTS = st.integers(0, 2**32 - 1)
TEXTS = st.text(st.characters(categories=["L", "N", "P", "Zs"]), max_size=40)
JSON_VALUES = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.just([{}])


def with_field(name, value):
    fields = json.loads(msgspec.json.encode(backup().public())) | {name: value}
    return encode_document((1, json.dumps(fields).encode(), b"", False))


def assert_refused_or_stable(data):
    try:
        decoded, _ = decode_backup(data)
    except Malformed:
        return
    assert decode_backup(encode_backup(decoded)) == (decoded, False)
    assert (decoded.job + decoded.node).isalnum()  # these two form a file name


@seed(1)
@QUICK
@given(
    st.builds(
        backup,
        epoch=st.integers(1, 2**31),
        resumes=COUNTS,
        attempts=COUNTS,
        is_closed=st.booleans(),
        name=TEXTS,
        priority=st.none() | COUNTS,
        work=st.binary(),
    )
)
def test_backup_survives_encoding_and_a_probe_omits_the_spec(sent):
    assert decode_backup(encode_backup(sent)) == (sent, False)
    assert decode_backup(encode_backup(sent, is_probe=True)) == (sent.public(), True)


@seed(2)
@QUICK
@given(st.integers(0, 400), st.integers(0, 8), st.binary(max_size=8))
def test_damaged_backup_is_refused_or_stable(start, length, inserted):
    data = encode_backup(backup())
    assert_refused_or_stable(data[:start] + inserted + data[start + length :])
    assert_refused_or_stable(data[:start])


@seed(3)
@QUICK
@given(st.sampled_from(JobBackup.__struct_fields__), JSON_VALUES)
def test_backup_with_any_field_value_is_refused_or_stable(name, value):
    assert_refused_or_stable(with_field(name, value))


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(with_field("job", "../" + "0" * 23), id="path as job"),
        pytest.param(with_field("node", "0" * 32 + "\n"), id="newline after node"),
        pytest.param(with_field("epoch", 0), id="epoch 0"),
        pytest.param(with_field("name", "\x1b[2J"), id="terminal escape"),
        pytest.param(encode_document((2, b"{}", b"", False)), id="later format"),
        pytest.param(encode_backup(backup(work=bytes(WORK_BYTES_MAX + 1))), id="large spec"),
    ],
)
def test_invalid_backup_is_refused(data):
    with pytest.raises(Malformed):
        decode_backup(data)


def test_field_of_a_later_version_is_ignored():
    assert decode_backup(with_field("later", 1)) == (backup().public(), False)


def test_closed_backup_wins_in_any_order_and_has_no_spec():
    for order in permutations([backup(), backup(attempts=3), backup().closed()]):
        kept = reduce(merged, order, None)
        assert (kept.is_closed, kept.work) == (True, b"")


def test_resumed_job_reopens_its_backup():
    assert merged(backup().closed(), backup(resumes=1)) == backup(resumes=1)


def test_update_without_a_spec_keeps_the_stored_spec():
    assert merged(backup(), backup(attempts=1).public()) == backup(attempts=1)


def test_public_refusal_hides_the_path():
    assert "secret" not in public_refusal("/home/secret does not exist")


def recovered(stored):
    return JobTable(recovery_records(None, stored, 1001, "n1 is off", 5.0)).get(JOB)


@pytest.mark.parametrize(
    ("attempt", "workdir", "lost"),
    [
        (0, None, ""),
        (1, None, "progress lost: the job has no checkpoint on shared storage"),
        (1, "/shared", "progress lost: all work since the last checkpoint"),
    ],
)
def test_recovered_job_is_queued_and_reports_lost_progress(attempt, workdir, lost):
    taken = recovered(backup(job(replace(SPEC, workdir=workdir), attempt=attempt)))

    assert (taken.phase, taken.epoch, taken.owner.user) == (Phase.QUEUED, 1001, "ml")
    assert (taken.spec.command, taken.progress_lost) == (SPEC.command, lost)


def test_job_whose_nodes_keep_dying_is_not_started_on_yet_another():
    taken = job(attempt=1)
    for crashes in (1, 2):
        taken = replace(recovered(backup(taken)), epoch=1, attempt=1)
        assert (taken.phase, taken.crashes_count) == (Phase.QUEUED, crashes)

    taken = recovered(backup(taken))
    assert (taken.result, taken.is_resumable) == (Result.INTERRUPTED, True)
    assert "held after 3 crashes" in taken.reason


def test_job_that_is_unsafe_to_restart_is_recovered_as_interrupted():
    taken = recovered(backup(job(replace(SPEC, checkpoint="none"))))

    assert (taken.phase, taken.result) == (Phase.ENDED, Result.INTERRUPTED)


@pytest.mark.parametrize(
    ("own", "stored"),
    [
        pytest.param(None, backup().public(), id="no spec"),
        pytest.param(None, backup(work=b"{"), id="damaged spec"),
        pytest.param(None, backup(epoch=1001), id="backed up at that epoch"),
        pytest.param(job(phase=Phase.GONE, epoch=1002), backup(), id="taken and passed on"),
        pytest.param(job(phase=Phase.GONE), backup(job(UPDATED)).public(), id="updated since"),
        pytest.param(job(phase=Phase.RUNNING), backup(), id="runs here"),
        pytest.param(job(phase=Phase.ENDED), backup(), id="ended here"),
    ],
)
def test_reclaim_that_cannot_be_taken_yields_no_records(own, stored):
    assert recovery_records(own, stored, 1001, "", 5.0) == []


def test_reclaim_prefers_the_nodes_own_spec_to_a_backup_from_before_its_update():
    (record,) = recovery_records(job(UPDATED, phase=Phase.GONE), backup(), 1001, "", 5.0)

    assert isinstance(record, Reclaimed)


def test_stopped_backup_overrules_a_closing_record_unless_that_is_final():
    kept = backup(stopped())
    assert decode_backup(encode_backup(kept)) == (kept, False)
    for order in permutations([backup(), backup().closed(), kept]):
        assert reduce(merged, order, None) == kept
    for order in permutations([backup(), backup().closed(is_final=True), kept]):
        assert not reduce(merged, order, None).is_unfinished


@pytest.mark.parametrize("result", [Result.STOPPED, Result.INTERRUPTED, Result.FAILED])
def test_stopped_job_is_recovered_with_one_record_and_is_never_queued(result):
    stored = backup(stopped(replace(SPEC, workdir="/shared"), result=result))

    (record,) = recovery_records(None, stored, 1001, "n1 is off", 5.0)

    taken = JobTable([record]).get(JOB)
    assert (taken.result, taken.is_resumable, taken.epoch) == (result, True, 1001)
    assert (taken.reason, taken.progress_lost) == ("asked to stop; n1 is off", "")


@pytest.mark.parametrize(("workdir", "summary"), [(None, ""), ("/shared", "saved")])
def test_recovered_job_claims_a_saved_checkpoint_only_if_that_is_shared(workdir, summary):
    evidence = CheckpointEvidence(has_saved_on_request=True, summary="saved")
    saved = replace(stopped(replace(SPEC, workdir=workdir)), checkpoint=evidence)

    assert recovered(backup(saved)).history.checkpoint.summary == summary


def test_stopped_job_with_a_spec_from_before_its_start_is_known_to_have_run():
    taken = recovered(merged(backup(), backup(stopped()).public()))

    assert (taken.result, taken.history.attempts) == (Result.STOPPED, 1)
    assert taken.progress_lost == "progress lost: the job has no checkpoint on shared storage"


def test_recovered_job_shows_its_own_end_and_expires_from_the_recovery():
    stored, _ = decode_backup(encode_backup(backup(stopped(ended_unix_seconds=100.0))))

    taken = JobTable(recovery_records(None, stored, 1001, "recovered", 900.0)).get(JOB)

    assert (taken.shown_end_unix_seconds, taken.ended_unix_seconds) == (100, 900)
