"""Job backups: a peer's record of a job, from which the job is recovered if its node dies.

A backup grants no right to run the job; only an operator's reclaim does. This module does no I/O.

A *reclaim* is an operator's signed command that reassigns the job of a powered-off node. It gives
the job a higher *epoch*, the number that increases with each change of owner. The peer that stores
a backup is its *holder*. Parameters and fields named `work` hold an encoded job, with its spec and
user.

A *stopped backup* belongs to a job that only its user may start again: a stopped, interrupted or
failed job. It is a closing record that also has a `stopped_state`, and its spec is encoded where
agents before 0.7.0 do not look. Those agents see a job that has ended, so they cannot start it.
"""

from collections.abc import Iterable
from typing import Annotated, Literal

import msgspec

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.rows import printable
from cluster.base.structs import replace
from cluster.migration.messages import REASON_CHARACTERS_MAX, WORK_BYTES_MAX
from cluster.migration.ownership import EPOCH_MAX
from esnode.federation.calls import Call
from esnode.federation.codecs import Codec, as_json, as_text
from esnode.jobs.migration.job_wire import decode_job
from esnode.jobs.model.caller import update_count
from esnode.jobs.model.crashes import CRASHES_MAX, HELD_AFTER_CRASHES
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import (
    AnyRecord,
    Ended,
    JobHistory,
    Reclaimed,
    Result,
    StopPurpose,
    Submitted,
)
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.model.job_states import Phase

CLOSINGS_MAX = 100
STOPPED_ACCEPTED = "stopped job accepted"
"""The response that accepts a stopped backup. An older agent responds as to a closing record."""
StoppedState = Literal["", "stopping", "stopped", "interrupted", "failed"]
_STOPPED_STATES: dict[Result | None, StoppedState] = {
    Result.STOPPED: "stopped",
    Result.INTERRUPTED: "interrupted",
    Result.FAILED: "failed",
}
_FORMAT = 1
_NO_SHARED_CHECKPOINT = "the job has no checkpoint on shared storage"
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
    crashes: _Count = 0
    """The job's crashes since its last progress."""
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
    stopped_state: StoppedState = ""
    """The job's state if this is a stopped backup."""
    stopped_reason: _Text = ""
    is_final: bool = False
    """This closing record also overrules a stopped backup. Other closing records do not: they come
    from an older agent, or from a holder that cannot tell whether the job is resumable.
    """
    ended_unix_seconds: Annotated[int, msgspec.Meta(ge=0, lt=2**37)] | None = None
    """When the job of a stopped backup ended."""
    running_unix_seconds: Annotated[int, msgspec.Meta(ge=0, lt=2**37)] | None = None
    """When this backup was sent, by the owner's clock, if the job was running then."""
    notifies: bool | msgspec.UnsetType = msgspec.UNSET
    """The job has `notify`, so the alert for its dead node names it."""
    at_most: _Count | msgspec.UnsetType = msgspec.UNSET
    """The job's `at_most`, in which it keeps its place while its node is silent."""
    updates: _Count | msgspec.UnsetType = msgspec.UNSET
    """How often the user has corrected the spec. A spec with a lower count must not run."""

    @property
    def version(self) -> tuple[int, int, int, int]:
        """Orders the backups of one job: open, closed, stopped, and finally closed."""
        stage = 3 if self.is_final else 2 if self.stopped_state else int(self.is_closed)
        return self.epoch, self.resumes, stage, self.attempts

    @property
    def update_count(self) -> int:
        """`updates`, which a record leaves out while it is 0."""
        return self.updates or 0

    @property
    def is_unfinished(self) -> bool:
        """Whether a recovery must account for the job."""
        return not self.is_closed or bool(self.stopped_state)

    @property
    def crashes_with_node(self) -> int:
        """The job's crashes if its node has died. A job that has run counts as running then."""
        return self.crashes + (self.attempts > 0 and not self.stopped_state)

    def closed(self, *, is_final: bool = False) -> JobBackup:
        """Return the record that replaces this backup once the job has ended or left its node."""
        return JobBackup(
            job=self.job,
            node=self.node,
            epoch=self.epoch,
            resumes=self.resumes,
            is_closed=True,
            is_final=is_final,
        )

    def public(self, unprotected_reason: str = "") -> JobBackup:
        """Return this backup without the spec."""
        reason = _text(unprotected_reason) or self.unprotected_reason
        return msgspec.structs.replace(self, work=b"", unprotected_reason=reason)


def stopped_state(job: Job) -> StoppedState:
    """Return the state of an unfinished job that only its user may start again; else empty."""
    if job.phase is Phase.STOPPING and job.stop is not None and job.stop.purpose is StopPurpose.END:
        return "stopping"
    return _STOPPED_STATES.get(job.result, "") if job.is_unfinished else ""


def stop_time(backup: JobBackup) -> float:
    """Order stopped backups by age. A job that is still stopping is the newest."""
    return float("inf") if backup.stopped_state == "stopping" else backup.ended_unix_seconds or 0


def backup_of(job: Job, node: str, node_name: str, work: bytes) -> JobBackup:
    """Describe a job that `node` owns, or to which this node has sent the job."""
    assert job.spec is not None
    submitted = job.first_submitted_unix_seconds
    state = stopped_state(job)
    ended = job.shown_end_unix_seconds if state else None
    return JobBackup(
        job=job.id,
        node=node,
        node_name=_text(node_name),
        epoch=job.epoch,
        resumes=0 if job.to_node else job.resumes_count,
        attempts=job.history.attempts,
        crashes=job.crashes_count,
        name=_text(job.name),
        notifies=job.spec.notifies or msgspec.UNSET,
        at_most=job.spec.at_most or msgspec.UNSET,
        updates=update_count(job.spec.environment) or msgspec.UNSET,
        user=_text(job.owner.user),
        uid=job.owner.uid,
        priority=job.spec.priority,
        gpu_count=job.spec.gpu_count,
        submitted_unix_seconds=None if submitted is None else int(submitted),
        work=work,
        is_closed=bool(state),
        stopped_state=state,
        stopped_reason=_text(job.public_reason) if state else "",
        ended_unix_seconds=None if ended is None else int(ended),
    )


def merged(stored: JobBackup | None, new: JobBackup) -> JobBackup:
    """Return the backup to keep. Requests may be repeated, delayed or reordered."""
    if stored is None:
        return new
    if (new.version, new.update_count) < (stored.version, stored.update_count):
        return stored
    if new.work or not new.is_unfinished or new.update_count > stored.update_count:
        return new
    reason = new.unprotected_reason or stored.unprotected_reason
    return msgspec.structs.replace(new, work=stored.work, unprotected_reason=reason)


def encode_backup(backup: JobBackup, *, is_probe: bool = False) -> bytes:
    """Encode a backup. A probe only asks whether the peer accepts jobs of this user."""
    fields = msgspec.json.encode(backup.public())
    work = b"" if is_probe else backup.work
    if backup.stopped_state:
        return encode_document((_FORMAT, fields, b"", is_probe, work))
    return encode_document((_FORMAT, fields, work, is_probe))


def decode_backup(data: bytes) -> tuple[JobBackup, bool]:
    """Return a backup and whether it is a probe. Raises `Malformed`."""
    match decode_document(data):
        case (1, bytes() as fields, bytes() as work, bool() as is_probe, *more):
            try:
                backup = msgspec.json.decode(fields, type=JobBackup)
            except (msgspec.DecodeError, ValueError, RecursionError) as error:
                raise Malformed(f"malformed job backup: {error}") from None
            if backup.stopped_state:
                if not (backup.is_closed and more and isinstance(more[0], bytes)):
                    raise Malformed("malformed backup of a stopped job")
                work = more[0]
            if len(work) > WORK_BYTES_MAX:
                raise Malformed("the job backup is too large")
            return msgspec.structs.replace(backup, work=work), is_probe
        case _:
            raise Malformed("unsupported job backup format")


BACKUP: Call[tuple[JobBackup, bool], str] = Call(
    "job-backup",
    Codec(lambda request: encode_backup(request[0], is_probe=request[1]), decode_backup),
    as_text(),
    needs_work_role=True,
)
"""The request is a backup, and whether it is a probe. The reply is a refusal, or empty."""
CLOSINGS = Call("job-closings/1", as_json(list[JobBackup]), as_text(), needs_work_role=True)
"""Many final closing records at once. The reply is a refusal, or empty."""


def public_refusal(refusal: str) -> str:
    """Return an admission error without the path that it names: a job's command is private."""
    if refusal.startswith("/"):
        return "a path in the job's command or workdir does not exist there"
    return _text(refusal)


def why_only_on(spec: JobSpec, node_id: str, node_name: str) -> str:
    """Return why a job can run on no node but this one; empty if it may run elsewhere."""
    if spec.is_pinned:
        return "the job is pinned to its node"
    if spec.nodes and set(spec.nodes) <= {node_name, node_id}:
        return f"the job may run only on {node_name} (--node or placement.nodes)"
    return ""


def restarts_by_itself(spec: JobSpec) -> bool:
    """Return whether a job may be started again without its user's consent, as after a reboot."""
    return spec.may_run_again or spec.restart_policy != "never"


def _own_update_count(job: Job | None) -> int:
    return 0 if job is None or job.spec is None else update_count(job.spec.environment)


def has_missed_update(job: Job | None, backup: JobBackup | None, counts: Iterable[int]) -> bool:
    """Return whether an update has superseded both a node's record of a job and its backup's spec.

    `counts` are the update counts that other nodes report.
    """
    usable = max(_own_update_count(job), backup.update_count if backup and backup.work else 0)
    return max((backup.update_count if backup else 0, *counts)) > usable


def recovery_records(
    job: Job | None, backup: JobBackup | None, epoch: int, reason: str, now_unix_seconds: float
) -> list[AnyRecord]:
    """Return the journal records with which a node takes a reclaimed job at `epoch`.

    `job` is the node's own record. The result is empty if the node has no current spec, or has
    already seen this epoch. A job that is unsafe to restart is taken as interrupted: it may have
    run. A stopped job stays stopped.
    """
    if any(known is not None and known.epoch >= epoch for known in (job, backup)):
        return []
    if job is not None and job.phase not in (Phase.GONE, Phase.HANDED, Phase.DECLINED):
        return []
    if has_missed_update(job, backup, ()):
        return []

    # Take the spec from the backup if it has the current one, and otherwise from the own record.
    taken: Submitted | Reclaimed
    if backup is not None and backup.work and backup.update_count >= _own_update_count(job):
        try:
            work = decode_job(backup.work)
        except Malformed:
            return []
        spec = work.spec
        history = work.history or JobHistory()
        # The spec can be older than the other fields, and from before the job's first start.
        attempts = max(history.attempts, backup.attempts)
        history = replace(history, attempts=attempts, crashes=backup.crashes_with_node)
        history = replace(history, total_run_seconds=None)  # the last attempt's length is unknown
        if history.attempts and (lost := _lost_work(spec, backup.stopped_state)):
            history = replace(
                history,
                progress_lost=f"progress lost: {lost}",
                progress_lost_unix_seconds=now_unix_seconds,
            )
            if lost == _NO_SHARED_CHECKPOINT and history.checkpoint:
                # The job can still save, but what it has saved is gone.
                evidence = replace(history.checkpoint, saved_step=None, summary="", verdict=None)
                history = replace(history, checkpoint=evidence)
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
    elif job is not None and job.spec is not None and not job.is_over_for_good:
        spec = job.spec
        taken = Reclaimed(job=job.id, epoch=epoch, at_unix_seconds=now_unix_seconds, reason=reason)
    else:
        return []

    if backup is not None and backup.stopped_state:
        result = recovered_result(backup.stopped_state)
        reason = "; ".join(filter(None, (backup.stopped_reason, reason)))
    elif not restarts_by_itself(spec):
        result = Result.INTERRUPTED
        reason += "; the job may have run there and is not idempotent"
        if backup is not None and not backup.attempts:
            reason += ", but no start was recorded"
    elif backup is not None and backup.crashes_with_node >= CRASHES_MAX:
        result = Result.INTERRUPTED
        reason = f"{reason}; {HELD_AFTER_CRASHES}"
    else:
        return [taken]
    ended = Ended(
        job=taken.job,
        epoch=epoch,
        at_unix_seconds=now_unix_seconds,
        result=result,
        reason=reason,
        exited_unix_seconds=None if backup is None else backup.ended_unix_seconds,
    )
    if isinstance(taken, Reclaimed):
        return [taken, ended]
    # One record, because a power failure between two would leave the job queued.
    return list(JobTable([taken, ended]).snapshot_records(now_unix_seconds))


def recovered_result(state: StoppedState) -> Result:
    """Return the result that the job of a stopped backup has after its recovery."""
    return Result.STOPPED if state == "stopping" else Result(state)


def _lost_work(spec: JobSpec, state: StoppedState) -> str:
    """Return the work that a job which has run loses with its node; empty if it loses none."""
    if spec.adapter == "engine":
        return ""
    is_private = spec.workdir is None and not spec.checkpoint_path.startswith("/")
    if spec.checkpoint != "app" or is_private:
        return _NO_SHARED_CHECKPOINT
    # The history of a job that had ended already says whether its last save succeeded.
    return "all work since the last checkpoint" if state in ("", "stopping") else ""


def _text(text: str) -> str:
    return printable(text[:REASON_CHARACTERS_MAX])
