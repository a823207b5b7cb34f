"""Prunes the stores that a submission has used, without touching a marker that a job needs."""

import contextlib
import os
from collections.abc import Iterable

from esnode.base.clock import unix_seconds
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.project import origin_of, project_of
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.project.pruning import remove_markers, start_pruning, unused_markers
from esnode.jobs.project.store import Store
from esnode.sdk.base.session import Session


def prune_stores(session: Session, submitted: Iterable[JobSpec]) -> None:
    """Do nothing if any step fails: the jobs are submitted, and a later submission tries again."""
    texts = {caller_process(dict(spec.environment)).project for spec in submitted}
    markers = {project.marker for project in map(project_of, texts) if project}
    now = unix_seconds()
    for marker in markers:
        store = Store(os.path.dirname(marker))
        with contextlib.suppress(OSError):
            if not start_pruning(store, now):
                continue
            old = unused_markers(store, origin_of(marker), now)
            if old and (needed := _needed_markers(session)) is not None:
                remove_markers(store, old - needed)


def _needed_markers(session: Session) -> set[str] | None:
    """Return the markers of the user's jobs that may start again; None if some are unknown."""
    from esnode.cli.shared.text import echo
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.model.job_states import Phase
    from esnode.sdk.base.errors import EsnodeError
    from esnode.sdk.jobs.job_selection import select_own_with_ended
    from esnode.sdk.jobs.jobs import fetch_job

    echo("removing the stored files of jobs that ended long ago ...", err=True)
    markers = set()
    try:
        jobs, unreachable = select_own_with_ended(session)
        if unreachable:
            return None
        for row, located in jobs:
            if row["phase"] == Phase.ENDED and not row.get("is_resumable", True):
                continue
            if (spec := fetch_job(located.owner.endpoint, located.id)["spec"]) is None:
                return None
            if project := project_of(caller_process(spec.get("environment", {})).project):
                markers.add(os.path.basename(project.marker))
    except AgentRefused, AgentUnreachable, EsnodeError:
        return None
    return markers
