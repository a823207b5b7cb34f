"""Asks each node that has or had a job what it knows about that job."""

from collections.abc import Iterable

from cluster.base.structs import dataclass
from esnode.client import AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.control.audit import AuditEntry
from esnode.model.documents.aiops import NodeIncident
from esnode.model.documents.control import ControlStatus
from esnode.model.documents.jobs import JobPowerCap
from esnode.model.routes.control import CONTROL_STATUS
from esnode.model.routes.jobs import JOB_AUDIT
from esnode.sdk.jobs.found_jobs import JobNode, LocatedJob
from esnode.sdk.why.incidents import read_incidents


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAnswer:
    """What one node knows about one job."""

    job_id: str
    node: JobNode
    is_owner: bool
    error: str | None = None
    """Why the node gave no answer."""
    power_cap: JobPowerCap | None = None
    problem: str | None = None
    """What is wrong with the running job, such as a lost GPU."""
    move_refusal: str | None = None
    """What prevents a move that heat, a fault, a power shortage or a drain calls for."""
    entries: tuple[AuditEntry, ...] = ()
    """The job's audit entries. Those of another node have its name as their `file`."""
    # Only for another node, because the local node is asked about every subject.
    control: ControlStatus | None = None
    incidents: tuple[NodeIncident, ...] = ()


def ask_job_nodes(jobs: Iterable[LocatedJob]) -> tuple[NodeAnswer, ...]:
    """Ask the nodes of each job, in the order in which they had the job."""
    return tuple(_ask(job, node) for job in jobs for node in job.nodes)


def _ask(job: LocatedJob, node: JobNode) -> NodeAnswer:
    is_owner = node is job.owner
    try:
        audit = fetch(node.endpoint, JOB_AUDIT, job.id)
    except (AgentRefused, AgentUnreachable) as error:
        # The job's present node is essential. An earlier node may be left out.
        if node.is_remote and is_owner:
            raise
        return NodeAnswer(job_id=job.id, node=node, is_owner=is_owner, error=str(error))
    source = node.name if node.is_remote else ""
    return NodeAnswer(
        job_id=job.id,
        node=node,
        is_owner=is_owner,
        power_cap=audit["power_cap"],
        problem=audit.get("trouble"),
        move_refusal=audit.get("move_refusal"),
        entries=tuple(
            AuditEntry(file=source, line_number=0, fields=row) for row in audit["entries"]
        ),
        control=fetch(node.endpoint, CONTROL_STATUS) if node.is_remote else None,
        incidents=tuple(read_incidents(node.endpoint, (job.id,))) if node.is_remote else (),
    )
