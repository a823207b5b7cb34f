"""The wire format of job listings, and merging across nodes.

Exposes only what `GET /v1/jobs` shows publicly: no command and no environment.

A job is sent as a *row*, a tuple whose fields are identified by position. Newer agents append
fields, and trailing fields without a value are omitted, so that agents of all versions understand
each other. The positions are:

- 0-11: ID, epoch, phase, state, name, user, reason, priority, GPU count and three times.
- 12-14: scheduler, energy and capped time.
- 15-17: power, speed and `is_cancelled`.
- 18: `has_own_limit`.
- 19-21: the slowest GPU's index, clock and cause.
- 22-23: `is_demand_assumed` and `is_speed_measured`.
- 24-31: the training progress.
- 32-34: `limited_by` and the unused GPUs.
- 35-36: the position in the queue, and the expected start.
- 37: the time left.
- 38: `has_oom_kill`.
- 39-40: the mean utilization and the peak memory.
- 41-42: the number of attempts, and their total run time.
- 43: the GPU memory that a shared job has declared.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.structs import dataclass, replace
from cluster.migration.messages import REASON_CHARACTERS_MAX, printable
from cluster.migration.ownership import read_epoch, read_job
from esnode.base.oom import OOM_WARNING
from esnode.base.times import optional_utc_text
from esnode.jobs.document import JobView, describe_steps, state_word
from esnode.jobs.inventory.pace import Training
from esnode.jobs.model.gpu_use import GpuUseTotals
from esnode.jobs.model.records import Result
from esnode.model.documents.jobs import HeldJobBackup, ListedJobRow
from esnode.model.job_states import LIVE_PHASES, OPEN_PHASES, JobState, Phase
from esnode.model.readings.clock_causes import SlowestGpu

Node = TypeVar("Node")

RESPONSE_BYTES_MAX = 56 * 1024
"""A response must fit in one document: a few hundred jobs."""
RESPONSE_JOBS_MAX = 1000
_NAME_CHARACTERS_MAX = 256
_NUMBER_MAX = 2**32
_UNIX_SECONDS_MAX = 2**37
"""Keeps timestamps within the range of printable dates."""
_FORMAT = 1
_COMMON_FIELDS = 12
_USAGE_FIELD = 15
_CAUSES_FIELD = 32
"""Where `limited_by` and the unused GPUs begin, after the fields of `training`."""
_QUEUE_FIELD = 35
_MEBIBYTE = 1024**2
_MILLIONTHS = 10**6
"""The codec has no floats, so a fractional value is sent as a whole number of millionths."""
_FIGURE_MAX = 2**62


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedJob:
    """A job in a list. Times are whole seconds of the Unix clock."""

    job: str
    epoch: int
    """Increases whenever the job changes its node."""
    phase: str
    state: str
    """The state as displayed to users."""
    name: str
    user: str
    priority: int | None
    gpu_count: int | None
    submitted_unix_seconds: int | None
    started_unix_seconds: int | None
    ended_unix_seconds: int | None
    why: str
    """The error, else the pending reason, else the reason for the current state."""
    scheduler: str = ""
    """``slurm`` or ``kubernetes``. Such a job has one row per node, and its power priority."""
    energy_joules: int | None = None
    capped_seconds: int | None = None
    power_watts: int | None = None
    """The draw of the job's GPUs."""
    speed_percent: int | None = None
    """Relative to the speed without a power cap."""
    is_cancelled: bool = False
    has_own_limit: bool | None = None
    """Whether the job runs with a power limit that it asked for; None if unknown."""
    slowest_gpu: SlowestGpu | None = None
    throttled_clock_percent: int | None = None
    """The lowest clock that heat or the hardware throttles; not sent to peers."""
    is_demand_assumed: bool = False
    """The job was never seen without a cap, so its speed estimate assumes a default power
    demand.
    """
    gpu_uuids: tuple[str, ...] = ()
    """Of a running job of this node; not sent to peers."""
    is_speed_measured: bool = False
    """The speed comes from measurements of this job at different power limits."""
    training: Training | None = None
    limited_by: str = ""
    """The source of the lowest power limit of a job that is capped."""
    unused_gpu_count: int | None = None
    unused_seconds: int | None = None
    """How long the job has left its GPUs idle; None if unknown, or if the agent is older."""
    stopped_state: str = ""
    """The last state of a stopped job that is known only from its backup; not sent to peers."""
    last_state: str = ""
    """The same for any job that is known only from its backup, if the backup shows the state."""
    backup: HeldJobBackup | None = None
    """Only for a job that is known only from its backup; not sent to peers."""
    queue_position: int | None = None
    expected_start_unix_seconds: int | None = None
    time_left_seconds: int | None = None
    has_oom_kill: bool = False
    mean_gpu_percent: int | None = None
    """The mean utilization of an ended job's GPUs."""
    peak_gpu_mebibytes: int | None = None
    """The most memory that an ended job used on one GPU."""
    attempt: int | None = None
    """The number of starts on all nodes; None before the second start."""
    run_seconds: int | None = None
    """The total run time of an ended job. Agents of 0.12.0 send it only after several attempts."""
    shared_mebibytes: int | None = None
    """The GPU memory that a shared job has declared."""


def select(
    views: Iterable[JobView],
    *,
    is_all: bool,
    scheduled: Sequence[ListedJob] = (),
    with_usage: Callable[[ListedJob], ListedJob] = lambda job: job,
) -> tuple[list[ListedJob], int]:
    """Return the jobs that fit in a response and the number omitted.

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

    waiting.sort(key=lambda view: view.standing.position if view.standing else 0)

    # `scheduled` holds the jobs of Slurm or Kubernetes.
    current = [job for job in scheduled if job.phase != Phase.ENDED]
    past = [job for job in scheduled if job.phase == Phase.ENDED]
    candidates: list[JobView | ListedJob] = [*live, *current, *waiting, *past, *reversed(ended)]
    selected = []
    size = 0
    for entry in candidates[:RESPONSE_JOBS_MAX]:
        job = with_usage(entry if isinstance(entry, ListedJob) else listed(entry))
        size += len(encode_document(_row(job)))
        if size > RESPONSE_BYTES_MAX:
            break
        selected.append(job)
    return selected, len(candidates) - len(selected)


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
        training=view.training,
        time_left_seconds=view.time_left_seconds,
        gpu_uuids=job.gpus if job.is_live and not view.is_settling else (),
        queue_position=view.standing.position if view.standing else None,
        expected_start_unix_seconds=_whole(view.standing.start_unix_seconds)
        if view.standing
        else None,
    )


def encode_job_list(jobs: Sequence[ListedJob], more_count: int) -> bytes:
    """Encode a job list response. Scheduler jobs come last."""
    own = tuple(_row(job) for job in jobs if not job.scheduler)
    scheduled = tuple(_row(job) for job in jobs if job.scheduler)
    return encode_document((_FORMAT, own, more_count, *([scheduled] if scheduled else [])))


def decode_job_list(data: bytes) -> tuple[list[ListedJob], int]:
    """Decode a job list response. Raises `Malformed`."""
    match decode_document(data):
        case (1, tuple(rows), int() as more_count, *rest) if 0 <= more_count < _NUMBER_MAX:
            scheduled = rest[0] if rest and isinstance(rest[0], tuple) else ()
            return [*map(_read_row, rows), *map(_read_scheduler_row, scheduled)], more_count
        case _:
            raise Malformed("malformed job list")


def merge_job_lists(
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


def describe_listed(one: ListedJob) -> ListedJobRow:
    """Describe a listed job, as a reduced form of the local job summary."""
    job = one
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
    if job.stopped_state:
        row["stopped_state"] = job.stopped_state
    if job.last_state:
        row["last_state"] = job.last_state
    if job.attempt is not None:
        row["attempt"] = job.attempt
    if job.attempt is not None or job.run_seconds is not None:
        row["run_seconds"] = job.run_seconds
    if job.shared_mebibytes is not None:
        row["shared_gpu_memory_bytes"] = job.shared_mebibytes * _MEBIBYTE
    if job.backup:
        row["backup"] = job.backup
    if job.has_oom_kill:
        row["oom_warning"] = OOM_WARNING
    if job.mean_gpu_percent is not None:
        row["mean_gpu_utilization_ratio"] = job.mean_gpu_percent / 100
    if job.peak_gpu_mebibytes is not None:
        row["peak_gpu_memory_bytes"] = job.peak_gpu_mebibytes * _MEBIBYTE
    if job.is_demand_assumed:
        row["is_demand_assumed"] = True
    if job.is_speed_measured:
        row["is_speed_measured"] = True
    if job.training:
        row["training"] = describe_steps(job.training)
    if gpu := job.slowest_gpu:
        row["slowest_gpu"] = {
            "gpu_index": gpu.gpu_index,
            "clock_megahertz": gpu.clock_megahertz,
            "cause": gpu.cause,
        }
    if job.scheduler:
        row["scheduler"] = job.scheduler
        row["energy_joules"] = job.energy_joules
        row["capped_seconds"] = job.capped_seconds
    return row


def _rank(job: ListedJob) -> tuple[int, bool]:
    return job.epoch, job.phase not in (Phase.HANDED, JobState.HELD)


def _row(job: ListedJob) -> tuple[str | int | None, ...]:
    """Encode positionally; new fields may only be appended."""
    row = _short_row(job)
    queue: tuple[int | None, ...] = (job.queue_position, job.expected_start_unix_seconds)
    gpu_use = (job.mean_gpu_percent, job.peak_gpu_mebibytes)
    attempts: tuple[int | None, ...] = (job.attempt, job.run_seconds)
    if job.shared_mebibytes is not None:
        attempts = (*attempts, job.shared_mebibytes)
    if any(value is not None for value in attempts):
        queue = (*queue, job.time_left_seconds, job.has_oom_kill, *gpu_use, *attempts)
    elif gpu_use != (None, None):
        queue = (*queue, job.time_left_seconds, job.has_oom_kill, *gpu_use)
    elif job.has_oom_kill:
        queue = (*queue, job.time_left_seconds, True)
    elif job.time_left_seconds is not None:
        queue = (*queue, job.time_left_seconds)
    elif not job.queue_position:
        queue = ()
    if not job.limited_by and job.unused_seconds is None and not queue:
        return row
    padding = (None,) * (_CAUSES_FIELD - len(row))
    return (*row, *padding, job.limited_by, job.unused_gpu_count, job.unused_seconds, *queue)


def _short_row(job: ListedJob) -> tuple[str | int | None, ...]:
    """Encode the fields before `_CAUSES_FIELD`, without trailing defaults.

    Groups of fields follow the common ones: the scheduler's, the usage, the job's own limit, the
    slowest GPU, the assumed demand, and the measurements. A group is sent if it or any later group
    has a value, so the row is built from its end.
    """
    usage = (job.power_watts, job.speed_percent, job.is_cancelled or None)
    tail: tuple[str | int | None, ...] = job.slowest_gpu or ()
    measured: tuple[int | None, ...] = ()
    if job.is_speed_measured or job.training:
        measured = (job.is_speed_measured, *training_fields(job.training))
    if job.is_demand_assumed or measured:
        tail = (*(tail or (None, None, None)), job.is_demand_assumed, *measured)
    from_own_limit = (job.has_own_limit, *tail) if job.has_own_limit is not None or tail else ()
    needs_usage = any(value is not None for value in (*usage, *from_own_limit))
    needs_scheduler = job.scheduler or needs_usage
    return (
        job.job,
        job.epoch,
        job.phase,
        job.state,
        job.name,
        job.user,
        job.why,
        job.priority,
        job.gpu_count,
        job.submitted_unix_seconds,
        job.started_unix_seconds,
        job.ended_unix_seconds,
        *((job.scheduler, job.energy_joules, job.capped_seconds) if needs_scheduler else ()),
        *(usage if needs_usage else ()),
        *from_own_limit,
    )


def training_fields(training: Training | None) -> tuple[int | None, ...]:
    """Encode a training's progress as bounded integers."""

    def whole(value: float | None, scale: int = 1) -> int | None:
        return None if value is None else min(round(value * scale), _FIGURE_MAX - 1)

    if training is None:
        return ()
    return (
        whole(training.step),
        whole(training.last_step),
        whole(training.steps_per_second, _MILLIONTHS),
        whole(training.joules_per_step, _MILLIONTHS),
        whole(training.remaining_seconds),
        whole(training.stalled_seconds),
        training.is_busy,
        whole(training.last_step_age_seconds),
    )


def read_training(values: Sequence[object]) -> Training | None:
    """Decode the result of `training_fields`."""

    def fraction(value: object) -> float | None:
        millionths = _read_number(value, _FIGURE_MAX)
        return None if millionths is None else millionths / _MILLIONTHS

    match values:
        case (int() as step, last_step, rate, joules, remaining, stalled, bool() as is_busy, *more):
            return Training(
                step=_read_number(step, _FIGURE_MAX) or 0,
                last_step=_read_number(last_step, _FIGURE_MAX),
                steps_per_second=fraction(rate),
                joules_per_step=fraction(joules),
                remaining_seconds=_read_number(remaining, _FIGURE_MAX),
                stalled_seconds=_read_number(stalled, _FIGURE_MAX),
                is_busy=is_busy,
                last_step_age_seconds=_read_number(more[0], _FIGURE_MAX) if more else None,
            )
        case _:
            return None


def _read_scheduler_row(row: object) -> ListedJob:
    match row[_COMMON_FIELDS:] if isinstance(row, tuple) else ():
        case (str() as scheduler, joules, seconds, *_) if scheduler:
            return replace(
                _read_row(row, lambda job: _text(job, 2 * _NAME_CHARACTERS_MAX)),
                scheduler=_text(scheduler, _NAME_CHARACTERS_MAX),
                energy_joules=_read_number(joules, _NUMBER_MAX**2),
                capped_seconds=_read_number(seconds),
            )
        case _:
            raise Malformed("malformed scheduler job entry")


def _read_row(row: object, read_id: Callable[[str], str] = read_job) -> ListedJob:
    match row:
        case (
            str() as job, int() as epoch, str() as phase, str() as state, str() as name,
            str() as user, str() as reason, priority, gpu_count, submitted, started, ended, *_,
        ):  # fmt: skip
            padded = (*row[_USAGE_FIELD:], None, None, None)  # trailing defaults are not sent
            # `later` starts at position 18; see the table at the top of the file.
            watts, speed, is_cancelled, *later = padded
            source, unused_count, unused_seconds, *_ = (*row[_CAUSES_FIELD:], None, None, None)
            position, expected_start, time_left, *last = (*row[_QUEUE_FIELD:], None, None, None)
            gpu_percent, gpu_mebibytes, *_ = (*last[1:], None, None)
            attempt, run_seconds, shared_mebibytes, *_ = (*last[3:], None, None, None)
            return ListedJob(
                job=read_id(job),
                epoch=read_epoch(epoch),
                phase=_text(phase, _NAME_CHARACTERS_MAX),
                state=_text(state, _NAME_CHARACTERS_MAX),
                name=_text(name, _NAME_CHARACTERS_MAX),
                user=_text(user, _NAME_CHARACTERS_MAX),
                why=_text(reason, REASON_CHARACTERS_MAX),
                priority=_read_number(priority),
                gpu_count=_read_number(gpu_count),
                submitted_unix_seconds=_read_number(submitted, _UNIX_SECONDS_MAX),
                started_unix_seconds=_read_number(started, _UNIX_SECONDS_MAX),
                ended_unix_seconds=_read_number(ended, _UNIX_SECONDS_MAX),
                power_watts=_read_number(watts),
                speed_percent=_read_number(speed, 101),
                is_cancelled=is_cancelled is True,
                has_own_limit=_read_flag(*later),
                slowest_gpu=_read_slowest_gpu(later[1:]),
                is_demand_assumed=bool(_read_flag(*later[4:])),
                is_speed_measured=bool(_read_flag(*later[5:])),
                training=read_training(later[6:]),
                limited_by=_text(source, _NAME_CHARACTERS_MAX) if isinstance(source, str) else "",
                unused_gpu_count=_read_number(unused_count),
                unused_seconds=_read_number(unused_seconds),
                queue_position=_read_number(position),
                time_left_seconds=_read_number(time_left),
                has_oom_kill=bool(_read_flag(*last)),
                mean_gpu_percent=_read_number(gpu_percent, 101),
                peak_gpu_mebibytes=_read_number(gpu_mebibytes),
                attempt=_read_number(attempt),
                run_seconds=_read_number(run_seconds),
                shared_mebibytes=_read_number(shared_mebibytes),
                expected_start_unix_seconds=_read_number(expected_start, _UNIX_SECONDS_MAX),
            )
        case _:
            raise Malformed("malformed job list entry")


def _read_flag(value: object = None, *later: object) -> bool | None:
    return value if isinstance(value, bool) else None


def _read_slowest_gpu(values: Sequence[object]) -> SlowestGpu | None:
    match values:
        case (int() as index, int() as megahertz, str() as cause, *_):
            return SlowestGpu(index, megahertz, _text(cause, _NAME_CHARACTERS_MAX))
        case _:
            return None


def _read_number(value: object, limit: int = _NUMBER_MAX) -> int | None:
    if value is None:
        return None
    if type(value) is not int or not 0 <= value < limit:
        raise Malformed("invalid number in job list entry")
    return value


def _text(text: str, characters_max: int) -> str:
    return printable(text[:characters_max])


def _whole(unix_seconds: float | None) -> int | None:
    return None if unix_seconds is None else int(unix_seconds)
