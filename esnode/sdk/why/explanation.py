"""Joins everything that is known about the present state of a subject."""

from dataclasses import field

from cluster.base.structs import dataclass
from esnode.model.documents.aiops import NodeIncident
from esnode.model.documents.control import ControlStatus
from esnode.model.documents.jobs import JobPowerCap
from esnode.sdk.base.session import Session
from esnode.sdk.why.decisions import PresentDecisions, present_decisions
from esnode.sdk.why.gpu_health import GpuHealth, gpu_health
from esnode.sdk.why.incidents import read_incidents, without_superseded
from esnode.sdk.why.job_nodes import NodeAnswer, ask_job_nodes
from esnode.sdk.why.job_rows import JobRows, read_job_rows
from esnode.sdk.why.subject import Subject, resolve_in_cluster
from esnode.sdk.why.usage import Usage, read_usage


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """The findings about a subject, by topic."""

    subject: Subject
    error: str = ""
    """The error, if the agent did not respond. Every topic is then empty."""
    job: JobRows = field(default_factory=JobRows)
    gpu: GpuHealth = field(default_factory=GpuHealth)
    control: PresentDecisions = field(default_factory=PresentDecisions)
    answers: tuple[NodeAnswer, ...] = ()
    incidents: tuple[NodeIncident, ...] = ()
    """Oldest first."""
    usage: Usage = field(default_factory=Usage)

    @property
    def power_cap(self) -> JobPowerCap | None:
        """The cap of the job's latest node that reports one."""
        return next(filter(None, (answer.power_cap for answer in reversed(self.answers))), None)

    @property
    def job_problems(self) -> list[str]:
        """What is wrong with the running job."""
        return [answer.problem for answer in self.answers if answer.problem]

    @property
    def move_refusals(self) -> list[str]:
        """Why the job is not moved."""
        return [answer.move_refusal for answer in self.answers if answer.move_refusal]

    @property
    def gaps(self) -> list[str]:
        """What the findings leave out."""
        silent_nodes = (
            f"decisions of {answer.node.name} are missing: {answer.error}"
            for answer in self.answers
            if answer.error is not None and answer.node.is_remote
        )
        return [*silent_nodes, *self.usage.gaps]

    @property
    def node_short_of_budget(self) -> str:
        """The job's slowest node if a budget caps the job, but no throttle or temporary limit."""
        cap = self.power_cap
        if cap and not (cap.get("throttle_watts") or cap.get("limit")):
            return self.job.slowest_node
        return ""

    @property
    def may_be_place(self) -> bool:
        """Whether the subject can be a node or a rack, because no job or GPU has its name."""
        subject = self.subject
        is_job = subject.is_job or subject.scheduler_runs or self.job.slowest_node
        return not (self.error or is_job or len(subject.meanings) > 1)

    @property
    def has_findings(self) -> bool:
        """Whether anything is known, apart from a job's success."""
        return bool(
            self.control.decisions
            or self.power_cap
            or self.move_refusals
            or self.job_problems
            or self.incidents
            or self.subject.scheduler_runs
            or self.job.slowest_gpu
            or self.job.needing_reason
            or self.job.training
            or self.job.with_unused_gpus
            or self.usage.rows
            or self.gpu.unusable
            or self.gpu.degraded
        )


def explain(session: Session, on_node: Subject, control: ControlStatus, count: int) -> Explanation:
    """Gather the findings about a result of `resolve_on_node`, with up to `count` of each kind."""
    endpoint = session.endpoint
    subject = resolve_in_cluster(session, on_node)
    answers = ask_job_nodes(subject.jobs)
    job = read_job_rows(endpoint, subject)
    incidents = [incident for answer in answers for incident in answer.incidents]
    # A job's name would also find the incidents of earlier jobs with that name.
    incidents += read_incidents(endpoint, subject.job_ids or subject.meanings)
    return Explanation(
        subject=subject,
        job=job,
        gpu=gpu_health(control, subject),
        control=present_decisions(control, on_node, subject.namesake_ids, answers),
        answers=answers,
        incidents=tuple(without_superseded(incidents)[-count:]),
        usage=read_usage(endpoint, subject, count),
    )
