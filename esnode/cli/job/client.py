"""Fetches jobs from an agent and resolves job names and ids."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, EXIT_USAGE, fail
from esnode.display.jobs import LIVE_STATES as LIVE_STATES

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

JOB_SCHEMA = "esnode.job/"
JOBS_SCHEMA = "esnode.jobs/"
PATH = "/v1/jobs"

ID_CHARACTERS_MIN = 3
"""Shortest accepted id prefix or suffix."""
_OVER = ("ended", "gone", "declined")


def _is_over(job: dict[str, Any], word: str, _: str) -> bool:
    return bool(job["name"] == word and job["phase"] in _OVER)


_MATCHERS: tuple[Callable[[dict[str, Any], str, str], bool], ...] = (
    lambda job, _, query: job["id"] == query,
    lambda job, word, _: job["name"] == word and job["phase"] not in _OVER,
    _is_over,
    lambda job, _, query: len(query) >= ID_CHARACTERS_MIN and job["id"].endswith(query),
    lambda job, _, query: len(query) >= ID_CHARACTERS_MIN and job["id"].startswith(query),
)
"""Matchers in order of precedence."""


def fetch_jobs(door: "AgentEndpoint") -> dict[str, Any]:
    """Fetch all jobs of the agent's node."""
    from esnode.client import AgentRefused, request_document

    try:
        return request_document(door, PATH, schema=JOBS_SCHEMA)
    except AgentRefused as error:
        if error.status == 404 and not error.code:
            fail(
                f"the agent at {door.shown} is too old to run jobs: update it",
                code=EXIT_UNREACHABLE,
            )
        raise


def matching_jobs(jobs: Sequence[dict[str, Any]], text: str) -> list[dict[str, Any]]:
    """Return the jobs that a name, an id or part of an id most likely refers to."""
    text = text.lower()
    for matches in _MATCHERS:
        if found := [job for job in jobs if matches(job, text, text)]:
            # Ids begin with their time: of ended jobs with one name, the latest is meant.
            return [max(found, key=lambda job: job["id"])] if matches is _is_over else found
    return []


def only_job(text: str, ids: Sequence[str]) -> str:
    """Return the single id that matched; exit with an error if several did."""
    if len(ids) > 1:
        shown = ", ".join(ids[:5])
        fail(f"{text!r} names {len(ids)} jobs: {shown}; give more of the id", code=EXIT_USAGE)
    return ids[0]


def find_job(door: "AgentEndpoint", word: str) -> str:
    """Return the id of a job that this node has or had; exit unless exactly one matches."""
    matches = matching_jobs(fetch_jobs(door)["jobs"], word)
    if not matches:
        fail(f"no job {word!r} on this node; see `esnode job list --all`", code=EXIT_DEGRADED)
    return only_job(word, [job["id"] for job in matches])


def fetch_job(door: "AgentEndpoint", job_id: str) -> dict[str, Any]:
    """Fetch the full document of a job."""
    from esnode.client import request_document

    return request_document(door, f"{PATH}/{job_id}", schema=JOB_SCHEMA)
