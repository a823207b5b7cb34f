"""Finds Slurm jobs and pods. A *run* is such a job's row for one node on which it runs or ran."""

import re
from typing import TYPE_CHECKING

from esnode.model.documents.jobs import ListedJobRow
from esnode.model.documents.migrations import SchedulerStatus
from esnode.model.routes.jobs import CLUSTER_JOBS
from esnode.model.routes.migration import SCHEDULER
from esnode.model.routes.route import Query, Route
from esnode.sdk.jobs.job_filter import NO_OWN_JOB

if TYPE_CHECKING:
    from collections.abc import Sequence

    from esnode.client import AgentEndpoint

TIMEOUT_SECONDS = 60.0
_JOB_ID = re.compile(r"\d+([_+]\d+)?|[a-z0-9-]+/[a-z0-9.-]+")
"""Matches a Slurm job ID (123, 123_4, 123+0) or a pod (NAMESPACE/POD)."""


def fetch_optional[Document](
    endpoint: "AgentEndpoint", route: Route[Document], query: Query | None = None
) -> Document | None:
    """Fetch a document; None if the agent lacks the route, or is in no cluster."""
    from esnode.client import AgentRefused
    from esnode.client.routes import fetch

    try:
        return fetch(endpoint, route, query=query, timeout_seconds=TIMEOUT_SECONDS)
    except AgentRefused as refused:
        if refused.status == 404 or refused.code == "no-cluster":
            return None
        raise


def fetch_scheduler(endpoint: "AgentEndpoint") -> SchedulerStatus | None:
    """Fetch a node's scheduler status; None if it has no scheduler."""
    return fetch_optional(endpoint, SCHEDULER)


def find_runs(endpoint: "AgentEndpoint", text: str) -> list[ListedJobRow]:
    """Return a row for each node on which the job runs or recently ran, oldest first."""
    if not _JOB_ID.fullmatch(text):
        return []
    listing = fetch_optional(endpoint, CLUSTER_JOBS, {"all": True, "job": NO_OWN_JOB})
    source = listing or fetch_scheduler(endpoint)
    jobs: Sequence[ListedJobRow] = source["jobs"] if source else ()
    runs = [job for job in jobs if job.get("scheduler") and job["id"] == text]
    return sorted(runs, key=lambda job: job["started_at"] or "")
