"""A job's position, expected start and time left, and the folding of a sweep's rows."""

import math
import re
from collections.abc import Sequence
from datetime import datetime
from typing import cast

from esnode.base.clock import unix_seconds
from esnode.base.text import duration
from esnode.model.documents.jobs import AnyJob, JobDocument
from esnode.model.hidden_names import HIDDEN
from esnode.model.job_states import JobState, Phase
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

_FOLDED_JOBS_MIN = 4
_NUMBER = re.compile(r"\d+(\.\d+)?(e-?\d+)?")

TIME_LEFT_COLUMN: Column[AnyJob] = fields.seconds(
    "TIME_LEFT", "time_left_seconds", write=duration, keeps=9
)


def time_left_columns(jobs: Sequence[AnyJob]) -> list[Column[AnyJob]]:
    """Return the column if some job has a limit."""
    has_limit = any(job.get("time_left_seconds") is not None for job in jobs)
    return [TIME_LEFT_COLUMN] if has_limit else []


def with_time_left(job: AnyJob, reason: str) -> str:
    """Add the time left to a reason, for a table whose columns scripts count."""
    if (seconds := job.get("time_left_seconds")) is None:
        return reason
    return "; ".join(filter(None, (reason, f"time left: {duration(seconds)}")))


def fold_sweeps[Job: AnyJob](jobs: Sequence[Job]) -> tuple[list[Job], dict[str, int]]:
    """Keep the first job of each sweep; also return how many more each stands for, by job ID.

    A sweep is one user's jobs in the same state, whose names differ only in their numbers.
    Running jobs keep their rows, because each has its own figures. Jobs that ended in different
    ways, as with different exit codes, are different sweeps.
    """
    sweeps: dict[object, list[Job]] = {}
    for job in jobs:
        sweeps.setdefault(_sweep_of(job), []).append(job)
    shown = []
    more_counts = {}
    for job in jobs:
        key = _sweep_of(job)
        sweep = sweeps[key]
        if key is None or len(sweep) < _FOLDED_JOBS_MIN:
            shown.append(job)
        elif job is sweep[0]:
            shown.append(_standing_for(sweep))
            more_counts[job["id"]] = len(sweep) - 1
    return shown, more_counts


def _standing_for[Job: AnyJob](sweep: Sequence[Job]) -> Job:
    """Return a sweep's first job. Its reason says so if it is not that of all the others."""
    first = sweep[0]
    if all(_reason_of(job) == _reason_of(first) for job in sweep):
        return first
    return cast("Job", {**first, "why": f"reasons differ; {first['name']}: {_reason_of(first)}"})


def _reason_of(job: AnyJob) -> str:
    return str(job.get("why", ""))


def _sweep_of(job: AnyJob) -> tuple[object, ...] | None:
    if job.get("scheduler") or job.get("phase") not in (Phase.QUEUED, Phase.ENDED, JobState.HELD):
        return None
    if job["name"] == HIDDEN:  # such jobs may belong to anyone
        return None
    stem = _NUMBER.sub("0", job["name"])
    node = job.get("node") if job["state"] == JobState.HELD else None
    state = job["state"], job.get("last_state"), job.get("is_cancelled")
    end = re.split("[:;]", _reason_of(job))[0] if job["phase"] == Phase.ENDED else None
    return job["user"], stem, state, job["gpu_count"], node, end


def start_unix_seconds(job: AnyJob) -> float | None:
    """Return the expected start, rounded up to a minute because it is shown as a bound."""
    if not (moment := job.get("expected_start_at")):
        return None
    return math.ceil(datetime.fromisoformat(moment).timestamp() / 60) * 60


def start_text(job: AnyJob) -> str:
    """Return the expected start in local time, with its zone; empty if unknown."""
    if (seconds := start_unix_seconds(job)) is None:
        return ""
    start = datetime.fromtimestamp(seconds).astimezone()
    is_today = start.date() == datetime.fromtimestamp(unix_seconds()).astimezone().date()
    return f"{start:%H:%M %Z}" if is_today else f"{start:%Y-%m-%d %H:%M %Z}"


def queue_columns(jobs: Sequence[AnyJob]) -> list[Column[AnyJob]]:
    """Return the columns for which some job has a value."""
    columns: list[Column[AnyJob]] = []
    if any(job.get("queue_position") for job in jobs):
        columns.append(fields.numeric("POS", "queue_position", keeps=ALWAYS))
    if any(job.get("expected_start_at") for job in jobs):
        columns.append(fields.text("START", start_text, keeps=9))
    return columns


def position_text(job: AnyJob) -> str:
    """Complete "the job is ..."; empty if the job has no position."""
    if not (position := job.get("queue_position")):
        return ""
    return "next in the queue" if position == 1 else f"number {position} in the queue"


def queue_sentences(job: JobDocument) -> list[str]:
    """Say where a waiting job stands and when it should start; empty for any other job."""
    position = position_text(job)
    held = job.get("held_gpus")
    if not position or held is None:
        return []
    own_count = sum(row["gpu_count"] for row in held if row["user"] == job["user"])
    shares = f"{job['user']} holds {own_count} {'GPU' if own_count == 1 else 'GPUs'}"
    if (limit := job.get("user_gpu_limit")) is not None:
        shares += f", and may hold {limit} at a time"
    elif other := next((row for row in held if row["user"] != job["user"]), None):
        shares += f", and {other['user']} holds {other['gpu_count']}"
    detail = f": {shares}" if held or limit is not None else ""
    sentences = [f"{job['name']} is {position}{detail}."]
    if start := start_text(job):
        sentences.append(f"Time limits let it start by {start}, unless a later job goes first.")
    return sentences
