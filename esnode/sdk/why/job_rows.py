"""Reads a job's present state from the job listing, without the job's history."""

from cluster.base.structs import dataclass
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.model.documents.jobs import ClusterJob, SlowestJobGpu
from esnode.model.job_states import UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.sdk.jobs.jobs import LISTING_SECONDS, fetch_cluster_jobs
from esnode.sdk.why.subject import Subject, is_gpu_name


class SlowestGpu(SlowestJobGpu):
    """A job's slowest GPU, with the name of its node."""

    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JobRows:
    """A job's rows of `esnode jobs`. A job of Slurm has a row for each of its nodes."""

    rows: tuple[ClusterJob, ...] = ()
    is_esnode_job: bool = False

    @property
    def needing_reason(self) -> list[ClusterJob]:
        """The rows of a job that is queued, is unfinished or has its own limit."""
        return [job for job in self.rows if self.is_esnode_job and needs_reason(job)]

    @property
    def succeeded(self) -> list[ClusterJob]:
        """The rows of a job that has succeeded."""
        return [
            job for job in self.rows if self.is_esnode_job and job["state"] == JobState.SUCCEEDED
        ]

    @property
    def training(self) -> list[ClusterJob]:
        """The rows of a job that counts steps."""
        return [job for job in self.rows if job.get("training") and job["phase"] != Phase.ENDED]

    @property
    def with_unused_gpus(self) -> list[ClusterJob]:
        """The rows of a job that has left a GPU unused."""
        return [job for job in self.rows if job.get("unused_seconds")]

    @property
    def slowest_gpu(self) -> SlowestGpu | None:
        """The job's throttled GPU with the lowest SM clock, on any node."""
        gpus: list[SlowestGpu] = [
            {**job["slowest_gpu"], "node": job["node_name"]}
            for job in self.rows
            if "slowest_gpu" in job
        ]
        return min(gpus, key=lambda gpu: gpu["clock_megahertz"], default=None)

    @property
    def slowest_node(self) -> str:
        """The node on which the job is slowest. An unknown speed counts as full speed."""
        slowest = min(self.rows, key=lambda job: job.get("speed_ratio") or 1.0, default=None)
        return slowest.get("node_name", "") if slowest else ""


def read_job_rows(endpoint: AgentEndpoint, subject: Subject) -> JobRows:
    """Fetch what `esnode jobs` knows about the subject."""
    if is_gpu_name(subject.term):
        return JobRows()
    try:
        listing = fetch_cluster_jobs(
            endpoint,
            is_all=subject.may_have_ended,
            timeout_seconds=LISTING_SECONDS,
            may_be_standalone=True,
            job_id=subject.job_ids[0] if len(subject.job_ids) == 1 else "",
        )
    except AgentRefused, AgentUnreachable:  # an agent that runs no jobs
        return JobRows()
    job_ids = subject.job_ids or (subject.term,)
    rows = tuple(job for job in listing["jobs"] if job["id"] in job_ids)
    return JobRows(rows=rows, is_esnode_job=subject.is_job)


def needs_reason(job: ClusterJob) -> bool:
    """Whether the job's state needs an explanation."""
    return (
        job["phase"] in (Phase.QUEUED, Phase.UNREADABLE, JobState.HELD)
        or job["state"] in UNSUCCESSFUL_JOB_STATES
        or bool(job.get("has_own_limit"))
        or (job["state"] == JobState.SUCCEEDED and bool(job.get("oom_warning")))
    )
