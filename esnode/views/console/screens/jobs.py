"""The Jobs & Migrations screen, and the log of one job.

A row with a `scheduler` field is a Slurm job or a pod, which esnode cannot stop and has no log of.
"""

from collections.abc import Hashable, Iterator
from typing import NotRequired, TypedDict, cast

from cluster.base.members import RESPONDING_STATES
from cluster.base.structs import replace
from cluster.migration.causes import Cause
from cluster.migration.effects import MigrationStep
from esnode.jobs.migration.step_names import step_text
from esnode.model.documents.jobs import AnyJob, JobSummary
from esnode.model.documents.migrations import MigrationList
from esnode.model.job_states import PAST_PHASES
from esnode.views.console.intents import Route, RowKey, RunCommand, Subject
from esnode.views.console.job_output import JobOutput
from esnode.views.console.panels import Page
from esnode.views.console.screens.charts import rack_charts
from esnode.views.console.screens.common import few
from esnode.views.console.store import (
    CLUSTER,
    CLUSTER_JOBS,
    JOB_LOG,
    JOBS,
    MIGRATIONS,
    SCHEDULER,
    Query,
    View,
    jobs_of_node,
)
from esnode.views.console.table import Table
from esnode.views.console.theme import level_of
from esnode.views.text.cluster_text import Units, find
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.jobs.queue import queue_columns, sweep_reason, time_left_columns
from esnode.views.text.jobs.table import (
    SHORT,
    cluster_job_columns,
    job_reason,
    job_state,
    missing_jobs,
    speed_notes,
)
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

MIGRATION_NODES_MAX = 16
"""Each node knows only its outbound migrations, so each costs a request."""


class _LocalJob(JobSummary):
    why: str


class _Move(TypedDict):
    """What the table shows of a migration, a replacement or a blocked job."""

    job: str
    step: str
    reason: str
    name: NotRequired[str]
    cause: NotRequired[str]
    to_name: NotRequired[str | None]
    began_at: NotRequired[str | None]
    checkpoint_bytes: NotRequired[int | None]
    by: NotRequired[str]
    is_scheduled: NotRequired[bool]


class _MoveRow(TypedDict):
    id: tuple[str, str, str | None]
    name: str
    from_name: str
    state: str
    tries: int
    move: _Move


_MIGRATIONS: tuple[Column[_MoveRow], ...] = (
    fields.text("NAME", "name", keeps=ALWAYS),
    fields.text("FROM", "from_name"),
    fields.text("TO", "move.to_name"),
    fields.text(
        "STATE",
        lambda row: f"{row['state']} {row['tries']} times" if row["tries"] > 1 else row["state"],
        keeps=ALWAYS,
    ),
    fields.age("AGE", "move.began_at", keeps=4),
    fields.byte_size("CHECKPOINT", "move.checkpoint_bytes", keeps=2),
    fields.text("BY", "move.by", keeps=3),
    fields.prose(
        "REASON",
        lambda row: named_gpus(row["move"]["reason"], {}),
        characters_min=22,
    ),
)


def _logs(job: AnyJob) -> Route | None:
    return None if job.get("scheduler") else Route("logs", subject=Subject(job["id"], job["name"]))


def _migration_logs(row: _MoveRow) -> Route | None:
    move = row["move"]
    return (
        None
        if move.get("is_scheduled")
        else Route("logs", subject=Subject(move["job"], row["name"]))
    )


def _migrate(job: AnyJob) -> RunCommand:
    effect = "The job checkpoints, stops and resumes on the best other node. Migrate again to undo."
    if job.get("scheduler"):
        effect = "Its scheduler stops the job and restarts it on another node."
    return RunCommand(f"Migrate job {job['name']}?", effect, ("migrate", job["id"]))


def _stop(job: AnyJob) -> RunCommand | None:
    if job.get("scheduler"):
        return None
    effect = "Progress that the job cannot checkpoint is lost. Undo with `esnode job resume`."
    question = f"Stop job {job['name']} of {job['user']}?"
    return RunCommand(question, effect, ("job", "stop", job["id"]))


_KEYS = (
    RowKey("enter", "Logs", _logs),
    RowKey("m", "Migrate", _migrate, writes=True),
    RowKey("x", "Stop", _stop, writes=True),
)


def job_table(view: View, node: str | None = None) -> Table[AnyJob]:
    """The jobs of the cluster or of one node, active ones first."""
    rows: list[AnyJob] = []
    notes: list[str] = []
    query = CLUSTER_JOBS if node is None else jobs_of_node(_name_of(view, node))
    if listing := view.read_slowly(query):
        rows += (
            job | {"why": sweep_reason(job, job["why"])}
            for job in listing["jobs"]
            if node in (None, job["node"])
        )
        sources = [source for source in listing["nodes"] if node in (None, source["node"])]
        notes = [*missing_jobs(sources), *speed_notes(listing["jobs"])]
        if any(part["has_more"] for part in listing.get("parts", ())):
            total = sum(part["job_count"] for part in listing["parts"])
            notes.append(f"These are the first of {total:,} jobs, which `esnode jobs --all` lists")
    why_missing = view.why_missing(query)
    entry = view.store.entries[query]
    # Without the cluster's list, show the jobs of the connected node.
    if not listing and entry.error and node is None:
        rows = _local_jobs(view)
        why_missing = view.why_missing(JOBS)
        notes = [] if entry.error_code == "no-cluster" else [f"Only this node: {entry.error}"]
    rows.sort(key=lambda job: job["phase"] in PAST_PHASES)
    empty = why_missing or "No jobs. Start one with `esnode job submit`."
    if any("sweep_count" in job for job in rows):
        notes.append("+N: more jobs of that sweep, which `esnode jobs --all --wide` lists")

    def name_of(job: AnyJob, units: object) -> str:
        more_count = cast("int", job.get("sweep_count", 1)) - 1
        return name.write(job, Units.AUTO) + (f" +{more_count}" if more_count else "")

    job_id, name, *details, reason = cluster_job_columns(rows)
    details += (*time_left_columns(rows), *queue_columns(rows))
    return Table(
        "Jobs",
        (job_id, replace(name, write=name_of), *details, reason),
        rows,
        identity=_row_key,
        empty=empty,
        notes=few(notes),
        keys=_KEYS,
    )


def _name_of(view: View, node_id: str) -> str:
    cluster = view.read(CLUSTER)
    nodes = cluster["nodes"] if cluster else ()
    return next((node["name"] for node in nodes if node["id"] == node_id), "")


def _local_jobs(view: View) -> list[AnyJob]:
    own = view.read(JOBS)
    scheduler = view.read(SCHEDULER)
    explained: list[_LocalJob] = (
        [{**job, "why": job_reason(job)} for job in own["jobs"]] if own else []
    )
    return [*explained, *(scheduler["jobs"] if scheduler else ())]


def _row_key(job: AnyJob) -> Hashable:
    """Return what identifies a row. A scheduler's job can have one row for each node and run."""
    return (job["id"], job.get("node"), job["started_at"]) if job.get("scheduler") else job["id"]


def page(view: View) -> Page:
    """All jobs, and recent migrations."""
    return [[job_table(view)], [_migrations(view)], rack_charts(view)]


def _migrations(view: View) -> Table[_MoveRow]:
    """List the migrations that the nodes have started, and the jobs that cannot migrate."""
    cluster = view.read(CLUSTER)
    members = cluster["nodes"] if cluster else []
    rack = cluster["asked"]["rack"] if cluster else None
    nodes = [node for node in members if node["state"] in RESPONDING_STATES]
    # Only the first nodes are asked: the connected one, then those that migrate a job.
    nodes.sort(
        key=lambda node: (
            not node["is_asked"],
            not find(node, "jobs", "migrating"),
            node["rack"] != rack,
        )
    )
    listing = view.read_slowly(CLUSTER_JOBS)
    jobs = {job["id"]: job for job in listing["jobs"]} if listing else {}
    rows: list[_MoveRow] = []
    answered = 0
    for node in nodes[:MIGRATION_NODES_MAX]:
        read = (
            view.read if node["is_asked"] or find(node, "jobs", "migrating") else view.read_slowly
        )
        document = read(MIGRATIONS._replace(node="" if node["is_asked"] else node["id"]))
        answered += bool(document)
        for move in _moves(document) if document else ():
            job = jobs.get(move["job"])
            if move["step"] == MigrationStep.ABORTED and job and job_state(job) == "cancelled":
                continue
            short_id = move["job"] if move.get("is_scheduled") else move["job"][-SHORT:]
            rows.append(
                {
                    "id": (node["id"], move["job"], move.get("began_at")),
                    "name": move.get("name") or (job["name"] if job else "") or short_id,
                    "from_name": node["name"],
                    "state": step_text(move["step"], move.get("cause", "")),
                    "tries": 0,
                    "move": move,
                }
            )
    if len(members) == 1:
        rows = [row for row in rows if not _stays_capped(row)]
    # Blocked jobs, which have no start time, come first. Then the newest migration follows.
    rows.sort(
        key=lambda row: ("began_at" not in row["move"], row["move"].get("began_at") or ""),
        reverse=True,
    )
    return Table(
        "Migrations",
        _MIGRATIONS,
        _without_repeats(rows),
        caption=f"from {answered} of {len(members)} nodes" if cluster else "",
        empty=view.why_missing(CLUSTER) or view.why_missing(MIGRATIONS) or "No recent migrations.",
        level=_migration_level,
        keys=[RowKey("enter", "Logs", _migration_logs)],
    )


def _moves(document: MigrationList) -> Iterator[_Move]:
    # The jobs that cannot migrate have no step, and show as "blocked".
    for held in document.get("held", ()):
        yield {
            "job": held["job"],
            "step": "blocked",
            "reason": held["reason"],
            "cause": held["cause"],
        }
    for copy in document.get("replacements", ()):
        yield {
            "job": copy["job"],
            "step": copy["stage"],
            "reason": copy["detail"],
            "name": copy["name"],
            "to_name": copy["to_name"],
            "began_at": copy["began_at"],
        }
    for own in document.get("migrations", ()):
        if own.get("cause") == "placement" and own["outcome"] == MigrationStep.RELEASED:
            continue  # a queued job that went to free GPUs
        yield {
            "job": own["job"],
            "step": own["outcome"] or own["step"],
            "reason": own.get("loss") or own["detail"] or own["reason"],
            "name": own["name"],
            "cause": own.get("cause", ""),
            "to_name": own["to_name"],
            "began_at": own["began_at"],
            "checkpoint_bytes": own["checkpoint_bytes"],
            "by": own["by"],
        }
    for scheduled in document.get("scheduler_migrations", ()):
        yield {
            "job": scheduled["job"],
            "step": scheduled["step"],
            "reason": scheduled["detail"] or scheduled["reason"],
            "cause": scheduled["cause"],
            "began_at": scheduled["began_at"],
            "is_scheduled": True,
        }


def _stays_capped(row: _MoveRow) -> bool:
    """Whether a job merely stays on a power-capped node, which is no problem."""
    return row["state"] == "blocked" and row["move"].get("cause") == Cause.SHORTAGE.word


def _migration_level(row: _MoveRow) -> str:
    return "info" if _stays_capped(row) else level_of(row["state"])


def _without_repeats(rows: list[_MoveRow]) -> list[_MoveRow]:
    """Keep the latest of each job's aborted migrations, with their number."""
    rows_by_key: dict[object, _MoveRow] = {}
    for index, row in enumerate(rows):
        key = (
            (row["move"]["job"], row["from_name"])
            if row["state"] == MigrationStep.ABORTED
            else index
        )
        rows_by_key.setdefault(key, row)["tries"] += 1
    return list(rows_by_key.values())


def log_page(view: View) -> Page:
    """The output of a job from all nodes that ran it."""
    assert view.route.subject is not None
    log = view.require(Query[JobOutput](view.route.subject.id, JOB_LOG, seconds=0.5))
    output = Table(
        "Output",
        (fields.prose("LINE", "text", keeps=ALWAYS),),
        log["lines"],
        caption="following; G goes to the end" if log["is_following"] else "ended; F5 reloads",
        empty="No output yet.",
        follows=True,
    )
    return [[output]]
