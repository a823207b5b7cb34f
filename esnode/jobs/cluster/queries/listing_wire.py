"""The wire format of job listings, and merging across nodes.

Exposes only what `GET /v1/jobs` shows publicly: no command and no environment.

To add a column, append a field to `ListedJob`, and set it in `listed`. A field with the name of a
key of `ListedJobRow` appears in the JSON documents by itself.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields
from itertools import chain
from typing import Annotated, NamedTuple

from cluster.base.codec import Document, Value, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import U64_MAX, read_array
from cluster.base.rows import (
    FLAG,
    Form,
    Row,
    array,
    inline,
    joined,
    number,
    optional,
    printable,
    scaled,
    text,
)
from cluster.base.structs import dataclass
from cluster.migration.messages import REASON, REASON_CHARACTERS_MAX
from cluster.migration.ownership import EPOCH, read_job
from esnode.base.oom import OOM_WARNING
from esnode.base.times import optional_utc_text
from esnode.federation.calls import Call
from esnode.federation.codecs import as_row
from esnode.jobs.document import JobView, address_of, describe_steps, state_word
from esnode.jobs.inventory.pace import Training
from esnode.jobs.model.end_reason import why_ended
from esnode.jobs.model.gpu_use import GpuUseTotals
from esnode.jobs.model.job import Job
from esnode.jobs.model.list_filter import FILTER_WORDS_MAX, SEARCH_CHARACTERS_MAX
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.documents.jobs import HeldJobBackup, ListedJobRow
from esnode.model.job_states import JobState, Phase
from esnode.model.readings.clock_causes import SlowestGpu

RESPONSE_BYTES_MAX = 56 * 1024
"""A response must fit in one document: a few hundred jobs."""
RESPONSE_JOBS_MAX = 1000
PARTS = ("running", "waiting", "ended")
LAST_RANK = 2**37
_NAME_CHARACTERS_MAX = 256
_NUMBER_MAX = 2**32
_UNIX_SECONDS_MAX = LAST_RANK
"""Keeps timestamps within the range of printable dates."""
_WHY_FIELDS_MAX = 16
_MEBIBYTE = 1024**2
_MILLIONTHS = 10**6
_FIGURE_MAX = 2**62 - 1

_NAME = text(_NAME_CHARACTERS_MAX)
_COUNT = optional(number(_NUMBER_MAX - 1))
_PERCENT = optional(number(100))
_TIME = optional(number(_UNIX_SECONDS_MAX - 1))
_FIGURE = Form(number(_FIGURE_MAX).reader, lambda value: min(round(value), _FIGURE_MAX))
_FRACTION = scaled(_MILLIONTHS, _FIGURE_MAX)
_TRUE_OR_NONE = Form(FLAG.reader, lambda flag: flag or None)
_SLOWEST_GPU = Row(SlowestGpu, gpu_index=number(), clock_megahertz=number(), cause=_NAME)
_TRAINING = Row(
    Training,
    step=_FIGURE,
    last_step=optional(_FIGURE),
    steps_per_second=optional(_FRACTION),
    joules_per_step=optional(_FRACTION),
    remaining_seconds=optional(_FIGURE),
    stalled_seconds=optional(_FIGURE),
    is_busy=FLAG,
    last_step_age_seconds=optional(_FIGURE),
)


def _read_why(value: Value) -> Why:
    """The code is followed by each field's key and value, because documents nest no deeper."""
    code, *items = read_array(value, 1 + 2 * _WHY_FIELDS_MAX) or (None,)
    pairs = zip(items[::2], items[1::2], strict=False)
    fields = tuple(
        (_NAME.reader(key), _NAME.reader(item) if isinstance(item, str) else item)
        for key, item in pairs
        if isinstance(item, int | str)  # a later release may have other types
    )
    return Why(_NAME.reader(code), fields)


def _read_part_counts(value: Value) -> tuple[int, ...]:
    counts: tuple[int, ...] = array(number(), len(PARTS)).reader(value)
    if len(counts) != len(PARTS):
        raise Malformed("a part of the list has no count")
    return counts


_WHY = Form(_read_why, lambda why: (why.code, *chain.from_iterable(why.fields)))
_PART_COUNTS = Form(_read_part_counts)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedJob:
    """A job in a list. Times are whole seconds of the Unix clock.

    The annotated fields are sent to peers, in this order.
    """

    job: Annotated[str, text(2 * _NAME_CHARACTERS_MAX)]
    epoch: Annotated[int, EPOCH]
    """Increases whenever the job changes its node."""
    phase: Annotated[str, _NAME]
    state: Annotated[str, _NAME]
    """The state as displayed to users."""
    name: Annotated[str, _NAME]
    user: Annotated[str, _NAME]
    why: Annotated[str, REASON]
    """The error, else the pending reason, else the reason for the current state."""
    priority: Annotated[int | None, _COUNT]
    gpu_count: Annotated[int | None, _COUNT]
    submitted_unix_seconds: Annotated[int | None, _TIME]
    started_unix_seconds: Annotated[int | None, _TIME]
    ended_unix_seconds: Annotated[int | None, _TIME]
    scheduler: Annotated[str, _NAME] = ""
    """``slurm`` or ``kubernetes``. Such a job has one row per node, and its power priority."""
    energy_joules: Annotated[int | None, joined(optional(number(U64_MAX)))] = None
    capped_seconds: Annotated[int | None, joined(_COUNT)] = None
    power_watts: Annotated[int | None, _COUNT] = None
    """The draw of the job's GPUs."""
    speed_percent: Annotated[int | None, joined(_PERCENT)] = None
    """Relative to the speed without a power cap."""
    is_cancelled: Annotated[bool, joined(_TRUE_OR_NONE)] = False
    has_own_limit: Annotated[bool | None, optional(FLAG)] = None
    """Whether the job runs with a power limit that it asked for; None if unknown."""
    slowest_gpu: Annotated[SlowestGpu | None, inline(_SLOWEST_GPU, 3)] = None
    is_demand_assumed: Annotated[bool, FLAG] = False
    """The job was never seen without a cap, so its speed estimate assumes a default power
    demand.
    """
    is_speed_measured: Annotated[bool, FLAG] = False
    """The speed comes from measurements of this job at different power limits."""
    training: Annotated[Training | None, inline(_TRAINING, 8)] = None
    limited_by: Annotated[str, _NAME] = ""
    """The source of the lowest power limit of a job that is capped."""
    unused_gpu_count: Annotated[int | None, joined(_COUNT)] = None
    unused_seconds: Annotated[int | None, joined(_COUNT)] = None
    """How long the job has left its GPUs idle; None if unknown."""
    queue_position: Annotated[int | None, _COUNT] = None
    expected_start_unix_seconds: Annotated[int | None, joined(_TIME)] = None
    time_left_seconds: Annotated[int | None, _COUNT] = None
    has_oom_kill: Annotated[bool, FLAG] = False
    mean_gpu_percent: Annotated[int | None, _PERCENT] = None
    """The mean utilization of an ended job's GPUs."""
    peak_gpu_mebibytes: Annotated[int | None, joined(_COUNT)] = None
    """The most memory that an ended job used on one GPU."""
    attempt: Annotated[int | None, _COUNT] = None
    """The number of starts on all nodes; None before the second start."""
    run_seconds: Annotated[int | None, joined(_COUNT)] = None
    """The total run time of an ended job."""
    shared_mebibytes: Annotated[int | None, _COUNT] = None
    """The GPU memory that a shared job has declared."""
    address: Annotated[str, text(300)] = ""
    """The host and port of a running model server."""
    coded_why: Annotated[Why | None, optional(_WHY)] = None
    requeued_unix_seconds: Annotated[int | None, _TIME] = None
    """Since when a job that has run before waits again."""
    is_preempted: Annotated[bool, FLAG] = False
    sweep_count: Annotated[int | None, _COUNT] = None
    """Set if the row stands for this many jobs of a sweep, of which it shows the first."""
    do_reasons_differ: Annotated[bool, FLAG] = False

    throttled_clock_percent: int | None = None
    """The lowest clock that heat or the hardware throttles."""
    gpu_uuids: tuple[str, ...] = ()
    """Of a running job of this node."""
    stopped_state: str = ""
    """The last state of a stopped job that is known only from its backup."""
    last_state: str = ""
    """The same for any job that is known only from its backup, if the backup shows the state."""
    backup: HeldJobBackup | None = None
    """Only for a job that is known only from its backup."""


_ROW = Row(ListedJob, omissible_from="scheduler")
_JSON_KEYS = tuple(
    field.name for field in fields(ListedJob) if field.name in ListedJobRow.__annotations__
)


def _row(job: ListedJob) -> Document:
    """The two flags about the speed are None unless they are set, or precede a training."""
    if job.is_speed_measured or job.training:
        return _ROW.write(job)
    unset = () if job.is_demand_assumed else ("is_demand_assumed",)
    return _ROW.write(job, blank=(*unset, "is_speed_measured"))


def _read_own(row: Value) -> ListedJob:
    job = _ROW.read(row)
    read_job(job.job)
    if job.scheduler:
        raise Malformed("a job of esnode names a scheduler")
    return job


def _read_scheduled(row: Value) -> ListedJob:
    job = _ROW.read(row)
    if not job.scheduler:
        raise Malformed("a scheduler's job does not name the scheduler")
    return job


class Position(NamedTuple):
    """A place in the order of a list. A cursor is the position of the last row that was read."""

    part: Annotated[int, number(len(PARTS) - 1)]
    rank: Annotated[int, number(LAST_RANK)]
    job: Annotated[str, _NAME]

    @property
    def cursor(self) -> str:
        """The position as a URL has it."""
        return f"{self.part}.{self.rank}.{self.job}"

    @classmethod
    def parse(cls, cursor: str) -> Position | None:
        """Return None if the text is no cursor."""
        found = re.fullmatch(r"([0-2])\.([0-9]{1,12})\.([0-9a-z]{0,26})", cursor)
        if found is None or int(found[2]) > LAST_RANK:
            return None
        return cls(int(found[1]), int(found[2]), found[3])


_POSITION = optional(Row(Position))
_WORDS = array(_NAME, FILTER_WORDS_MAX)


class JobListRequest(NamedTuple):
    """Asks a node for its jobs. An empty filter selects every job."""

    is_all: Annotated[bool, FLAG]
    """Include the ended jobs."""
    job_id: Annotated[str, _NAME] = ""
    """Leave out esnode's other jobs."""
    user: Annotated[str, _NAME] = ""
    # Agents of 0.13.0 ignore the remaining fields.
    users: Annotated[tuple[str, ...], _WORDS] = ()
    """In place of `user`, for several users."""
    states: Annotated[tuple[str, ...], _WORDS] = ()
    name: Annotated[str, text(SEARCH_CHARACTERS_MAX)] = ""
    """A part of the name, or a pattern."""
    is_folded: Annotated[bool, FLAG] = False
    """One row stands for each sweep."""
    part: Annotated[str, _NAME] = ""
    """One of `PARTS`."""
    limit: Annotated[int | None, _COUNT] = None
    """The most rows of waiting jobs, and of ended ones."""
    after: Annotated[Position | None, _POSITION] = None

    @property
    def filters(self) -> tuple[str, ...]:
        """The names of the optional fields that are set."""
        return tuple(name for name in self._fields[1:] if getattr(self, name))


class JobList(NamedTuple):
    """A node's jobs."""

    own: Annotated[tuple[ListedJob, ...], array(Form(_read_own, _row))]
    more_count: Annotated[int, number()]
    """The wanted jobs that were omitted because of the size limit."""
    scheduled: Annotated[tuple[ListedJob, ...], array(Form(_read_scheduled, _row))] = ()
    """The jobs of Slurm or Kubernetes."""
    more_waiting_count: Annotated[int, number()] = 0
    """How many of the omitted jobs are queued."""
    # Agents of 0.13.0 send none of the remaining fields.
    counts: Annotated[tuple[int, ...] | None, optional(_PART_COUNTS)] = None
    """The jobs in each part that pass the filters, whatever the cursor and the limit are."""
    filters: Annotated[tuple[str, ...], _WORDS] = ()
    """The request's filters that the node has applied. It ignores those that it does not know."""
    last: Annotated[Position | None, _POSITION] = None
    """With `more_count`: the cursor for the omitted jobs."""

    @classmethod
    def of(cls, jobs: Sequence[ListedJob], more_count: int, more_waiting_count: int = 0) -> JobList:
        """Divide the jobs by their kind."""
        own = tuple(job for job in jobs if not job.scheduler)
        scheduled = tuple(job for job in jobs if job.scheduler)
        return cls(own, more_count, scheduled, more_waiting_count)

    @property
    def jobs(self) -> tuple[ListedJob, ...]:
        """Both kinds of jobs."""
        return (*self.own, *self.scheduled)


LISTING = Call(
    "job-list",
    as_row(Row(JobListRequest, (1,), omissible_from="job_id")),
    as_row(Row(JobList, (1,), omissible_from="scheduled")),
)


def encoded_bytes(job: ListedJob) -> int:
    """Return the room that a job takes in a response."""
    return len(encode_document(_row(job)))


def listed(view: JobView) -> ListedJob:
    """Return the public fields of a job."""
    job = view.job
    spec = view.job.spec
    reason = view.error or "".join(view.waits[:1]) or job.public_reason
    own_limit = view.power_limit_status if job.is_live else ""
    reason = "; ".join(filter(None, (reason, own_limit)))
    gpu_use = view.gpu_use if job.phase is Phase.ENDED else GpuUseTotals()
    ratio = gpu_use.utilization_ratio
    peak_bytes = gpu_use.peak_memory_bytes
    shared_bytes = spec.gpu_memory_bytes if spec and job.shares_gpu else None
    attempt = job.history.attempts if job.history.attempts > 1 else None
    run_seconds = job.total_run_seconds if job.phase is Phase.ENDED else None
    return ListedJob(
        job=job.id,
        epoch=job.epoch,
        phase=str(job.phase),
        state=state_word(view),
        name=_text(job.name, _NAME_CHARACTERS_MAX),
        user=_text(job.owner.user or str(job.owner.uid), _NAME_CHARACTERS_MAX),
        priority=None if spec is None else spec.priority,
        gpu_count=None if spec is None else spec.gpu_count,
        submitted_unix_seconds=_whole(job.first_submitted_unix_seconds),
        started_unix_seconds=_whole(job.started_unix_seconds),
        ended_unix_seconds=_whole(job.shown_end_unix_seconds),
        why=printable(_shortened(reason)),
        coded_why=Why.of(WhyCode.HAS_PROBLEM) if view.error else view.wait_code or why_ended(job),
        requeued_unix_seconds=_whole(_requeued_unix_seconds(job)),
        is_preempted=job.phase is Phase.QUEUED and job.promised_by_unix_seconds > 0,
        is_cancelled=job.is_cancelled,
        has_own_limit=bool(own_limit),
        has_oom_kill=job.has_oom_kill,
        mean_gpu_percent=None if ratio is None else round(100 * ratio),
        peak_gpu_mebibytes=None if peak_bytes is None else round(peak_bytes / _MEBIBYTE),
        attempt=attempt,
        run_seconds=None if run_seconds is None else min(round(run_seconds), _NUMBER_MAX - 1),
        shared_mebibytes=None
        if shared_bytes is None
        else min(math.ceil(shared_bytes / _MEBIBYTE), _NUMBER_MAX - 1),
        address=(spec and spec.adapter == "engine" and address_of(view)) or "",
        training=view.training,
        time_left_seconds=view.time_left_seconds,
        gpu_uuids=job.gpus if job.is_live and not view.is_settling else (),
        queue_position=view.standing.position if view.standing else None,
        expected_start_unix_seconds=_whole(view.standing.start_unix_seconds)
        if view.standing
        else None,
    )


def _requeued_unix_seconds(job: Job) -> float | None:
    """Return when a queued job was last stopped or resumed, or came from the node where it ran."""
    if job.phase is not Phase.QUEUED or not job.history.attempts:
        return None
    times = (job.ended_unix_seconds, job.requeued_unix_seconds, job.submitted_unix_seconds)
    return max(time or 0.0 for time in times)


def _shortened(reason: str) -> str:
    """Leave out the last clauses of a reason that is too long, or else its last words."""
    if len(reason) <= REASON_CHARACTERS_MAX:
        return reason
    start = reason[: REASON_CHARACTERS_MAX - len("; ...")]
    clauses, _, _ = start.rpartition("; ")
    return f"{clauses}; ..." if clauses else f"{start.rsplit(' ', 1)[0]}..."


def merge_job_lists[Node](
    jobs_by_node: Mapping[Node, Iterable[ListedJob]],
) -> list[tuple[Node, ListedJob]]:
    """Return each job once with its owning node: oldest first, and waiting jobs last, in order.

    Two nodes can list a job during a migration or after a reclaim. The higher epoch wins; the
    source is shown until the destination has accepted the job.
    """
    merged: dict[str, tuple[Node, ListedJob]] = {}
    scheduled = []
    for node, jobs in jobs_by_node.items():
        for job in jobs:
            if job.scheduler:
                scheduled.append((node, job))
            elif job.job not in merged or _rank(job) > _rank(merged[job.job][1]):
                merged[job.job] = node, job
    scheduled.sort(key=lambda row: (row[1].started_unix_seconds or 0, row[1].job))
    # IDs begin with their time.
    own = sorted(merged.values(), key=lambda row: (row[1].queue_position or 0, row[1].job))
    return own + scheduled


def describe_listed(job: ListedJob) -> ListedJobRow:
    """Describe a listed job, as a reduced form of the local job summary."""
    row: ListedJobRow = {
        "id": job.job,
        "name": job.name,
        "epoch": job.epoch,
        "state": job.state,
        "phase": job.phase,
        "why": job.why,
        "user": job.user,
        "priority": job.priority,
        "gpu_count": job.gpu_count,
        "submitted_at": optional_utc_text(job.submitted_unix_seconds),
        "started_at": optional_utc_text(job.started_unix_seconds),
        "ended_at": optional_utc_text(job.ended_unix_seconds),
        "is_cancelled": job.is_cancelled,
        "has_own_limit": job.has_own_limit,
        "power_watts": job.power_watts,
        "speed_ratio": None if job.speed_percent is None else job.speed_percent / 100,
        "limited_by": job.limited_by or None,
        "unused_gpu_count": job.unused_gpu_count,
        "unused_seconds": job.unused_seconds,
        "queue_position": job.queue_position,
        "expected_start_at": optional_utc_text(job.expected_start_unix_seconds),
        "time_left_seconds": job.time_left_seconds,
    }
    for key in _JSON_KEYS:  # the other keys appear only with a value
        if key not in row and ((value := getattr(job, key)) or type(value) is int):
            row[key] = value  # type: ignore[literal-required]
    if why := job.coded_why:
        row["why_code"] = why.code
        row["why_fields"] = dict(why.fields)
    if job.requeued_unix_seconds:
        row["requeued_at"] = optional_utc_text(job.requeued_unix_seconds)
    if job.attempt is not None:
        row["run_seconds"] = job.run_seconds
    if job.shared_mebibytes is not None:
        row["shared_gpu_memory_bytes"] = job.shared_mebibytes * _MEBIBYTE
    if job.has_oom_kill:
        row["oom_warning"] = OOM_WARNING
    if job.mean_gpu_percent is not None:
        row["mean_gpu_utilization_ratio"] = job.mean_gpu_percent / 100
    if job.peak_gpu_mebibytes is not None:
        row["peak_gpu_memory_bytes"] = job.peak_gpu_mebibytes * _MEBIBYTE
    if job.training:
        row["training"] = describe_steps(job.training)
    if gpu := job.slowest_gpu:
        row["slowest_gpu"] = {
            "gpu_index": gpu.gpu_index,
            "clock_megahertz": gpu.clock_megahertz,
            "cause": gpu.cause,
        }
    if job.scheduler:
        row["energy_joules"] = job.energy_joules
        row["capped_seconds"] = job.capped_seconds
    return row


def _rank(job: ListedJob) -> tuple[int, bool, bool]:
    is_unreadable = job.phase == Phase.UNREADABLE  # its node may be either end of a move
    is_owner = job.phase not in (Phase.HANDED, JobState.HELD) and not is_unreadable
    return job.epoch, is_owner, is_unreadable


def _text(text: str, characters_max: int) -> str:
    return printable(text[:characters_max])


def _whole(unix_seconds: float | None) -> int | None:
    return None if unix_seconds is None else int(unix_seconds)
