"""Selects the jobs that `job resume` repeats for a pattern, on all nodes.

A pattern stands for the caller's jobs that failed, were stopped or were interrupted. It never
repeats a run that succeeded, and so leaves out a job that the caller has since submitted again.
"""

from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from cluster.base import system
from esnode.readings._job_states import JobState, Phase
from esnode.sdk._base.session import Session
from esnode.sdk._work.job_search import LocatedJob
from esnode.sdk._work.job_selection import SelectedJob, select_with_ended
from esnode.sdk._work.jobs import fetch_job
from esnode.workloads._model.caller import CALLER_VARIABLES, caller_process


class ResumeSelection(NamedTuple):
    """The jobs to resume, oldest first, and those that are left out."""

    jobs: list[LocatedJob]
    notes: list[str]
    unreachable: list[str]
    """The nodes whose jobs are unknown."""


def select_for_resume(session: Session, patterns: Sequence[str]) -> ResumeSelection:
    """Return the caller's matching jobs that ended without success, and can be resumed."""
    matching, unreachable = select_with_ended(session, patterns, [system.user_name()])
    by_id = {job.row["id"]: job for job in matching}
    run_of = cache(lambda job_id: _run_of(by_id[job_id].located))
    selection = ResumeSelection([], [], unreachable)
    for job_id, job in sorted(by_id.items()):
        row = job.row
        if row["phase"] != Phase.ENDED or row["state"] == JobState.SUCCEEDED:
            continue
        if row.get("is_cancelled") or not row.get("is_resumable", True):
            continue
        if later_id := _resubmission(job, matching, run_of):
            selection.notes.append(
                f"note: {row['name']} ({job_id}) is left out: it was submitted again as {later_id}"
            )
        else:
            selection.jobs.append(job.located)
    return selection


def _resubmission(
    job: SelectedJob, others: Sequence[SelectedJob], run_of: Callable[[str], object]
) -> str | None:
    """Return the ID of a job that repeats this one. The runs of a sweep may share one name."""
    row = job.row
    for other, _ in others:
        is_later = other["id"] > row["id"] and (other["submitted_at"] or "") >= (
            row["ended_at"] or ""
        )
        is_candidate = is_later and other["name"] == row["name"] and not other.get("is_cancelled")
        if is_candidate and run_of(other["id"]) == run_of(row["id"]):
            return other["id"]
    return None


def _run_of(job: LocatedJob) -> object:
    """Return the parts of a spec that tell the runs of a sweep apart."""
    spec = fetch_job(job.owner.endpoint, job.id)["spec"]
    if spec is None:
        return job.id
    environment = spec.get("environment", {})
    variables = {name: environment[name] for name in environment.keys() - CALLER_VARIABLES}
    directory = spec.get("workdir") or caller_process(environment).directory
    return spec["command"], directory, variables
