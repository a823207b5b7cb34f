"""Selects the jobs that `job resume` repeats for a pattern, on all nodes.

A pattern stands for the runs that `run_selection` selects. Of those, the ones that failed, were
stopped or were interrupted are resumed.
"""

from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

from esnode.jobs.model.name_patterns import matches_name
from esnode.model.job_states import Phase
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import LocatedJob
from esnode.sdk.jobs.job_runs import fetch_recipe, on_one_clock, run_of, selection_notes
from esnode.sdk.jobs.job_selection import select_own_with_ended
from esnode.sdk.jobs.run_selection import select_runs


class ResumeSelection(NamedTuple):
    """The jobs to resume, oldest first, and those that are left out."""

    jobs: list[LocatedJob]
    notes: list[str]
    unreachable: list[str]
    """The nodes whose jobs are unknown."""


def select_for_resume(session: Session, patterns: Sequence[str]) -> ResumeSelection:
    """Return the caller's matching jobs that ended without success, and can be resumed."""
    matching, unreachable = select_own_with_ended(session, patterns)
    by_id = {job.row["id"]: job for job in matching}
    runs = [
        on_one_clock(run_of(row, is_unfinished=row["phase"] != Phase.ENDED), located)
        for row, located in by_id.values()
    ]
    recipe_of = cache(lambda run: fetch_recipe(by_id[run.id].located))
    failed_ids = set()
    notes = []
    for pattern in patterns:
        named = [run for run in runs if matches_name(pattern, run.name)]
        selection = select_runs(named, recipe_of, skips_cancelled=True)
        failed_ids |= {run.id for run in selection.runs if run.is_unsuccessful}
        notes += selection_notes(selection)
    failed = (by_id[job_id] for job_id in sorted(failed_ids))
    jobs = [located for row, located in failed if row.get("is_resumable", True)]
    return ResumeSelection(jobs, list(dict.fromkeys(notes)), unreachable)
