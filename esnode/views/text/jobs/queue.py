"""A job's position, expected start and time left, and the reason of a sweep's row."""

import math
from collections.abc import Sequence
from datetime import datetime

from esnode.base.clock import unix_seconds
from esnode.base.text import duration
from esnode.model.documents.jobs import AnyJob, JobDocument, ListedJobRow
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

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


def sweep_reason(job: ListedJobRow, reason: str) -> str:
    """Mark the reason of a sweep's first job if it is not that of all the others."""
    return f"reasons differ; {job['name']}: {reason}" if job.get("do_reasons_differ") else reason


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
