"""Describes the agents' jobs in the terms of `run_selection`."""

import math
from datetime import datetime
from typing import cast

from esnode.client import AgentRefused, AgentUnreachable
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.program import default_name
from esnode.jobs.model.variables import variables_digest
from esnode.model.documents.jobs import AnyJob, JobRecord
from esnode.model.job_states import UNSUCCESSFUL_JOB_STATES
from esnode.sdk.jobs.found_jobs import QUERY_SECONDS, JobNode, LocatedJob
from esnode.sdk.jobs.jobs import fetch_job
from esnode.sdk.jobs.run_selection import Recipe, Run, RunSelection


def run_of(row: AnyJob, *, is_unfinished: bool) -> Run:
    """Describe a job by the record of its latest owner.

    A backup gives only whole seconds. A submission within the second of a run's end then counts as
    overlapping that run.
    """
    is_cancelled = bool(row.get("is_cancelled"))
    state = row.get("stopped_state") or row["state"]
    submitted = row.get("submitted_unix_seconds") or _seconds(row.get("submitted_at"))
    ended = row.get("decided_unix_seconds")
    if ended is None and not is_unfinished and (second := _seconds(row.get("ended_at"))):
        ended = math.nextafter(second + 1, 0)
    return Run(
        id=row["id"],
        name=row["name"],
        submitted_seconds=submitted or 0.0,
        ended_seconds=math.inf if ended is None else ended,
        is_unfinished=is_unfinished,
        is_unsuccessful=is_cancelled or (not is_unfinished and state in UNSUCCESSFUL_JOB_STATES),
        is_cancelled=is_cancelled,
    )


def on_one_clock(run: Run, job: LocatedJob) -> Run:
    """Convert a run's times to the clock of the agent that asked the nodes.

    The job's first node dated the submission, and its owner dated the end. Without the conversion,
    a new failure on a node whose clock is behind would count as old, or as corrected.
    """
    if (now := job.found_unix_seconds) is None:
        return run
    first = job.nodes[0]
    origin_id = first.record.get("from_node") or first.node_id
    origin = next((node for node in job.nodes if node.node_id == origin_id), None)
    submitted = run.submitted_seconds - _lead_seconds(origin, now)
    if not run.submitted_seconds or submitted > now + QUERY_SECONDS:
        submitted = 0.0  # unknown, so this run makes no other run old, and corrects none
    ended = run.ended_seconds - _lead_seconds(job.owner, now)
    return run._replace(submitted_seconds=submitted, ended_seconds=ended)


def _lead_seconds(node: JobNode | None, now: float) -> float:
    """Return how far a node's clock is ahead; 0 if unknown, or if a slow answer may explain it."""
    if node is None or node.is_unreachable:
        return 0.0
    lead = cast("JobRecord", node.record).get("clock_unix_seconds", now) - now
    return lead if abs(lead) > QUERY_SECONDS else 0.0


def fetch_recipe(job: LocatedJob) -> Recipe | None:
    """Return what a job was submitted with; None if its node does not say."""
    try:
        document = fetch_job(job.owner.endpoint, job.id)
    except AgentRefused, AgentUnreachable:
        return None
    if (spec := document["spec"]) is None:
        return None
    environment = spec.get("environment", {})
    variables = document.get("variables_digest") or variables_digest(environment)
    directory = spec.get("workdir") or caller_process(environment).directory
    return Recipe(
        has_chosen_name=document["name"] != default_name(spec["command"][0]),
        work=(spec["command"], directory, variables),
    )


def selection_notes(selection: RunSelection) -> list[str]:
    """Name the unsuccessful runs that are left out. Their IDs still select them."""
    notes = [
        f"note: {run.name} ({run.id}) is left out: it was submitted again as {correction.id}"
        for run, correction in selection.corrected.items()
    ]
    if old := selection.old_failures:
        others = f" and {len(old) - 1:,} more" if len(old) > 1 else ""
        notes.append(
            f"note: {old[-1].name} ({old[-1].id}){others} ended without success over an hour "
            f"before the other jobs were submitted, and {'are' if others else 'is'} left out"
        )
    return notes


def _seconds(timestamp: str | None) -> float | None:
    return datetime.fromisoformat(timestamp).timestamp() if timestamp else None
