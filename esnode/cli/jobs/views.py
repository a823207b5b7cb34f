"""``esnode job show``, and the tables of ``esnode jobs --local``.

Terms:

- A job is in phase `handed` while it migrates away from a node, and `gone` once it has left.
- The JSON key `trouble` holds an error message, and is empty if there is none.
"""

import datetime
import json
import shlex
import shutil
import sys
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import click

from esnode.base.clock import unix_seconds
from esnode.base.text import UNKNOWN, duration, number, percent_text, size
from esnode.cli.jobs.client import fetch_job
from esnode.cli.jobs.routing import locate_job, with_routing
from esnode.cli.jobs.submit.secrets import without_values
from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.text import echo
from esnode.jobs.model.caller import CALLER_VARIABLES
from esnode.jobs.model.references import expanded_path
from esnode.model.documents.jobs import (
    AnyJob,
    ClusterJob,
    JobDocument,
    JobSummary,
    NodeJobList,
    OtherWorkload,
    ShownJob,
)
from esnode.model.documents.migrations import JobTrace
from esnode.model.job_states import LIVE_JOB_STATES, OPEN_PHASES, JobState, Phase
from esnode.model.routes.migration import JOB_TRACE
from esnode.sdk.jobs.job_search import check_not_held, held_job, whereabouts
from esnode.sdk.jobs.jobs import LISTING_SECONDS, fetch_cluster_jobs, fetch_trace, trace_line
from esnode.views.text.cluster_text import Units, cut
from esnode.views.text.jobs.queue import queue_sentences, with_time_left
from esnode.views.text.jobs.table import JOB_COLUMNS, format_state, job_reason, job_state
from esnode.views.text.jobs.training import progress_text, rate_text, training_columns
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import Column
from esnode.views.text.tables.table import TableStyle, lay_out
from esnode.views.text.text import one_line, table

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

HEADER = tuple(column.name for column in JOB_COLUMNS)
RIGHT = (4, 5)
"""Right-aligned columns."""

_KEPT_FILES = {
    "submission": "code and configuration are kept as submitted",
    "first_start": "code and configuration are kept as they are at the job's first start",
    "never": "the project is not kept, so an edit can reach the job",
}


def _kilojoules(joules: float | None) -> str:
    return UNKNOWN if joules is None else number(joules / 1000, " kJ", 1)


_GPUS: Column[JobSummary | OtherWorkload] = fields.numeric("GPUS", lambda row: len(row["gpus"]))
_USAGE = (
    fields.byte_size("MEMORY", "memory_bytes"),
    fields.watts("WATTS", "power_watts"),
    fields.numeric("ENERGY", "energy_joules", _kilojoules),
    fields.numeric("TOKENS", "tokens"),
    fields.numeric("TOK/J", "tokens_per_joule", partial(number, digits=2)),
)
_CPU = fields.ratio("CPU", "cpu_ratio", write=partial(number, unit="%"))
_RUNNING_COLUMNS: tuple[Column[JobSummary], ...] = (*JOB_COLUMNS[:3], _GPUS, _CPU, *_USAGE)
_OTHER_COLUMNS: tuple[Column[OtherWorkload], ...] = (
    fields.text("OTHER WORKLOADS", "line"),
    _GPUS,
    fields.numeric("PIDS", lambda row: len(row["pids"])),
    *_USAGE,
)


def local_notes(document: NodeJobList, *, is_all: bool, placed: Sequence[ClusterJob]) -> list[str]:
    """Return the lines below the tables: jobs that would start over, and jobs that have left."""
    jobs = document["jobs"]
    notes = [
        one_line(f"warning: {job['name']}: {job['resume_warning']}")
        for job in jobs
        if job.get("resume_warning")
    ]
    listed = {job["id"] for job in placed}
    migrated = [job for job in jobs if job["phase"] == Phase.GONE and job["id"] not in listed]
    if migrated and not is_all and sys.stdout.isatty() and any(map(_is_open, jobs)):
        subject = "1 more was" if len(migrated) == 1 else f"{len(migrated)} more were"
        notes.append(f"{subject} sent to other nodes: `esnode jobs`")
    return notes


def placed_elsewhere(endpoint: AgentEndpoint, document: NodeJobList) -> list[ClusterJob]:
    """Return the unfinished jobs that left this node before their first start."""
    from esnode.client import AgentRefused, AgentUnreachable

    left = {
        job["id"] for job in document["jobs"] if job["phase"] == Phase.GONE and not job["attempt"]
    }
    if not left:
        return []
    try:
        listing = fetch_cluster_jobs(endpoint, is_all=False, timeout_seconds=LISTING_SECONDS)
    except (AgentRefused, AgentUnreachable) as error:
        note(one_line(f"jobs that were placed on other nodes are not listed: {error}"))
        return []
    return [job for job in listing["jobs"] if job["id"] in left]


def _list_table(document: NodeJobList, *, is_all: bool, placed: Sequence[ClusterJob]) -> str:
    jobs = [job for job in document["jobs"] if is_all or _needs_attention(job)]
    if not jobs and not placed:
        others = len(document["jobs"])
        ended = f"; {others} finished or migrated (--all)" if others else ""
        return f"no jobs on this node{ended}. `esnode jobs` lists the jobs of all nodes"
    rows = [job_row(job, job_reason(job)) for job in jobs]
    rows += [
        job_row(job, ": ".join(filter(None, (f"on {job['node_name']}", job["why"]))))
        for job in placed
    ]
    text = table(HEADER, rows, right=RIGHT)
    if not sys.stdout.isatty():
        return text
    return "\n".join(cut(line, shutil.get_terminal_size().columns) for line in text.split("\n"))


class _SampledJob(JobSummary):
    cpu_ratio: float | None


class LocalJobsScreen:
    """Renders this node's jobs. CPU use is the mean since the previous screen."""

    def __init__(self) -> None:
        self._cpu_samples: dict[str, tuple[float, float]] = {}
        """Each job's CPU seconds at the previous screen, and that screen's Unix time."""

    def render(
        self, document: NodeJobList, *, is_all: bool, placed: Sequence[ClusterJob] = ()
    ) -> str:
        """Render the job list, followed by the resource use."""
        error = document["trouble"] and one_line(f"! jobs cannot start: {document['trouble']}")
        blocks = (error, _list_table(document, is_all=is_all, placed=placed), self.usage(document))
        return "\n\n".join(filter(None, blocks))

    def usage(self, document: NodeJobList) -> str:
        """Render the resource use of running jobs, and of GPU workloads that are not jobs."""
        now = unix_seconds()
        before = self._cpu_samples
        jobs = [job for job in document["jobs"] if job["state"] in LIVE_JOB_STATES]
        rows: list[_SampledJob] = [
            {**job, "cpu_ratio": _cpu_ratio(job, before.get(job["id"]), now)} for job in jobs
        ]
        self._cpu_samples = {
            job["id"]: (job["cpu_seconds"], now) for job in jobs if job["cpu_seconds"] is not None
        }
        columns: tuple[Column[JobSummary], ...] = (*_RUNNING_COLUMNS, *training_columns(rows))
        blocks = [lay_out(rows, columns, TableStyle()).text if rows else ""]
        if others := document.get("others"):
            blocks.append(lay_out(others, _OTHER_COLUMNS, TableStyle()).text)
        return "\n\n".join(filter(None, blocks))


@click.command()
@click.argument("job")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@click.option(
    "--with-values",
    is_flag=True,
    help="With --json, print the values of the job's variables, which may be secrets.",
)
@with_routing
@click.pass_context
@exits_on_error
def show(
    ctx: click.Context, job: str, socket_path: str | None, *, as_json: bool, with_values: bool
) -> None:
    """Show the state, resource use and spec of JOB, on any node.

    \b
      esnode job show ticker
    """
    if with_values and not as_json:
        raise click.UsageError("--with-values needs --json")
    located = locate_job(ctx, socket_path, job, with_history=True)
    if located.owner.is_unreachable:  # found through a node that it has left
        check_not_held(control_endpoint(ctx, socket_path), located.id)
    endpoint = located.owner.endpoint
    job_document = fetch_job(endpoint, located.id)
    document: ShownJob = {**job_document, "node_name": located.owner.name or None}
    has_left = document["phase"] == Phase.GONE and document["to_node"]
    trace = _trace(endpoint, document) if has_left else None
    if as_json:
        document = _corrected(document, trace)
        echo(json.dumps(document if with_values else without_values(document)))
        return
    if trace and trace["trouble"]:
        held = held_job(control_endpoint(ctx, socket_path), document["id"])
        facts = _facts_of_untraced(document, trace, held)
    else:
        facts = _brief_facts(document) if sys.stdout.isatty() else job_facts(document)
    for name, value in facts:
        echo(f"{name:<12}{one_line(value)}")
    if trace:
        command = f"esnode job show {document['id']}"
        where = whereabouts(control_endpoint(ctx, socket_path), document["id"], trace, command)
        note(f"the job {one_line(where)}")


def _needs_attention(job: JobSummary) -> bool:
    """Whether `jobs --local` shows the job without `--all`."""
    return _is_open(job) or job["state"] == JobState.INTERRUPTED


def _is_open(job: JobSummary) -> bool:
    return job["phase"] in OPEN_PHASES


def job_row(job: AnyJob, why: str) -> tuple[str, ...]:
    """Build one row of a job table."""
    return (
        *(column.write(job, Units.AUTO) for column in JOB_COLUMNS[:-1]),
        with_time_left(job, why),
    )


def _cpu_ratio(job: JobSummary, before: tuple[float, float] | None, now: float) -> float | None:
    """Return the mean number of busy CPUs since `before`, a pair of CPU seconds and Unix time."""
    if before is None and job["started_at"] is not None:  # first sample: average since start
        before = (0.0, datetime.datetime.fromisoformat(job["started_at"]).timestamp())
    if before is None or job["cpu_seconds"] is None:
        return None
    cpu_seconds_before, sampled_at = before
    if now <= sampled_at:
        return None
    return float(job["cpu_seconds"] - cpu_seconds_before) / (now - sampled_at)


def _trace(endpoint: AgentEndpoint, job: JobDocument) -> JobTrace:
    """Return the trace of a job that has migrated away; `trouble` also holds a failed request."""
    from esnode.client import AgentRefused, AgentUnreachable

    try:
        return fetch_trace(endpoint, job["id"])
    except (AgentRefused, AgentUnreachable) as error:
        return {
            "schema": JOB_TRACE.schema,
            "job": job["id"],
            "name": job["name"],
            "node": None,
            "node_name": job["to_node"],
            "phase": None,
            "result": None,
            "reason": "",
            "trouble": str(error),
        }


def _corrected(job: ShownJob, trace: JobTrace | None) -> ShownJob:
    """Return the JSON keys to replace in an old record, if the job's last node gives no answer."""
    if not trace or not trace["trouble"]:
        return job
    if trace.get("is_cancelled_after_removal"):
        stopped = JobState.STOPPED.value
        return {
            **job,
            "phase": Phase.ENDED.value,
            "state": stopped,
            "result": stopped,
            "is_cancelled": True,
            "reason": trace["trouble"],
        }
    return {**job, "trouble": f"the job's state is unknown; it {trace_line(trace)}"}


def _facts_of_untraced(
    job: ShownJob, trace: JobTrace, held: ClusterJob | None
) -> list[tuple[str, str]]:
    """Return the lines for a job whose last node gives no answer.

    The record is from a node that the job has left, so its state and usage are out of date.
    """
    lasting = ("job", "name", "user", "priority", "submitted")
    facts = [(name, value) for name, value in job_facts(job) if name in lasting]
    state = job_state(held) if held else JobState.UNKNOWN.value
    if trace.get("is_cancelled_after_removal"):
        state = "cancelled"
    return [*facts, ("state", state), ("last node", trace["node_name"] or UNKNOWN)]


def _brief_facts(job: ShownJob) -> list[tuple[str, str]]:
    """Return the lines for a terminal: none that is empty, or that only an operator needs."""
    hidden = {"spec", *(["backup"] if job.get("backup_node") else [])}
    hidden |= {"attempt"} if job["attempt"] <= 1 else set()
    hidden |= set() if job["restarts"] else {"restarts"}
    facts = [
        (name, value) for name, value in job_facts(job) if name not in hidden and value != UNKNOWN
    ]
    if spec := job.get("spec"):
        facts.append(("command", f"{shlex.join(spec['command'])} (--json shows all settings)"))
    return facts


def job_facts(job: ShownJob) -> list[tuple[str, str]]:
    """Return the labelled lines of `job show`."""
    facts: list[tuple[str, str]] = [
        ("job", job["id"]),
        ("name", job["name"]),
        ("state", state_with_reason(job)),
        ("node", job.get("node_name") or "this node"),
        ("attempt", str(job["attempt"])),
        ("user", job["user"]),
        ("priority", UNKNOWN if job["priority"] is None else str(job["priority"])),
        ("submitted", job["submitted_at"] or UNKNOWN),
        ("started", job["started_at"] or UNKNOWN),
        ("ended", job["ended_at"] or UNKNOWN),
        ("run time", duration(job.get("run_seconds"))),
        ("GPUs", ", ".join(job["gpus"]) or f"{job['gpu_count']} requested"),
        ("main pid", UNKNOWN if job["main_pid"] is None else str(job["main_pid"])),
        ("CPU", number(job["cpu_seconds"], " s", 1)),
        ("memory", size(job["memory_bytes"])),
        ("power", number(job["power_watts"], " W")),
        ("energy", number(job["energy_joules"], " J")),
        ("tokens", number(job["tokens"])),
        ("restarts", UNKNOWN if job["restarts"] is None else str(job["restarts"])),
        ("output", size(job["output_bytes"])),
    ]
    facts += _limit_and_log_facts(job)
    facts += _gpu_use_facts(job)

    if job.get("training"):
        facts += [("progress", progress_text(job)), ("speed", rate_text(job))]
    elif job["state"] == JobState.RUNNING and (spec := job.get("spec")) and spec.get("instrument"):
        facts.append(("progress", "no step of a PyTorch optimizer has been reported"))
    if spec := job.get("spec"):
        facts.append(("directory", spec.get("workdir") or _directory_text(job)))
        if account := spec.get("account"):
            facts.append(("account", account))
        if spec.get("notify"):
            facts.append(("notify", "the operator's webhooks get a message when the job ends"))
    if kept := _KEPT_FILES.get(job.get("files_kept_since") or ""):
        facts.append(("files", kept))
    if commit := job.get("submitted_commit"):
        facts.append(("commit", f"{commit} (checked out when the job's files were submitted)"))
    for path in job.get("changed_files") or ():
        facts.append(
            ("warning", f"{path} changed after the submission; the job may have read the change")
        )
    if limit := job.get("power_limit_status"):
        facts.append(("limit", limit))
    if (warning := job.get("oom_warning")) and job["result"] is None:  # else the state names it
        facts.append(("warning", warning))
    if warning := job.get("memory_limit_warning"):
        facts.append(("warning", warning))
    if (checkpoint := job.get("checkpoint")) and checkpoint["summary"]:
        facts.append(("checkpoint", checkpoint["status"]))
        facts += [("warning", text) for text in checkpoint["warnings"]]
    if checkpoint and (added := checkpoint.get("added_arguments")):
        facts.append(("started", f"with the arguments {added}"))
    elif checkpoint and checkpoint.get("added_arguments") == "" and job["attempt"] > 1:
        facts.append(("warning", "started without --resume-args, which matched no checkpoint"))
    verdict = checkpoint.get("verdict") if checkpoint else None
    # A running job that would start over has a `resume_warning` instead.
    if checkpoint and verdict and (verdict != "starts_over" or job["state"] not in LIVE_JOB_STATES):
        reason = checkpoint.get("verdict_reason")
        facts.append(("resume", f"{verdict}: {reason}" if reason else str(verdict)))
    if warning := job.get("resume_warning"):
        facts.append(("warning", warning))
    if job.get("progress_lost"):
        facts.append(("loss", f"{job['progress_lost']} ({job['progress_lost_at']})"))
    if job.get("backup_node"):
        facts.append(("backup", f"on {job['backup_node']}"))
    elif job.get("unprotected_reason"):
        facts.append(("backup", f"unprotected: {job['unprotected_reason']}"))
    if address := job.get("address"):
        facts.append(("address", address))
    if models := job.get("models"):
        facts.append(("serves", f"{', '.join(models)} ({job['engine']})"))
    if job.get("replaces"):
        facts.append(("replaces", f"job {job['replaces']}"))
    if job["exit_code"] is not None or job["exit_signal"] is not None:
        is_signal = job["exit_signal"] is not None
        end = f"signal {job['exit_signal']}" if is_signal else f"code {job['exit_code']}"
        facts.append(("exit", end))
    facts += [("queue", sentence) for sentence in queue_sentences(job)]
    facts += [("waiting", line) for line in job["waits"]]
    if job["trouble"]:
        facts.append(("problem", job["trouble"]))
    variables = spec.get("environment", {}) if spec else {}
    if names := ", ".join(name for name in variables if name not in CALLER_VARIABLES):
        facts.append(("variables", f"{names} (--json --with-values shows their values)"))
    elif job.get("variables_digest"):
        facts.append(("variables", "deleted, because the job cannot start again"))

    # The spec is shown without its environment, whose values may be secret.
    shown = spec and {key: value for key, value in spec.items() if key != "environment"}
    facts.append(("spec", json.dumps(shown)))
    return facts


def _gpu_use_facts(job: ShownJob) -> list[tuple[str, str]]:
    """Return the figures with which a user sizes the next job."""
    if not job["gpu_count"]:
        return []
    ratio = job.get("mean_gpu_utilization_ratio")
    peak_bytes = job.get("peak_gpu_memory_bytes")
    return [
        ("GPU use", UNKNOWN if ratio is None else f"{percent_text(ratio)} on average"),
        ("GPU memory", UNKNOWN if peak_bytes is None else f"{size(peak_bytes)} at its highest"),
    ]


def _limit_and_log_facts(job: ShownJob) -> list[tuple[str, str]]:
    facts = []
    if (seconds := job.get("time_left_seconds")) is not None:
        facts.append(("time left", duration(seconds)))
    if (spec := job.get("spec")) and (path := spec.get("logs", {}).get("copy")):
        facts.append(("log file", expanded_path(path, job["id"], job["name"])))
    return facts


def _directory_text(job: ShownJob) -> str:
    """Describe the directory of a job whose spec names none."""
    directory = job.get("directory")
    if directory and not directory["is_private"]:
        return directory["path"]
    if job.get("are_files_deleted"):
        return "deleted, with the logs"
    if not directory:  # the node's disk does not answer
        return f"jobs/{job['id']}/work in the agent's state directory (private)"
    names = ", ".join(directory["names"]) + (" and more" if directory["has_more"] else "")
    return f"{directory['path']} (private{f', with {names}' if names else ''})"


def state_with_reason(job: JobSummary) -> str:
    """Return "state (reason)", or "state: reason" if the reason has parentheses of its own."""
    return format_state(job, "{}: {}" if "(" in str(job["reason"]) else "{} ({})")
