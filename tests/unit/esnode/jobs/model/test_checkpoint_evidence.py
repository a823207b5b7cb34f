"""esnode says that a job has resumed, or has lost progress, only if it has observed that.

It does not conclude either from the job's checkpoint settings alone.
"""

from dataclasses import replace

import pytest

from esnode.jobs.model.checkpoint_evidence import (
    CheckpointEvidence,
    TrainingProgress,
    describe_training,
)
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import (
    NOT_SAVED,
    AttemptEnd,
    CheckpointOutcome,
    attempt_end_record,
)
from esnode.jobs.model.spec_parser import spec_of
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB

SAVED = CheckpointOutcome(caused_exit=True, is_saved=True)


def record_of(*, instrument=False, **end):
    document = {"name": "a", "command": ["true"], "checkpoint": {"class": "app"}}
    spec = spec_of(document | {"instrument": instrument})
    job = Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=spec, attempt=1)
    return attempt_end_record(job, AttemptEnd(reason="", is_own=False, **end), now_unix_seconds=9)


def test_the_age_of_a_file_is_not_reported_as_the_loss():
    record = record_of(checkpoint=replace(SAVED, is_saved=False, unsaved_seconds=1.6))

    assert "1.6 s earlier, and it starts over unless it resumes by itself" in record.progress_lost
    assert not record.checkpoint.has_saved_on_request


def test_job_with_resume_arguments_is_not_said_to_start_over():
    checkpoint = {"class": "app", "resume_args": "--resume"}
    spec = spec_of({"name": "a", "command": ["true"], "checkpoint": checkpoint})
    job = Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=spec, attempt=1)
    unsaved = replace(SAVED, is_saved=False, unsaved_seconds=1.6)

    record = attempt_end_record(
        job, AttemptEnd(reason="", is_own=False, checkpoint=unsaved), now_unix_seconds=9
    )

    assert "1.6 s earlier, and it resumes from its last checkpoint" in record.progress_lost


def test_a_save_without_the_hook_claims_no_resume():
    record = record_of(checkpoint=SAVED)

    assert record.progress_lost == ""
    assert record.checkpoint.has_saved_on_request
    assert "only --instrument can confirm a resume" in record.checkpoint.summary


@pytest.mark.parametrize(
    ("saved_step", "loss"),
    [(None, NOT_SAVED), (400, "the steps since the checkpoint at step 400 (at least 12)")],
)
def test_a_killed_instrumented_job_reports_its_unsaved_steps(saved_step, loss):
    training = TrainingProgress(is_training=True, step=412, saved_step=saved_step)

    record = record_of(instrument=True, training=training)

    assert loss in record.progress_lost
    assert record.checkpoint.saved_step == saved_step


@pytest.mark.parametrize(
    ("progress", "summary"),
    [
        (None, "saved at step 412, not resumed yet"),
        (TrainingProgress(step=412, resumed_step=412), "saved at step 412, resumed at step 412"),
        (TrainingProgress(step=3), "saved at step 412, but started over"),
        (TrainingProgress(problem="old Trainer"), "the training hook is inactive: old Trainer"),
    ],
)
def test_a_resume_is_claimed_only_once_the_hook_reports_it(progress, summary):
    assert describe_training(CheckpointEvidence(saved_step=412), progress) == summary


def test_instrument_needs_no_checkpoint_directory():
    assert spec_of({"name": "a", "command": ["true"], "instrument": True}).is_instrumented


def test_warnings_outlive_an_attempt_that_reports_none():
    training = TrainingProgress(step=9, warnings=("a training started over: other data",))
    earlier = record_of(instrument=True, training=training).checkpoint

    assert describe_training(earlier, None).endswith(
        "; warning: a training started over: other data"
    )
