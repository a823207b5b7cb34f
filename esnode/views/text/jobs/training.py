"""A job's steps, as table columns and as sentences.

A job that reports its training steps has a `training` object in its row.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from esnode.base.text import UNKNOWN, duration, number
from esnode.model.documents.jobs import AnyJob, ClusterJob, TrainingProgress
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import Column


def figure(value: float | None) -> str:
    """Format a rate with three significant digits."""
    if value is None:
        return UNKNOWN
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _field(read: Callable[[TrainingProgress], float | None]) -> Callable[[AnyJob], float | None]:
    """Return a function that reads one field of a job's `training` object."""
    return lambda job: read(training) if (training := job.get("training")) else None


def _done_percent(job: AnyJob) -> int | None:
    """Rounded down, so that only a finished job shows 100%."""
    training = job.get("training")
    if not training or not training["last_step"]:
        return None
    return int(min(100, 100 * training["step"] // training["last_step"]))


_RATES = (
    fields.numeric(
        "STEPS/S", _field(lambda training: training["steps_per_second"]), figure, keeps=8
    ),
    fields.numeric("J/STEP", _field(lambda training: training["joules_per_step"]), figure, keeps=6),
)
_PROGRESS = (
    fields.numeric("DONE", _done_percent, partial(number, unit="%"), keeps=6),
    fields.seconds(
        "LEFT", _field(lambda training: training["remaining_seconds"]), write=duration, keeps=7
    ),
)


def training_columns(jobs: Sequence[AnyJob]) -> tuple[Column[AnyJob], ...]:
    """Return the columns for which at least one job can have a value."""
    if any(_done_percent(job) is not None for job in jobs):
        return (*_RATES, *_PROGRESS)
    return _RATES if any(job.get("training") for job in jobs) else ()


def progress_text(job: AnyJob) -> str:
    """Describe the step of a job that counts steps, and the remaining time."""
    if not (training := job.get("training")):
        return UNKNOWN
    text = f"step {training['step']:,}"
    if training["last_step"]:
        text += f" of {training['last_step']:,} ({_done_percent(job)}%)"
    if training["remaining_seconds"] is not None:
        text += f", about {duration(training['remaining_seconds'])} left"
    return text


def rate_text(job: AnyJob) -> str:
    """Describe the speed of a job that counts steps, or its stall."""
    if not (training := job.get("training")):
        return UNKNOWN
    if training["stalled_seconds"] is not None:
        busy = ", although its GPUs are busy" if training["is_busy"] else ""
        return f"no step for {duration(training['stalled_seconds'])}{busy}"
    if training["steps_per_second"] is None:
        return "training has finished" if _done_percent(job) == 100 else "not timed yet"
    text = f"{figure(training['steps_per_second'])} steps/s"
    if training["joules_per_step"] is not None:
        text += f", {figure(training['joules_per_step'])} J per step"
    if overdue := overdue_text(job):
        text += f"; {overdue}"
    return text


def overdue_text(job: AnyJob) -> str:
    """Give the age of the last step if the next step is overdue; otherwise empty."""
    age_seconds = (
        training.get("last_step_age_seconds") if (training := job.get("training")) else None
    )
    return "" if age_seconds is None else f"last step {duration(age_seconds)} ago"


def is_stalled(job: AnyJob) -> bool:
    """Whether the job's steps have stopped."""
    training = job.get("training")
    return training is not None and training["stalled_seconds"] is not None


def training_lines(job: ClusterJob) -> Iterator[str]:
    """Yield what `why` says about a job that counts steps."""
    yield f"{job['name']} on {job['node_name']} is at {progress_text(job)}: {rate_text(job)}."
    if is_stalled(job):
        yield (
            "The job may be hung, for example while one rank waits for another, or be in a long "
            "evaluation. Check its log; esnode does not stop a job for this."
        )
