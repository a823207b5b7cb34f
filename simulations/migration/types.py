"""Data types of the migration simulator."""

from collections.abc import Callable

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.destination import InboundRecord
from cluster.migration.effects import Checkpoint
from cluster.migration.messages import Question, Reply
from cluster.migration.ownership import DIGEST_BYTES, SignedOwnershipToken
from cluster.migration.source import MigrationSource
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import AnyRecord


def digest_of_work_done(steps: int) -> bytes:
    """Encode the step count as the checkpoint digest, so that no payload is needed."""
    return steps.to_bytes(DIGEST_BYTES)


@dataclass(frozen=True, slots=True, kw_only=True)
class Process:
    """A running job process."""

    epoch: int
    steps: int
    """Steps completed across all nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder:
    """A job's checkpoint directory."""

    epoch: int
    """Epoch for which the directory was restored."""
    steps: int


@dataclass(slots=True, kw_only=True)
class SimulatedMigration:
    """An outbound migration in progress."""

    number: int
    """Correlates replies with this migration."""
    departure: MigrationSource
    writing: AnyRecord | None = None
    given: SignedOwnershipToken | None = None
    """The ownership token being persisted."""
    is_stopping: bool = False


@dataclass(slots=True, kw_only=True)
class PendingReply:
    """A reply waiting for its record to be persisted."""

    to: NodeId
    migration_id: int
    reply: Reply
    taken: InboundRecord
    record: AnyRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class SentMessage:
    """A message in flight."""

    sender: NodeId
    to: NodeId
    migration_id: int
    message: Question | Reply


@dataclass(slots=True, kw_only=True)
class AdmissionHooks:
    """Admission callbacks for incoming jobs, set by the scenario."""

    why_no_place: Callable[[str], str] = lambda job: ""
    why_never: Callable[[str], str] = lambda job: ""
    drop_place: Callable[[str], None] = lambda job: None


def saved_by(job: Job, folder: Folder | None) -> Checkpoint | None:
    """Return a stopped job's checkpoint, or None if it restarts from scratch."""
    if folder is not None and (folder.epoch >= job.came_epoch or not job.data_digest):
        steps = folder.steps
    elif job.data_digest:  # received but never started
        steps = int.from_bytes(bytes.fromhex(job.data_digest))
    else:
        return None
    return Checkpoint(
        digest=digest_of_work_done(steps),
        manifest_bytes=1,
        data_bytes=1,
        entries_count=1,
        token=b"",
    )
