"""The table of `esnode jobs`."""

from collections.abc import Sequence

from cluster.base import system
from esnode.cli.shared.text import terminal_width
from esnode.model.documents.jobs import ListedJobRow
from esnode.model.job_states import JobState, Phase
from esnode.model.readings.clock_causes import HARDWARE_CAUSES
from esnode.views.text.cluster_text import Units
from esnode.views.text.jobs.queue import (
    position_text,
    queue_columns,
    time_left_columns,
    with_time_left,
)
from esnode.views.text.jobs.table import SHORT, cluster_job_columns
from esnode.views.text.power.cause import limit_source_text
from esnode.views.text.tables.table import TableStyle, lay_out, with_left_out
from esnode.views.text.text import one_line, table

NODE_COLUMN = 2
_WAITING_SHOWN = 15


def job_table(listed_jobs: Sequence[ListedJobRow], *, is_wide: bool = False) -> str:
    """Render the job table; empty if there are no jobs."""
    if not listed_jobs:
        return ""
    listed_jobs = list(map(_with_hardware_cause, listed_jobs))
    width = terminal_width()
    *columns, reason = cluster_job_columns(listed_jobs)
    if width is not None:
        columns += time_left_columns(listed_jobs)
        listed_jobs = [
            {**job, "state": "moving"} if job["state"] == Phase.HANDED else job
            for job in listed_jobs
        ]
    columns += [*queue_columns(listed_jobs), reason]
    if "node_name" not in listed_jobs[0]:
        del columns[NODE_COLUMN]
    if all(job.get("scheduler") == "kubernetes" for job in listed_jobs):  # a pod's id has its name
        columns = [column for column in columns if column.name != "NAME"]

    # The last column holds the reason. On a terminal, it is left out if no job has one.
    if width is not None and not is_wide:
        style = TableStyle(width=width)
        shown = columns if any(job["why"] for job in listed_jobs) else columns[:-1]
        if len({job["priority"] for job in listed_jobs}) == 1:
            shown = [column for column in shown if column.name != "PRIO"]
        rows_shown = _without_long_queue(listed_jobs)
        text = with_left_out(lay_out(rows_shown, shown, style), style)
        return "\n".join(filter(None, (text, _next_step(listed_jobs, len(rows_shown)))))

    # Piped or wide output is never shortened.
    rows = [
        [
            *(column.write(job, Units.AUTO) for column in columns[:-1]),
            with_time_left(job, job["why"]) if width is None else job["why"],
        ]
        for job in listed_jobs
    ]
    header = [column.name for column in columns]
    right = [
        index for index, column in enumerate(columns) if column.is_right and column.name != "AGE"
    ]
    return table(header, rows, right=right)


def _with_hardware_cause(job: ListedJobRow) -> ListedJobRow:
    """Give a reason to a job that the hardware throttles, whose speed is unknown."""
    gpu = job.get("slowest_gpu")
    if not gpu or gpu["cause"] not in HARDWARE_CAUSES:
        return job
    clock = f"GPU {gpu['gpu_index']} runs at {gpu['clock_megahertz']:,} MHz"
    cause = f"{clock}, throttled by {limit_source_text(gpu['cause'])}"
    return {**job, "why": "; ".join(filter(None, (cause, job["why"])))}


def _without_long_queue(jobs: Sequence[ListedJobRow]) -> list[ListedJobRow]:
    """Keep the front of the queue, and each user's first waiting job."""
    waiting = [job for job in jobs if job.get("queue_position") or job["state"] == JobState.HELD]
    firsts = {job["user"]: job for job in reversed(waiting)}
    hidden = {job["id"] for job in waiting[_WAITING_SHOWN:] if job is not firsts[job["user"]]}
    return [job for job in jobs if job["id"] not in hidden]


def _next_step(jobs: Sequence[ListedJobRow], shown_count: int) -> str:
    """Return one command that says more about the waiting jobs; empty if none waits."""
    if hidden_count := len(jobs) - shown_count:
        return f"{hidden_count} more waiting: `esnode jobs --wide` lists them"
    user = system.user_name()
    own = next((job for job in jobs if job.get("queue_position") and job["user"] == user), None)
    if own is None:
        return ""
    command = f"esnode job show {own['id'][-SHORT:]}"
    return one_line(f"{own['name']} is {position_text(own)}: `{command}` says why it waits")
