"""What a node tells its peers about its queue and its GPUs, and the wire format of that report.

A report has a bounded size however long the queue is. Waiting jobs with the same user, priority and
needs form a *group*, of which only the first jobs are listed and the others are counted.

The node itself decides how far each of its jobs has aged. The order therefore depends on no clock,
and nodes whose clocks disagree still agree on it.
"""

from typing import Annotated

import msgspec

NODES_MAX = 64
"""The most nodes that share one order."""
GROUPS_MAX = 64
LISTED_JOBS_MAX = 128
"""Of all groups together."""
RUNNING_MAX = 128
USERS_MAX = 64
LIMITED_JOBS_MAX = 128
DEPARTURES_MAX = 32
TEXT_CHARACTERS_MAX = 64
REPORT_BYTES_MAX = 56 * 1024

_Text = Annotated[
    str, msgspec.Meta(max_length=TEXT_CHARACTERS_MAX, pattern=r"^[ -~\xa1-\uffff]*\Z")
]
_Count = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
_Bytes = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
_Priority = Annotated[int, msgspec.Meta(ge=0, le=9)]
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=2**36)]


class WaitingJob(msgspec.Struct, frozen=True, array_like=True):
    """A listed job of a group."""

    job: _Text
    since_seconds: _Seconds
    aged_priority: _Priority
    has_waited_long: bool = False
    """Whether the job may hold GPUs although an earlier job already does."""


class Group(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Waiting jobs that differ only in their age, oldest first."""

    key: _Text
    """Identifies the group on its node."""
    user: _Text
    name: _Text = ""
    """Of the first job."""
    priority: _Priority
    gpu_count: Annotated[int, msgspec.Meta(ge=1, le=1024)]
    cpu_count: _Count = 0
    memory_bytes: _Bytes = 0
    run_seconds: _Seconds | None = None
    """What is left of each job's time limit."""
    nodes: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=NODES_MAX)] | None = None
    """The IDs of the nodes that could run the jobs; None for all."""
    jobs: Annotated[tuple[WaitingJob, ...], msgspec.Meta(min_length=1, max_length=LISTED_JOBS_MAX)]
    unlisted_count: _Count = 0
    stop_seconds: _Seconds | None = None
    """The longest time from a job's limit to its exit. None from agents that do not backfill."""
    shared_bytes: _Bytes = 0
    """The GPU memory that each job declares, if the jobs share a GPU."""
    jobs_per_gpu: Annotated[int, msgspec.Meta(ge=1, le=1024)] = 1
    """How many of the jobs one GPU is expected to serve."""
    is_leaving: bool = False
    """The group is one running job that must leave its GPUs. They are not among the report's
    allocations, so that even an agent that ignores this field gives the job its turn."""


class Allocation(msgspec.Struct, frozen=True, array_like=True):
    """A job that has GPUs on the node, or for which the node has reserved some."""

    job: _Text
    user: _Text
    gpu_count: _Count
    started_seconds: _Seconds = 0.0
    """0 until the job has started."""
    ends_seconds: _Seconds | None = None
    """When the job reaches its time limit."""
    cpu_count: _Count = 0
    memory_bytes: _Bytes = 0


class LimitedJob(msgspec.Struct, frozen=True, array_like=True):
    """A running or waiting job with `at_most`. It need not have GPUs."""

    job: _Text
    user: _Text
    at_most: _Count
    priority: _Priority
    since_seconds: _Seconds
    is_running: bool = False
    is_reserved: bool = False
    """Some node keeps resources for the job."""
    is_stuck: bool = False
    """No node could run the job now, even if it were idle."""


class SharedGpu(msgspec.Struct, frozen=True, array_like=True):
    """A GPU that shared jobs hold."""

    uuid: _Text
    left_bytes: _Bytes
    """The most memory that one more job may declare."""
    users: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=USERS_MAX)]
    takes_one_user: bool = False

    def admits(self, user: str, *, may_add_gpu: bool) -> bool:
        """Whether a user's job may join. Without `may_add_gpu`, the user must have a job here."""
        return self.users == (user,) if self.takes_one_user else may_add_gpu or user in self.users


class QueueReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One node's part of the cluster's queue. Times are seconds of the node's Unix clock."""

    free_gpu_count: _Count = 0
    gpu_count: _Count = 0
    """The GPUs that are free once the node's jobs have ended; 0 if the node starts no job."""
    cpu_count: _Count | None = None
    """For all GPU jobs together, as is `memory_bytes`; None if unknown."""
    memory_bytes: _Bytes | None = None
    allocations: Annotated[tuple[Allocation, ...], msgspec.Meta(max_length=RUNNING_MAX)] = ()
    last_starts: Annotated[
        tuple[tuple[_Text, _Seconds], ...], msgspec.Meta(max_length=USERS_MAX)
    ] = ()
    """When each user's latest GPU job started here."""
    departures: Annotated[
        tuple[tuple[_Text, Allocation], ...], msgspec.Meta(max_length=DEPARTURES_MAX)
    ] = ()
    """Jobs that have just left, each with its new node's ID. That node's report may be later."""
    groups: Annotated[tuple[Group, ...], msgspec.Meta(max_length=GROUPS_MAX)] = ()
    allows_backfill: bool = False
    """False where a holder could start at any time, by preemption."""
    outside_gpus: Annotated[
        tuple[tuple[_Text, _Count], ...], msgspec.Meta(max_length=USERS_MAX)
    ] = ()
    """The GPUs that each user occupies outside the queue."""
    shared_gpus: Annotated[tuple[SharedGpu, ...], msgspec.Meta(max_length=RUNNING_MAX)] = ()
    """Emptiest first."""
    limited_jobs: Annotated[tuple[LimitedJob, ...], msgspec.Meta(max_length=LIMITED_JOBS_MAX)] = ()

    @property
    def has_waiting_jobs(self) -> bool:
        """Whether the node has jobs whose start depends on its peers' reports."""
        return bool(self.groups) or not all(job.is_running for job in self.limited_jobs)


class Version(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a report. Requests and replies can cross, so each says how new it is."""

    run: _Bytes
    """A random number for the agent's process."""
    sequence: _Bytes


class Hold(msgspec.Struct, frozen=True, array_like=True):
    """The GPUs that one blocked job waits for on a node."""

    description: _Text
    gpu_count: _Count


class Envelope(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request or a reply."""

    version: Version
    known: Version | None = None
    """Of the receiver's report, as far as the sender has it."""
    report: QueueReport | None = None
    """Omitted if the receiver has this version already."""
    holds: Annotated[tuple[Hold, ...], msgspec.Meta(max_length=GROUPS_MAX)] = ()
    """The receiver's GPUs that the sender's jobs wait for, so that it shows them as reserved."""


def within_size_limit(report: QueueReport) -> QueueReport:
    """Drop the last groups until the report fits into one request."""
    while report.groups and len(msgspec.json.encode(report)) > REPORT_BYTES_MAX:
        report = msgspec.structs.replace(report, groups=report.groups[: len(report.groups) // 2])
    return report


def report_text(text: str) -> str:
    """Return a name as a report may carry it."""
    return "".join(
        character if character.isprintable() and character <= "\uffff" else "?"
        for character in text[:TEXT_CHARACTERS_MAX]
    )
