"""Fetches jobs from an agent and resolves job names and ids; exits on error."""

from typing import TYPE_CHECKING

from esnode.cli.shared.exits import exiting
from esnode.model.documents.jobs import JobDocument, NodeJobList
from esnode.sdk.jobs import jobs

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


only_job = exiting(jobs.only_job)


@exiting
def fetch_jobs(endpoint: AgentEndpoint) -> NodeJobList:
    """Fetch all jobs of the agent's node."""
    return jobs.fetch_jobs(endpoint)


@exiting
def find_job(endpoint: AgentEndpoint, text: str) -> str:
    """Return the id of a job that this node has or had; exit unless exactly one matches."""
    return jobs.find_job(endpoint, text)


def fetch_job(endpoint: AgentEndpoint, job_id: str) -> JobDocument:
    """Fetch the full document of a job."""
    return jobs.fetch_job(endpoint, job_id)
