"""The wire format of job listings, and merging across nodes.

Exposes only what `GET /v1/jobs` shows publicly: no command and no environment.

To add a column, append a field to `ListedJob`, and set it in `listed`. A field with the name of a
key of `ListedJobRow` appears in the JSON documents by itself.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields
from itertools import islice, zip_longest
from typing import Annotated, NamedTuple

from cluster.base.codec import Document, Value, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import U64_MAX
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
from esnode.jobs.model.gpu_use import GpuUseTotals
from esnode.jobs.model.records import Result
from esnode.model.documents.jobs import HeldJobBackup, ListedJobRow
from esnode.model.job_states import LIVE_PHASES, OPEN_PHASES, JobState, Phase
from esnode.model.readings.clock_causes import SlowestGpu

RESPONSE_BYTES_MAX = 56 * 1024
"""A response must fit in one document: a few hundred jobs."""
RESPONSE_JOBS_MAX = 1000
_NAME_CHARACTERS_MAX = 256
_NUMBER_MAX = 2**32
_UNIX_SECONDS_MAX = 2**37
"""Keeps timestamps within the range of printable dates."""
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


_QUEUE_HEAD_COUNT = 50
_WAITING_PHASES = frozenset(OPEN_PHASES) - frozenset(LIVE_PHASES)


class JobListRequest(NamedTuple):
    """Asks a node for its jobs."""

    is_all: Annotated[bool, FLAG]
    """Include the ended jobs."""
    job_id: Annotated[str, _NAME] = ""
    """Leave out esnode's other jobs."""
    user: Annotated[str, _NAME] = ""
    """Leave out other users' jobs."""


class JobList(NamedTuple):
    """A node's jobs."""

    own: Annotated[tuple[ListedJob, ...], array(Form(_read_own, _row))]
    more_count: Annotated[int, number()]
    """Jobs omitted because of the size limit."""
    scheduled: Annotated[tuple[ListedJob, ...], array(Form(_read_scheduled, _row))] = ()
    """The jobs of Slurm or Kubernetes."""
    more_waiting_count: Annotated[int, number()] = 0
    """How many of the omitted jobs are queued."""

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


def select(
    views: Iterable[JobView],
    *,
    is_all: bool,
    scheduled: Sequence[ListedJob] = (),
    with_usage: Callable[[ListedJob], ListedJob] = lambda job: job,
) -> JobList:
    """Return the jobs that fit in a response, and count the others.

    Running jobs come first, then queued jobs (next first), then interrupted jobs or, with
    `is_all`, all ended jobs (newest first). Migrated jobs are listed by their destination.
    """
    live = []
    waiting = []
    ended = []
    for view in views:
        phase = view.job.phase
        if phase in LIVE_PHASES:
            live.append(view)
        elif phase in OPEN_PHASES:
            waiting.append(view)
        elif phase is Phase.ENDED and (is_all or view.job.result is Result.INTERRUPTED):
            ended.append(view)

    waiting.sort(key=lambda view: view.standing.position if view.standing else math.inf)

    # `scheduled` holds the jobs of Slurm or Kubernetes.
    current = [job for job in scheduled if job.phase != Phase.ENDED]
    past = [job for job in scheduled if job.phase == Phase.ENDED]
    candidates: list[JobView | ListedJob] = [*live, *current, *waiting, *past, *reversed(ended)]
    first_count = len(live) + len(current) + min(len(waiting), _QUEUE_HEAD_COUNT)
    selected = {}
    size = 0
    for index in islice(_by_importance(candidates, first_count), RESPONSE_JOBS_MAX):
        entry = candidates[index]
        job = with_usage(entry if isinstance(entry, ListedJob) else listed(entry))
        size += len(encode_document(_row(job)))
        if size > RESPONSE_BYTES_MAX:
            break
        selected[index] = job
    jobs = [selected[index] for index in sorted(selected)]
    listed_waiting = sum(not job.scheduler and job.phase in _WAITING_PHASES for job in jobs)
    return JobList.of(jobs, len(candidates) - len(jobs), len(waiting) - listed_waiting)


def _by_importance(candidates: Sequence[JobView | ListedJob], first_count: int) -> Iterator[int]:
    """Yield the indices in the order in which jobs get room.

    After the first jobs, each user's waiting and ended jobs take turns. Otherwise one user's sweep
    would remove every other job from the list.
    """
    yield from range(first_count)
    kinds: dict[tuple[object, bool], list[int]] = {}
    for index, entry in enumerate(candidates[first_count:], first_count):
        job = entry if isinstance(entry, ListedJob) else entry.job
        user = job.user if isinstance(job, ListedJob) else job.owner.uid
        kinds.setdefault((user, job.phase == Phase.ENDED), []).append(index)
    yield from (
        index for turn in zip_longest(*kinds.values()) for index in turn if index is not None
    )


def listed(view: JobView) -> ListedJob:
    """Return the public fields of a job."""
    job = view.job
    spec = view.job.spec
    reason = view.error or "".join(view.waits[:1]) or job.public_reason
    own_limit = view.power_limit_status if job.is_live else ""
    reason = "; ".join(filter(None, (reason, own_limit)))
    if len(reason) > REASON_CHARACTERS_MAX:
        reason = f"{reason[: REASON_CHARACTERS_MAX - 3].rsplit(' ', 1)[0]}..."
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
        why=_text(reason, REASON_CHARACTERS_MAX),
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
