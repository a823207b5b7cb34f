"""Resolves the search term of `esnode why` to jobs and GPUs."""

from collections.abc import Mapping
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.client import AgentEndpoint
from esnode.client.routes import fetch
from esnode.model.documents.control import ControlStatus
from esnode.model.documents.jobs import ListedJobRow
from esnode.model.job_states import Phase
from esnode.model.routes.control import CONTROL_STATUS
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import LocatedJob
from esnode.sdk.jobs.job_search import held_jobs, search_jobs, with_lost_nodes
from esnode.sdk.jobs.jobs import fetch_jobs, user_of
from esnode.sdk.jobs.scheduler_runs import find_runs


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """A search term, and what it stands for."""

    term: str
    meanings: tuple[str, ...]
    """The search term, and the job ids and GPU UUIDs that it resolves to."""
    is_job: bool = False
    users_by_job: Mapping[str, str] = field(default_factory=dict)
    """The users of this node's jobs that have the search term as their name."""
    scheduler_runs: tuple[ListedJobRow, ...] = ()
    """The subject's runs as a Slurm job or a pod."""
    jobs: tuple[LocatedJob, ...] = ()
    """The subject's jobs on the nodes that responded."""
    job_ids: tuple[str, ...] = ()
    """The ids of `jobs`, or else of a job that is known only from its backup."""
    namesake_ids: frozenset[str] = frozenset()
    """This node's jobs that have the same name, but belong to other users."""

    @property
    def may_have_ended(self) -> bool:
        """Whether one of the subject's jobs has ended, or is known only from its backup."""
        if not self.jobs:
            return bool(self.job_ids)
        return any(job.owner.record["phase"] == Phase.ENDED for job in self.jobs)

    @property
    def job_nodes(self) -> frozenset[str] | None:
        """The names of the nodes that have had the job; None if some are unknown."""
        if not self.jobs or any(job.lost_nodes for job in self.jobs):
            return None
        return frozenset(node.name for job in self.jobs for node in job.nodes)

    def means_gpu(self, uuid: str) -> bool:
        """Whether the subject is this GPU."""
        return uuid in self.meanings or (
            self.term.startswith("GPU-") and uuid.startswith(self.term)
        )


def is_gpu_name(text: str) -> bool:
    """Whether a text names a GPU by its UUID or its index."""
    return text.upper().startswith(("GPU-", "GPU "))


def resolve_on_node(endpoint: AgentEndpoint, term: str) -> tuple[Subject, ControlStatus]:
    """Resolve a job's name, or a GPU's index such as "gpu 3", on the agent's own node.

    Also return that node's control status, which lists its GPUs.
    """
    control = fetch(endpoint, CONTROL_STATUS)
    jobs = fetch_jobs(endpoint, term)["jobs"]
    runs = find_runs(endpoint, term)

    users_by_job = {job["id"]: user_of(job) for job in jobs if job["name"] == term}
    meanings = [term, *users_by_job]
    if not runs:  # a bare number is a Slurm job id before it is a GPU index
        index_text = term.lower().removeprefix("gpu").strip()
        indices = control.get("gpu_indices", {})
        meanings += [uuid for uuid, index in indices.items() if str(index) == index_text]
    subject = Subject(
        term=term,
        meanings=tuple(meanings),
        is_job=bool(users_by_job) or any(job["id"] == term for job in jobs),
        users_by_job=users_by_job,
        scheduler_runs=tuple(runs),
    )
    return subject, control


def resolve_in_cluster(session: Session, subject: Subject) -> Subject:
    """Add the subject's jobs on all nodes, and drop other users' jobs of the same name."""
    found, unreachable = search_jobs(session, subject.term, with_history=True)
    if unreachable and not found and (held := held_jobs(session.endpoint, subject.term)):
        subject = _without_namesakes(subject, {job["user"] for job in held})
        return replace(subject, is_job=True, job_ids=(held[0]["id"],))
    subject = _without_namesakes(subject, {user_of(job.owner.record) for job in found} - {""})
    job_ids = tuple(job.id for job in found)
    return replace(
        subject,
        meanings=tuple(dict.fromkeys((*subject.meanings, *job_ids))),
        is_job=subject.is_job or bool(found),
        jobs=tuple(map(with_lost_nodes, found)),
        job_ids=job_ids,
    )


def _without_namesakes(subject: Subject, users: set[str]) -> Subject:
    """Drop this node's jobs of the same name, unless these users have them."""
    others = {job for job, user in subject.users_by_job.items() if users and user not in users}
    return replace(
        subject,
        meanings=tuple(word for word in subject.meanings if word not in others),
        namesake_ids=frozenset(others),
    )
