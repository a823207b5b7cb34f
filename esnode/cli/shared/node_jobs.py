"""Warns of the jobs that a command would leave behind on a node."""

from typing import TYPE_CHECKING

from esnode.cli.shared.options import note
from esnode.model.job_states import JobState, Phase
from esnode.sdk.jobs.jobs import fetch_cluster_jobs
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

_TIMEOUT_SECONDS = 15.0


def note_abandoned_jobs(endpoint: AgentEndpoint, node_id: str, name: str) -> None:
    """Name a node's unfinished jobs, and the command that would save them."""
    from esnode.client import AgentRefused

    try:
        listing = fetch_cluster_jobs(endpoint, is_all=False, timeout_seconds=_TIMEOUT_SECONDS)
    except AgentRefused as error:
        if error.status != 404:  # an agent that runs no jobs
            note(f"warning: the jobs of {name} are unknown: {error}")
        return
    jobs = [
        job
        for job in listing["jobs"]
        if job["node"] == node_id and not job.get("scheduler") and job.get("phase") != Phase.ENDED
    ]
    if not jobs:
        return
    note(f"warning: this command abandons the jobs of {name}:")
    for job in jobs:
        note(one_line(f"job {job['name']} ({job['id']}, {job['user']})"))
    if jobs[0]["state"] == JobState.HELD:
        note(f"To resume them elsewhere: esnode cluster recover {name} --powered-off")
    else:
        note(f"To migrate them first: esnode cluster drain {name}")
