"""The record format of the job journal. Changes within a version must be additive.

Starts and submissions are recorded before they take effect; exits after they are confirmed.

A record is one change to one job. An *attempt* is one start of a job. The *epoch* increases
whenever the job changes its node. In a migration, the source *commits* by sending the destination
an *ownership token*, its signed grant of the next epoch. Each `kind` is the record's name on disk,
and therefore never changes.

A new kind must have the fields of `Record`, with a higher epoch if it changes the job's owner. That
is all that an earlier release reads of it (see `unreadable.py`).
"""

import json
from dataclasses import asdict
from enum import StrEnum
from typing import ClassVar, TypeAlias, get_args

from cluster.base.structs import base_dataclass, dataclass
from esnode.base.decoding import convert
from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence
from esnode.jobs.model.gpu_use import GpuUseTotals
from esnode.jobs.model.ids import BadJobId, JobId, parse_job_id


class BadRecord(Exception):
    """A record is corrupt, or is of an unknown kind and cannot be attributed to a job."""


class Result(StrEnum):
    """How a job has ended."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    STOPPED = "stopped"
    """Stopped on request."""
    INTERRUPTED = "interrupted"
    """The node or supervisor died, and the job may not be restarted, or did so too often."""


class StopPurpose(StrEnum):
    """Why a running job is being stopped."""

    CANCEL = "cancel"
    """Cancelled permanently."""
    REQUEUE = "requeue"
    """Preempted and requeued."""
    END = "end"
    """Stopped without being requeued."""
    MOVE = "move"
    """Stopped for migration."""


TERMINAL_PURPOSES = (StopPurpose.CANCEL, StopPurpose.END)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobHistory:
    """A job's totals on all nodes so far."""

    attempts: int = 0
    requeues: int = 0
    energy_joules: float | None = None
    tokens: float | None = None
    gpu_use: GpuUseTotals | None = None
    progress_lost: str = ""
    progress_lost_unix_seconds: float | None = None
    limit_used_seconds: float = 0.0
    checkpoint: CheckpointEvidence | None = None
    crashes: int = 0
    has_oom_kill: bool = False
    total_run_seconds: float | None = None


@base_dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """Fields common to all records."""

    kind: ClassVar[str] = ""
    job: JobId
    epoch: int
    at_unix_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Submitted(Record):
    """The local node took ownership of the job, by submission or migration."""

    kind: ClassVar[str] = "submitted"
    spec: str
    """The document of the spec as JSON."""
    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    user: str = ""
    from_node: str = ""
    """Id of the source node; empty for a local submission."""
    right: str = ""
    """The ownership token, in hexadecimal."""
    data_digest: str = ""
    """Digest of the migrated checkpoint, in hexadecimal; empty if none."""
    waits_since_unix_seconds: float
    """Time of the original submission on any node; determines queue age."""
    moved_unix_seconds: tuple[float, ...] = ()
    """Times of earlier migrations."""
    replaces: str = ""
    """The local job that this job will replace on another node; empty if none."""
    history: JobHistory | None = None
    """None for a new job, and in records before 0.3.0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Starting(Record):
    """The job is about to start on these GPUs and must be assumed running from now on."""

    kind: ClassVar[str] = "starting"
    attempt: int
    gpus: tuple[str, ...] = ()
    boot_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StopRequested(Record):
    """A stop was requested."""

    kind: ClassVar[str] = "stop"
    purpose: StopPurpose
    by: str
    reason: str
    promised_by_unix_seconds: float = 0.0
    """Target time for restarting a preempted job; 0 if none."""
    to_node: str = ""
    """The migration's destination."""
    decision: str = ""
    """The id of the migration decision or replacement job."""
    shutdown_monotonic_seconds: float | None = None
    """When the node began to shut down. No later exit is the job's own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopped(Record):
    """The attempt's exit is confirmed and the job is requeued."""

    kind: ClassVar[str] = "requeued"
    reason: str
    not_before_unix_seconds: float = 0.0
    promised_by_unix_seconds: float = 0.0
    """Target time for restarting a preempted job; 0 if none."""
    energy_joules: float | None = None
    tokens: float | None = None
    gpu_use: GpuUseTotals | None = None
    progress_lost: str = ""
    checkpoint: CheckpointEvidence | None = None
    keeps_place: bool = False
    """The job was interrupted, so it does not go to the back of the queue."""
    run_seconds: float | None = None
    """How long the attempt was seen running; None in records before 0.7.0."""
    exited_unix_seconds: float | None = None
    """When the attempt was last seen running."""
    crashes: int = 0
    """The job's crashes since its last progress, including this attempt."""
    has_oom_kill: bool = False
    """The next attempt continues work during which the OOM killer ended a process."""
    is_retry: bool = False
    """The attempt failed, and the job uses one of its `retries`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended(Record):
    """The job has ended: its exit is confirmed, or it never ran."""

    kind: ClassVar[str] = "ended"
    result: Result
    reason: str
    exit_code: int | None = None
    exit_signal: int | None = None
    energy_joules: float | None = None
    tokens: float | None = None
    gpu_use: GpuUseTotals | None = None
    progress_lost: str = ""
    is_final: bool = False
    """The job must not be resumed: it was cancelled while queued, or fenced."""
    is_start_refused: bool = False
    """The reason names a command or path that could not be started."""
    checkpoint: CheckpointEvidence | None = None
    exited_unix_seconds: float | None = None
    """When the attempt was last seen running."""
    has_oom_kill: bool = False
    """The OOM killer ended a process of this attempt, or of one that this attempt continued."""
    run_seconds: float | None = None
    """How long the attempt was seen running; None in records before 0.12.0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Resumed(Record):
    """A stopped or failed job is queued again at a user's request."""

    kind: ClassVar[str] = "resumed"
    reason: str
    file_variables: dict[str, str] | None = None
    """Replace the spec's record of the job's scripts and configuration files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HandedOver(Record):
    """Ownership of `epoch` was transferred; this node must not start the job."""

    kind: ClassVar[str] = "handed"
    to_node: str
    to_name: str = ""
    reason: str = ""
    right: str = ""
    """The ownership token, in hexadecimal; resent until the destination responds."""
    work: str = ""
    """The encoded job whose digest is in the token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Released(Record):
    """The destination has persisted the job."""

    kind: ClassVar[str] = "released"


@dataclass(frozen=True, slots=True, kw_only=True)
class Reowned(Record):
    """The destination declined, so this node owns the job again at `epoch`."""

    kind: ClassVar[str] = "reowned"
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reclaimed(Record):
    """An operator reassigned the job from a powered-off node to this node at `epoch`."""

    kind: ClassVar[str] = "reclaimed"
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReclaimedByPeer(Record):
    """An operator reassigned the job to another node at `epoch`, believing this node was off."""

    kind: ClassVar[str] = "overtaken"
    to_node: str
    to_name: str = ""
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Declined(Record):
    """The local node will never start the job at `epoch`."""

    kind: ClassVar[str] = "declined"
    reason: str = ""
    from_node: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settled(Record):
    """The source will not retry the commit of `epoch`."""

    kind: ClassVar[str] = "settled"


@dataclass(frozen=True, slots=True, kw_only=True)
class Reprioritized(Record):
    """A queued job has a new priority.

    Releases up to 0.13.0 refuse a journal with an unknown kind, so this is stored as a `Settled`
    with one more field, and only for a job on which a `Settled` has no effect.
    """

    kind: ClassVar[str] = "settled"
    priority: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeLimitChanged(Record):
    """A queued or running job has a new time limit. It is stored as `Reprioritized` is."""

    kind: ClassVar[str] = "settled"
    time_limit_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancelled(Record):
    """A job that waited for a resume is cancelled.

    It is stored as `Reprioritized` is, but also for an unsettled job, whose source may never
    confirm. After a rollback, such a job then expires like a settled one.
    """

    kind: ClassVar[str] = "settled"
    cancel_reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PredecessorsEnded(Record):
    """A queued job no longer waits for these jobs. It is stored as `Cancelled` is."""

    kind: ClassVar[str] = "settled"
    predecessors: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class JobExpired(Record):
    """The job's record has expired."""

    kind: ClassVar[str] = "forgotten"


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSnapshot(Record):
    """A snapshot that replaces a job's earlier records during compaction."""

    kind: ClassVar[str] = "kept"
    state: str
    """The job as JSON."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnknownRecord(Record):
    """The common fields of a record whose kind only a later release knows. It is never written."""

    kind: ClassVar[str] = "unknown"


AnyRecord: TypeAlias = (
    Submitted
    | Starting
    | StopRequested
    | Stopped
    | Ended
    | Resumed
    | HandedOver
    | Released
    | Reowned
    | Reclaimed
    | ReclaimedByPeer
    | Declined
    | Settled
    | Reprioritized
    | TimeLimitChanged
    | Cancelled
    | PredecessorsEnded
    | JobExpired
    | JobSnapshot
)
_KINDS: dict[str, type[AnyRecord]] = {
    record.kind: record
    for record in get_args(AnyRecord)
    if record not in (Reprioritized, TimeLimitChanged, Cancelled, PredecessorsEnded)
}


def encode_record(record: AnyRecord) -> bytes:
    """The record as one line of JSON."""
    return json.dumps({"kind": record.kind, **asdict(record)}, separators=(",", ":")).encode()


def decode_record(data: bytes) -> AnyRecord:
    """Decode a record of a known kind. Raises `BadRecord`."""
    record = decode_stored_record(data)
    if isinstance(record, UnknownRecord):
        raise BadRecord("a record that this version does not know")
    return record


def decode_stored_record(data: bytes) -> AnyRecord | UnknownRecord:
    """Decode a record that any release has written. Raises `BadRecord`."""
    try:
        document = json.loads(data)
        name = document.pop("kind")
    except ValueError, KeyError, TypeError, AttributeError:
        name = None
    if not name or not isinstance(name, str):
        raise BadRecord("a damaged record without a kind")
    kind: type[AnyRecord | UnknownRecord] = _KINDS.get(name, UnknownRecord)
    if kind is UnknownRecord and "job" not in document:  # it could concern every job
        raise BadRecord(f"a record of the unknown kind {name[:40]!r} names no job")
    if kind is Settled and "priority" in document:
        kind = Reprioritized
    elif kind is Settled and "time_limit_seconds" in document:
        kind = TimeLimitChanged
    elif kind is Settled and "cancel_reason" in document:
        kind = Cancelled
    elif kind is Settled and "predecessors" in document:
        kind = PredecessorsEnded
    try:
        record = convert(document, kind, ValueError)
        parse_job_id(record.job)
    except (ValueError, BadJobId) as error:
        raise BadRecord(f"a damaged record of kind {name[:40]!r}: {error}") from None
    if record.epoch < 1:
        raise BadRecord(f"a record with invalid epoch {record.epoch}")
    return record
