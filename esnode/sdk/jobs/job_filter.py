"""Says which jobs a list should have, to an agent and to the rows that it returns."""

from collections.abc import Sequence
from typing import NamedTuple

from esnode.jobs.model.list_filter import is_limit_code, names_found, state_words
from esnode.model.documents.jobs import AnyJob

NO_OWN_JOB = "0" * 26
"""As the ID of the one wanted job, this leaves only the jobs of Slurm and Kubernetes."""


class JobFilter(NamedTuple):
    """An empty field selects every job."""

    users: frozenset[str] = frozenset()
    states: frozenset[str] = frozenset()
    name: str = ""
    """A part of the name, or a pattern."""

    @property
    def query(self) -> dict[str, str | None]:
        """The parameters of `GET /v1/cluster/jobs`."""
        return {
            "user": ",".join(sorted(self.users)) or None,
            "state": ",".join(sorted(self.states)) or None,
            "name": self.name or None,
        }

    def select[Job: AnyJob](self, jobs: Sequence[Job]) -> list[Job]:
        """Return the jobs that pass."""
        names = names_found(self.name, {job["name"] for job in jobs})
        return [
            job
            for job in jobs
            if (not self.users or job["user"] in self.users)
            and (not self.states or states_of(job) & self.states)
            and job["name"] in names
        ]


EVERY_JOB = JobFilter()


def states_of(job: AnyJob) -> frozenset[str]:
    """Return the states of a filter that select a job."""
    return state_words(
        job["state"],
        last_state=str(job.get("last_state", "")),
        is_cancelled=job.get("is_cancelled", False),
        is_at_limit=is_limit_code(str(job.get("why_code") or job.get("reason_code"))),
        is_scheduled=bool(job.get("scheduler")),
    )
