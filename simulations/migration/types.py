"""What a simulated node that moves jobs knows of processes, folders, trips and messages.

Its own file because witnesses and worlds read these, and never a node's middle. It must not know
what happens to them.
"""

from collections.abc import Callable

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.destination import Record as Taken
from cluster.rack.migration.effects import Checkpoint
from cluster.rack.migration.messages import Question, Reply
from cluster.rack.migration.ownership import DIGEST_BYTES, SignedRight
from cluster.rack.migration.source import Departure
from esnode.workloads.job import Job
from esnode.workloads.records import AnyRecord


def digest_of_work_done(steps: int) -> bytes:
    """The name of a checkpoint tells what is in it: nothing else has to be carried here."""
    return steps.to_bytes(DIGEST_BYTES)


@dataclass(frozen=True, slots=True, kw_only=True)
class Process:
    """A job as it runs."""

    epoch: int
    steps: int
    """What it has done, counted from its first start anywhere."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder:
    """What a job has left on a node's disk."""

    epoch: int
    """As whose run it was laid out."""
    steps: int


@dataclass(slots=True, kw_only=True)
class Trip:
    """One hand-over under way, and what it waits for."""

    number: int
    """Tells the answers to one trip from those to another."""
    departure: Departure
    writing: AnyRecord | None = None
    given: SignedRight | None = None
    """The right that is being put on disk."""
    is_stopping: bool = False


@dataclass(slots=True, kw_only=True)
class Answering:
    """A question whose record is on its way to the disk."""

    to: NodeId
    trip: int
    reply: Reply
    taken: Taken
    record: AnyRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class Sent:
    """One message on its way."""

    sender: NodeId
    to: NodeId
    trip: int
    message: Question | Reply


@dataclass(slots=True, kw_only=True)
class Judgement:
    """What a node thinks of jobs that come; a scenario sets it."""

    why_no_place: Callable[[str], str] = lambda job: ""
    why_never: Callable[[str], str] = lambda job: ""
    drop_place: Callable[[str], None] = lambda job: None


def saved_by(job: Job, folder: Folder | None) -> Checkpoint | None:
    """What a stopped job goes on from; None where it begins anew."""
    if folder is not None and (folder.epoch >= job.came_epoch or not job.data_digest):
        steps = folder.steps
    elif job.data_digest:  # it came, and was never started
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
