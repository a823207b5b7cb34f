"""Builds the entries that a node writes to its job journal, such as "submitted" and "ended"."""

from esnode.jobs.model.ids import JobId
from esnode.jobs.model.records import (
    Declined,
    Ended,
    HandedOver,
    Released,
    Reowned,
    Result,
    Starting,
    Stopped,
    StopPurpose,
    StopRequested,
    Submitted,
)
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.stored_spec import encode_stored_spec

JOB = JobId("01jd0000000000000000000000")
OTHER = JobId("01jd0000000000000000000001")
NOW = 1_700_000_000.0
SPEC = JobSpec(name="ticker", command=("true",), gpu_count=1)


def submitted(job=JOB, epoch=1, spec=SPEC, at=NOW, **more):
    return Submitted(
        job=job,
        epoch=epoch,
        at_unix_seconds=at,
        spec=encode_stored_spec(spec),
        uid=1000,
        gid=1000,
        waits_since_unix_seconds=at,
        **more,
    )


def starting(job=JOB, epoch=1, attempt=1, gpus=("GPU-a",), at=NOW):
    return Starting(
        job=job, epoch=epoch, at_unix_seconds=at, attempt=attempt, gpus=gpus, boot_id="b1"
    )


def stop_asked(job=JOB, epoch=1, purpose=StopPurpose.CANCEL, at=NOW):
    return StopRequested(
        job=job, epoch=epoch, at_unix_seconds=at, purpose=purpose, by="alice", reason="enough"
    )


def stopped(job=JOB, epoch=1, at=NOW, **more):
    return Stopped(job=job, epoch=epoch, at_unix_seconds=at, reason="made room", **more)


def ended(job=JOB, epoch=1, result=Result.SUCCEEDED, at=NOW, **more):
    return Ended(job=job, epoch=epoch, at_unix_seconds=at, result=result, reason="exit 0", **more)


def handed(job=JOB, epoch=2, at=NOW):
    return HandedOver(job=job, epoch=epoch, at_unix_seconds=at, to_node="ab" * 16, to_name="n2")


def released(job=JOB, epoch=2, at=NOW):
    return Released(job=job, epoch=epoch, at_unix_seconds=at)


def reowned(job=JOB, epoch=3, at=NOW):
    return Reowned(job=job, epoch=epoch, at_unix_seconds=at, reason="it has no room")


def declined(job=JOB, epoch=2, at=NOW):
    return Declined(job=job, epoch=epoch, at_unix_seconds=at, reason="no room")
