"""Takes one job back from a powered-off node.

A job must never run twice. Reclaiming requires that no responding node owns it, and that the
operator confirms that every unresponsive node is powered off.

The node that sent the job away still has its spec. A signed `Reclaim` record gives the job back to
that node, with an ownership *epoch* higher than any that another node can have. The job's
*whereabouts* list its state on every node. In them, `trouble` says why a node did not answer, and
is empty if it did.
"""

from dataclasses import dataclass
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.identity.operator_records import OpaqueCommand
from cluster.migration.commands import Reclaim, encode_workload_command
from esnode.base.inputs.host_names import host_name_hint
from esnode.client import AgentEndpoint
from esnode.client.routes import fetch
from esnode.model.documents.migrations import JobWhereabouts
from esnode.model.job_states import OPEN_PHASES, SENT_PHASES, JobState, Phase
from esnode.model.routes.jobs import RESUME_JOB
from esnode.model.routes.migration import JOB_WHEREABOUTS
from esnode.sdk.base.errors import InvalidRequest, Rejected
from esnode.sdk.base.nodes import PREFIX_DIGITS_MIN
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_search import locate_for_change
from esnode.sdk.jobs.jobs import TRACE_SECONDS, fetch_job

WHEREABOUTS_SCHEMA = "esnode.job_whereabouts/"
EPOCHS_AHEAD = 1000
"""Added to the highest known epoch, in case offline nodes migrated the job further."""


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class ReclaimPlan(Plan):
    """The return of a job to the node that sent it away."""

    whereabouts: JobWhereabouts
    command: Reclaim
    off: set[str]
    """The IDs of the nodes that are confirmed to be powered off."""

    def _execute(self, run: Run) -> bool:
        endpoint = run.session.endpoint
        job_id = self.command.job
        owner = self.command.from_node.hex()
        run.job_id = job_id
        for node in (*sorted(self.off - {owner}), owner):  # the agent waits for all other nodes
            kind, body = encode_workload_command(
                replace(self.command, from_node=NodeId.parse(node))
            )
            run.append(
                f"reclaim {node}", OpaqueCommand(kind=kind, body=body), is_last=node == owner
            )
        name = f"job {job_id} ({self.whereabouts['name']})"

        def check() -> tuple[bool, str]:
            job = fetch_job(endpoint, job_id)
            if job["epoch"] < self.command.epoch:
                return False, "waiting for the agent"
            if job["result"] == JobState.INTERRUPTED:  # naming the job is consent to restart it
                fetch(endpoint, RESUME_JOB, job_id, body={"restart": True})
            return True, f"{name} was reclaimed by this node"

        return run.confirm(
            check,
            f"{name}: the reclaim has not been applied yet",
            f"check `esnode job show {job_id}`",
        )


def fetch_whereabouts(endpoint: AgentEndpoint, job_id: str) -> JobWhereabouts:
    """Fetch the state of a job on every node."""
    return fetch(endpoint, JOB_WHEREABOUTS, job_id, timeout_seconds=TRACE_SECONDS)


def plan_reclaim(session: Session, text: str, off: tuple[str, ...], evidence: str) -> ReclaimPlan:
    """Plan to resume a job on the agent's node."""
    job = locate_for_change(session, text)
    job_id = job.id
    if all(node.is_remote for node in job.nodes):
        raise Rejected(
            f"this node has no record of job {job_id}. Run the command on the node that sent the "
            f"job away, which `esnode job where {job_id}` shows, or use `esnode cluster recover`"
        )
    document = fetch_whereabouts(session.endpoint, job_id)
    off_ids = _check_owners_off(document, off)
    epochs = [
        max(other["epoch"] or 0, other["reclaimed_epoch"] or 0) for other in document["others"]
    ]
    command = Reclaim(
        job=job_id,
        epoch=max([document["epoch"], *epochs]) + EPOCHS_AHEAD,
        from_node=NodeId.parse(document["to_node"] or ""),
        to_node=NodeId.parse(document["node"] or ""),
        evidence=evidence,
    )
    return ReclaimPlan(
        steps=(f"resume job {job_id} on this node",),
        whereabouts=document,
        command=command,
        off=off_ids,
    )


class _Holder(NamedTuple):
    """A node that may have the job."""

    name: str
    is_silent: bool


def _check_owners_off(document: JobWhereabouts, off: tuple[str, ...]) -> set[str]:
    """Raise unless every possible owner of the job is confirmed to be off; return their IDs.

    `off` has the names or IDs that the user declared powered off. A node's `trouble` says why it
    did not answer, and is empty if it did.
    """
    if document["phase"] not in SENT_PHASES:
        raise Rejected(f"this node has the job: it is {document['phase']} here")
    if document.get("is_spec_outdated"):
        raise Rejected(
            "cannot reclaim the job: it was updated after it left this node, which has only the "
            "superseded spec. If its node is off, `esnode cluster recover` moves the job to a node "
            "that has the update, or says why none can run it"
        )
    if not document["is_spec_known"]:
        raise Rejected("cannot reclaim the job: this node does not have its spec")
    others = document["others"]

    # The job's destination counts as removed, unless `others` lists it.
    to_node = document["to_node"] or ""
    nodes = {to_node: _Holder(document["to_name"] or to_node[:8], is_silent=True)}
    nodes |= {other["node"]: _Holder(other["name"], bool(other["trouble"])) for other in others}
    off_ids = {node for text in off for node in _find_nodes(nodes, text)}
    for other in others:
        if other["phase"] in OPEN_PHASES:
            owner_text = f"{other['name']} owns the job ({other['phase']})"
            raise Rejected(f"{owner_text}; nothing to reclaim")
        if other["phase"] == Phase.ENDED:
            raise Rejected(f"the job ended on {other['name']}; nothing to reclaim")

    # A destination that answers knows more about the job than this node does.
    destination = next((other for other in others if other["node"] == document["to_node"]), None)
    if (
        destination is not None
        and not destination["trouble"]
        and document["to_node"] not in off_ids
    ):
        phase_texts = {Phase.GONE: "passed it on to another node", "": "has no record of it"}
        state = phase_texts.get(destination["phase"] or "", f"lists it as {destination['phase']}")
        raise Rejected(
            f"the job migrated to {destination['name']}, which {state}: run "
            f"`esnode job where` on {destination['name']}"
        )
    alive = [other["name"] for other in others if not other["trouble"] and other["node"] in off_ids]
    if alive:
        raise Rejected(
            f"{', '.join(alive)} is responding, so it is not powered off. To move a job off a "
            "running node, use `esnode job migrate`"
        )
    silent = [row.name for node, row in nodes.items() if row.is_silent and node not in off_ids]
    if silent:
        raise InvalidRequest(
            f"{', '.join(silent)} is unreachable and may still be running the job. Verify at its "
            "BMC or outlet that it is off, then pass --powered-off NODE"
        )
    return off_ids


def _find_nodes(nodes: dict[str, _Holder], text: str) -> list[str]:
    """Resolve a name or ID. A replaced machine shares its name, and is the silent one."""
    matches = [node for node, row in nodes.items() if row.name == text]
    if not matches and len(text) >= PREFIX_DIGITS_MIN:
        matches = [node for node in nodes if node.startswith(text.lower())]
    if not matches:
        hint = host_name_hint(text, (row.name for row in nodes.values()))
        raise InvalidRequest(f"no node {text!r}; {hint or '`esnode nodes` lists them'}")
    matches = [node for node in matches if nodes[node].is_silent] or matches
    if len(matches) > 1:
        raise InvalidRequest(f"{text!r} is ambiguous; use an ID: {', '.join(matches)}")
    return matches
