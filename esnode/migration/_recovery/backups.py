"""Job backups: a peer's record of a job, from which the job is recovered if its node dies.

A backup grants no right to run the job; only an operator's reclaim does. This module does no I/O.

A *reclaim* is an operator's signed command that reassigns the job of a powered-off node. It gives
the job a higher *epoch*, the number that increases with each change of owner. The peer that stores
a backup is its *holder*. Parameters and fields named `work` hold an encoded job, with its spec and
user.
"""

from typing import Annotated

import msgspec

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.structs import replace
from cluster.rack.migration.messages import REASON_CHARACTERS_MAX, WORK_BYTES_MAX, printable
from cluster.rack.migration.ownership import EPOCH_MAX
from esnode.migration._transfer.job_wire import decode_job
from esnode.workloads._model.ids import JobId
from esnode.workloads._model.job import Job, Phase
from esnode.workloads._model.records import (
    AnyRecord,
    Ended,
    JobHistory,
    Reclaimed,
    Result,
    Submitted,
)
from esnode.workloads._model.spec import JobSpec
from esnode.workloads._model.state import encode_stored_spec

BACKUP_RPC = "job-backup"
"""The RPC kind. The request is an encoded backup; the response is a refusal, or empty."""
_FORMAT = 1
_Count = Annotated[int, msgspec.Meta(ge=0, lt=2**32)]
_Text = Annotated[
    str, msgspec.Meta(max_length=REASON_CHARACTERS_MAX, pattern=r"\A[^\x00-\x1f\x7f-\x9f]*\Z")
]


class JobBackup(msgspec.Struct, frozen=True, kw_only=True):
    """One job on one node. Every field but `work` is as public as the job list."""

    job: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-z]{26}\Z")]
    node: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]
    """The node that owns the job at `epoch`."""
    node_name: _Text = ""
    epoch: Annotated[int, msgspec.Meta(ge=1, le=EPOCH_MAX)]
    resumes: _Count = 0
    """How often a user resumed the job on that node."""
    attempts: _Count = 0
    """How often the job has started."""
    is_closed: bool = False
    """The job has ended or left the node. The record is kept to overrule older backups."""
    name: _Text = ""
    user: _Text = ""
    uid: _Count = 0
    priority: _Count | None = None
    gpu_count: _Count | None = None
    submitted_unix_seconds: Annotated[int, msgspec.Meta(ge=0, lt=2**37)] | None = None
    unprotected_reason: _Text = ""
    """Why the holder has no spec, so that it cannot recover the job."""
    work: bytes = b""
    """The encoded job, with its command and environment; empty if the holder may not have it."""

    @property
    def version(self) -> tuple[int, int, bool, int]:
        """Orders the backups of one job."""
        return self.epoch, self.resumes, self.is_closed, self.attempts

    def closed(self) -> "JobBackup":
        """Return the record that replaces this backup once the job has ended or left its node."""
        return JobBackup(
            job=self.job, node=self.node, epoch=self.epoch, resumes=self.resumes, is_closed=True
        )

    def public(self, unprotected_reason: str = "") -> "JobBackup":
        """Return this backup without the spec."""
        reason = _text(unprotected_reason) or self.unprotected_reason
        return msgspec.structs.replace(self, work=b"", unprotected_reason=reason)


def backup_of(job: Job, node: str, node_name: str, work: bytes) -> JobBackup:
    """Describe a job that `node` owns, or to which this node has sent the job."""
    assert job.spec is not None
    submitted = job.first_submitted_unix_seconds
    return JobBackup(
        job=job.id,
        node=node,
        node_name=_text(node_name),
        epoch=job.epoch,
        resumes=0 if job.to_node else job.resumes_count,
        attempts=job.history.attempts,
        name=_text(job.name),
        user=_text(job.owner.user),
        uid=job.owner.uid,
        priority=job.spec.priority,
        gpu_count=job.spec.gpu_count,
        submitted_unix_seconds=None if submitted is None else int(submitted),
        work=work,
    )


def merged(stored: JobBackup | None, new: JobBackup) -> JobBackup:
    """Return the backup to keep. Requests may be repeated, delayed or reordered."""
    if stored is None:
        return new
    if new.version < stored.version:
        return stored
    if stored.work and not new.work and not new.is_closed:
        return msgspec.structs.replace(new, work=stored.work)
    return new


def encode_backup(backup: JobBackup, *, is_probe: bool = False) -> bytes:
    """Encode a backup. A probe only asks whether the peer accepts jobs of this user."""
    fields = msgspec.json.encode(backup.public())
    return encode_document((_FORMAT, fields, b"" if is_probe else backup.work, is_probe))


def decode_backup(data: bytes) -> tuple[JobBackup, bool]:
    """Return a backup and whether it is a probe. Raises `Malformed`."""
    match decode_document(data):
        case (1, bytes() as fields, bytes() as work, bool() as is_probe, *_):
            if len(work) > WORK_BYTES_MAX:
                raise Malformed("the job backup is too large")
            try:
                backup = msgspec.json.decode(fields, type=JobBackup)
            except (msgspec.DecodeError, ValueError, RecursionError) as error:
                raise Malformed(f"malformed job backup: {error}") from None
            return msgspec.structs.replace(backup, work=work), is_probe
        case _:
            raise Malformed("unsupported job backup format")


def public_refusal(refusal: str) -> str:
    """Return an admission error without the path that it names: a job's command is private."""
    if refusal.startswith("/"):
        return "a path in the job's command or workdir does not exist there"
    return _text(refusal)


def restarts_by_itself(spec: JobSpec) -> bool:
    """Return whether a job may be started again without its user's consent, as after a reboot."""
    return spec.may_run_again or spec.restart_policy != "never"


def recovery_records(
    job: Job | None, backup: JobBackup | None, epoch: int, reason: str, now_unix_seconds: float
) -> list[AnyRecord]:
    """Return the journal records with which a node takes a reclaimed job at `epoch`.

    `job` is the node's own record. The result is empty if the node has no spec, or has already seen
    this epoch. A job that is unsafe to restart is taken as interrupted: it may have run.
    """
    if any(known is not None and known.epoch >= epoch for known in (job, backup)):
        return []
    if job is not None and job.phase not in (Phase.GONE, Phase.HANDED, Phase.DECLINED):
        return []

    # Take the spec from the backup if it has one, and otherwise from this node's own record.
    taken: Submitted | Reclaimed
    if backup is not None and backup.work:
        try:
            work = decode_job(backup.work)
        except Malformed:
            return []
        spec = work.spec
        history = work.history or JobHistory()
        # A job that has run loses work. A checkpoint in its private directory stayed on the old
        # node.
        if history.attempts and spec.adapter != "engine":
            lost = "all work since the last checkpoint"
            is_private = spec.workdir is None and not spec.checkpoint_path.startswith("/")
            if spec.checkpoint != "app" or is_private:
                lost = "the job has no checkpoint on shared storage"
            history = replace(
                history,
                progress_lost=f"progress lost: {lost}",
                progress_lost_unix_seconds=now_unix_seconds,
            )
        taken = Submitted(
            job=JobId(backup.job),
            epoch=epoch,
            at_unix_seconds=now_unix_seconds,
            spec=encode_stored_spec(spec),
            uid=work.owner.uid,
            gid=work.owner.gid,
            groups=work.owner.groups,
            user=work.owner.user,
            waits_since_unix_seconds=work.waits_since_unix_seconds,
            moved_unix_seconds=work.moved_unix_seconds,
            history=history,
        )
    elif job is not None and job.spec is not None:
        spec = job.spec
        taken = Reclaimed(job=job.id, epoch=epoch, at_unix_seconds=now_unix_seconds, reason=reason)
    else:
        return []

    if restarts_by_itself(spec):
        return [taken]
    interrupted = Ended(
        job=taken.job,
        epoch=epoch,
        at_unix_seconds=now_unix_seconds,
        result=Result.INTERRUPTED,
        reason=f"{reason}; the job may have run there and is not idempotent",
    )
    return [taken, interrupted]


def _text(text: str) -> str:
    return printable(text[:REASON_CHARACTERS_MAX])
