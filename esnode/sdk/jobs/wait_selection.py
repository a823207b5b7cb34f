"""Selects the jobs that a wait covers, on all nodes.

A name or a pattern stands for the caller's runs that `run_selection` selects. An ID, and a name
that only other users' jobs have, resolve as in the commands that change a job. A wait that runs
inside a job never covers that job, which could then never end.

The jobs of a node that does not answer are known from their backups, and from the records of the
nodes that sent them there. Such a node matters only if one of those jobs is selected.
"""

import math
import os
import time
from collections.abc import Collection, Sequence
from functools import cache
from typing import NamedTuple

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.client import AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.jobs.model.ids import is_job_id
from esnode.jobs.model.references import is_in_selection
from esnode.model.documents.jobs import AnyJob, ClusterJobList, JobIdentity, JobListSource
from esnode.model.job_states import (
    OPEN_PHASES,
    SENT_PHASES,
    UNSUCCESSFUL_JOB_STATES,
    JobState,
    Phase,
)
from esnode.model.routes.jobs import LOCATE_JOB, NODE_JOBS
from esnode.sdk.base.errors import Rejected, TimedOut, Unreachable
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_runs import fetch_recipe, run_of, selection_notes
from esnode.sdk.jobs.job_search import (
    LOCATE_SECONDS,
    JobNode,
    LocatedJob,
    check_not_held,
    locate_job,
    search_jobs,
)
from esnode.sdk.jobs.job_selection import is_pattern
from esnode.sdk.jobs.jobs import fetch_cluster_jobs, fetch_jobs, only_job
from esnode.sdk.jobs.run_selection import Recipe, Run, RunSelection, select_runs

_DISCOVERY_POLL_SECONDS = 0.5
_ENDED_NOTES_MAX = 5


class WaitSelection(NamedTuple):
    """The jobs to wait for, and what their results do not say."""

    jobs: list[LocatedJob]
    """Oldest first."""
    notes: list[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _OwnJob:
    """One of the caller's jobs."""

    row: AnyJob
    """The record of the job's latest known owner."""
    located: LocatedJob
    is_unfinished: bool
    silent_node: str = ""
    """The job's node, if that does not answer."""

    @property
    def label(self) -> str:
        return f"{self.row['name']} ({self.row['id']})"


def select_for_wait(
    session: Session, texts: Sequence[str], *, deadline_seconds: float = math.inf
) -> WaitSelection:
    """Resolve names, patterns and IDs. No text selects among all of the caller's jobs.

    Raises:
        Rejected: a text matches no job, or only the job in which this process runs.
        TimedOut: the agent has not found its peers by the monotonic time `deadline_seconds`.
        Unreachable: a selected job is on a node that does not answer.
    """
    names = [text for text in texts if not is_job_id(text.lower())]
    own, silent_nodes = (
        _own_jobs(session, names, deadline_seconds) if names or not texts else ([], [])
    )
    enclosing = next((job for job in own if job.is_unfinished and _runs_here(job.row)), None)
    own = [job for job in own if job is not enclosing]
    related = [job for job in own if not (enclosing and _is_earlier_run(job, enclosing))]
    selections = [] if texts else [_select(related, skips_cancelled=True)]
    others: list[LocatedJob] = []
    for text in texts:
        candidates = related if is_pattern(text) else own
        named = [job for job in candidates if text in names and _has_name(job.row, text)]
        # A pattern whose jobs were all cancelled must not count as a success.
        has_other_jobs = not all(job.row.get("is_cancelled") for job in named)
        selection = _select(named, skips_cancelled=is_pattern(text) and has_other_jobs)
        if selection.runs:
            selections.append(selection)
        elif enclosing and is_pattern(text) and _has_name(enclosing.row, text) and not silent_nodes:
            raise _own_job_refusal(text)
        else:
            others += _resolve_otherwise(session, text, silent_nodes)
    selected_ids = {run.id for selection in selections for run in selection.runs}
    selected = [job for job in own if job.row["id"] in selected_ids]
    for job in selected:
        _check_answers(session, job)

    jobs = {job.id: job for job in (*others, *(job.located for job in selected))}
    notes = [
        *(_silence_note(node) for node in silent_nodes if selections),
        *_ended_notes(selected),
        *dict.fromkeys(note for selection in selections for note in selection_notes(selection)),
    ]
    return WaitSelection([jobs[job_id] for job_id in sorted(jobs)], notes)


def _select(jobs: Sequence[_OwnJob], *, skips_cancelled: bool) -> RunSelection:
    by_id = {job.row["id"]: job for job in jobs}

    @cache
    def recipe_of(run: Run) -> Recipe | None:
        job = by_id[run.id]
        return None if job.silent_node else fetch_recipe(job.located)

    runs = [run_of(job.row, is_unfinished=job.is_unfinished) for job in jobs]
    return select_runs(runs, recipe_of, skips_cancelled=skips_cancelled)


def _runs_here(record: JobIdentity) -> bool:
    """Whether this process is part of a job. The variable can outlive the job, as in tmux."""
    return record["id"] == os.environ.get("ESNODE_JOB_ID") and record["phase"] != Phase.ENDED


def _is_earlier_run(job: _OwnJob, enclosing: _OwnJob) -> bool:
    """Whether a job is an earlier run of the waiting script, whose failure must not fail this."""
    has_same_name = job.row["name"] == enclosing.row["name"]
    return has_same_name and not job.is_unfinished and job.row["id"] < enclosing.row["id"]


def _own_job_refusal(text: str) -> Rejected:
    return Rejected(
        f"{text!r} matches only the job in which this wait runs, and a job cannot wait for itself. "
        "Name another job."
    )


def check_unambiguous(text: str, selection: WaitSelection) -> None:
    """Raise `InvalidRequest` if `text` is a part of several jobs' IDs, and not their name."""
    if not any(_has_name(job.owner.record, text) for job in selection.jobs):
        only_job(text, [job.id for job in selection.jobs])


def _has_name(row: JobIdentity, text: str) -> bool:
    return is_in_selection(row["name"], row["phase"], [text], None)


def _resolve_otherwise(session: Session, text: str, silent_nodes: list[str]) -> list[LocatedJob]:
    """Resolve a text that is not the name of any of the caller's jobs."""
    if not is_pattern(text):
        found, _ = search_jobs(session, text)
        found = found or [locate_job(session, text)]  # which raises with the reason
        if others := [job for job in found if not _runs_here(job.owner.record)]:
            return others
        raise _own_job_refusal(text)
    if silent_nodes:
        raise Unreachable(
            f"you have no job named {text!r} on the nodes that responded. It may be on "
            f"{', '.join(silent_nodes)}."
        )
    raise Rejected(f"you have no job named {text!r}. See `esnode jobs --me --all`.")


def _check_answers(session: Session, job: _OwnJob) -> None:
    if job.silent_node:
        check_not_held(session.endpoint, job.row["id"])  # which knows more, from the job's backup
        raise Unreachable(f"the result of {job.label} is unknown: {job.silent_node} is unreachable")


def _silence_note(node: str) -> str:
    return f"note: no answer from {node}; no job of this wait is known to be there"


def _ended_notes(selected: Sequence[_OwnJob]) -> list[str]:
    ended = {job.row["id"]: job for job in selected if job.row["phase"] == Phase.ENDED}.values()
    if len(ended) <= _ENDED_NOTES_MAX:
        return [f"note: {job.label} ended{_end_time(job)}, before this wait began" for job in ended]
    first = min(ended, key=lambda job: job.row.get("ended_at") or "")
    return [f"note: {len(ended):,} jobs ended before this wait began, the first{_end_time(first)}"]


def _end_time(job: _OwnJob) -> str:
    return f" at {ended}" if (ended := job.row.get("ended_at")) else ""


def _own_jobs(
    session: Session, names: Sequence[str], deadline_seconds: float
) -> tuple[list[_OwnJob], list[str]]:
    """Return the caller's jobs that may match, and the names of the nodes that do not answer."""
    try:
        listing = _list_all_nodes(session, deadline_seconds)
    except AgentRefused as refused:
        if names and refused.code == "no-cluster":
            return [], []
        raise
    if warning := listing.get("warning"):  # without its peers, the agent has no backups either
        if names and not any(map(is_pattern, names)):
            session.note(f"warning: jobs on other nodes are left out: {warning}")
        else:
            raise Unreachable(f"your jobs on the other nodes are unknown: {warning}")

    caller, node_ids = _where_to_look(session, names, listing)
    records, silent_nodes = _read_records(session, listing, node_ids)
    histories: dict[str, list[tuple[AnyJob, JobNode]]] = {}
    for row, node in sorted(records, key=lambda record: _ownership_order(record[0])):
        is_named = not names or any(_has_name(row, name) for name in names)
        if row.get("user") == caller and is_named:
            histories.setdefault(row["id"], []).append((row, node))
    jobs = [_describe(session, history, silent_nodes) for history in histories.values()]
    return jobs, silent_nodes


def _list_all_nodes(session: Session, deadline_seconds: float) -> ClusterJobList:
    """Wait until an agent that has just started knows its peers, or counts them as failed."""
    while True:
        listing = fetch_cluster_jobs(
            session.endpoint, is_all=True, timeout_seconds=LOCATE_SECONDS, may_be_standalone=True
        )
        if not listing.get("is_discovering"):
            return listing
        if (remaining_seconds := deadline_seconds - monotonic_seconds()) <= 0:
            raise TimedOut("the agent has just started, and does not know all nodes' jobs yet")
        time.sleep(min(_DISCOVERY_POLL_SECONDS, remaining_seconds))


def _where_to_look(
    session: Session, names: Sequence[str], listing: ClusterJobList
) -> tuple[str, set[str | None]]:
    """Return the caller's user name, and the nodes that may have a matching job.

    The agent searches all nodes at once, which spares a large cluster one request for each node.
    """
    caller = system.user_name()
    all_node_ids = {node["node"] for node in listing["nodes"]}
    own_id = listing["nodes"][0]["node"]
    if own_id is None:  # not in a cluster
        return caller, all_node_ids
    is_exact = bool(names) and not any(map(is_pattern, names))
    node_ids: set[str | None] = {own_id}
    # Over SSH, only the agent knows who the caller is, so any selection needs one search.
    for name in names if is_exact else ["*"]:
        try:
            found = fetch(
                session.endpoint, LOCATE_JOB, query={"job": name}, timeout_seconds=LOCATE_SECONDS
            )
        except AgentRefused:
            return caller, all_node_ids
        caller = found.get("caller", caller)
        node_ids |= {record["node"] for record in found["jobs"]}
        node_ids |= {one["node"] for one in listing["nodes"] if one["name"] in found["unreachable"]}
    return caller, node_ids if is_exact else all_node_ids


def _read_records(
    session: Session, listing: ClusterJobList, node_ids: Collection[str | None]
) -> tuple[list[tuple[AnyJob, JobNode]], list[str]]:
    """Return every node's records, and the names of the silent nodes.

    The listing is cached and limited in size, so it only stands in for a node that is silent.
    """
    own_id = listing["nodes"][0]["node"]
    records: list[tuple[AnyJob, JobNode]] = []
    silent_nodes = []
    for node in listing["nodes"]:
        if node["node"] not in node_ids and not node["trouble"]:
            continue
        rows = _node_rows(session, node, is_local=node["node"] == own_id)
        if rows is None:
            silent_nodes.append(node["name"])
            rows = [row for row in listing["jobs"] if row["node"] == node["node"]]
        endpoint = session.endpoint_for(via=own_id or "", to=node["node"] or "")
        records += [
            (row, JobNode(name=node["name"], endpoint=endpoint, record=row))
            for row in rows
            if row["phase"] != Phase.DECLINED and not row.get("scheduler")
        ]
    return records, silent_nodes


def _node_rows(session: Session, node: JobListSource, *, is_local: bool) -> Sequence[AnyJob] | None:
    """Return all of a node's records; None if the node does not answer."""
    if is_local:
        return fetch_jobs(session.endpoint)["jobs"]
    if node["trouble"]:
        return None
    try:
        document = fetch(
            session.endpoint, NODE_JOBS, node_id=node["node"], timeout_seconds=LOCATE_SECONDS
        )
    except (AgentRefused, AgentUnreachable):
        return None
    return document["jobs"]


def _ownership_order(row: AnyJob) -> tuple[int, bool, bool]:
    """Sort a job's latest owner last. The source of a move records the same epoch as its target."""
    return row.get("epoch", 0), row["phase"] not in SENT_PHASES, row["phase"] != JobState.HELD


def _describe(
    session: Session, history: Sequence[tuple[AnyJob, JobNode]], silent_nodes: Collection[str]
) -> _OwnJob:
    row, _ = history[-1]
    located = LocatedJob(id=row["id"], nodes=tuple(node for _, node in history))
    is_unfinished = row["phase"] in OPEN_PHASES
    silent_node = ""
    if row["phase"] == JobState.HELD:
        silent_node = located.owner.name
        is_unfinished = row.get("stopped_state") not in UNSUCCESSFUL_JOB_STATES
    elif row["phase"] == Phase.GONE and row.get("to_node") in silent_nodes:
        silent_node = str(row.get("to_node"))  # the job has ended there, or it would have a backup
    elif row["phase"] == Phase.GONE:
        # Either the job moved after its new node was read, or that node has forgotten the job.
        found, _ = search_jobs(session, row["id"])
        is_unfinished = any(job.owner.record["phase"] != Phase.GONE for job in found)
    return _OwnJob(row=row, located=located, is_unfinished=is_unfinished, silent_node=silent_node)
