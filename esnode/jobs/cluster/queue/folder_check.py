"""Finds out at a submission whether the job's directory ties it to this node."""

import trio

from cluster.base.structs import replace
from esnode.base.inputs.errors import shortened_list
from esnode.federation.peers import PeerNode
from esnode.jobs.migration.outbound_manager import OutboundManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.requirements import is_selected
from esnode.model.job_states import Phase

_PEERS_MAX = 3
_CHECK_SECONDS = 3.0
"""A peer looks for a file on shared storage for a second."""


async def why_tied_to_node(spec: JobSpec, owner: Owner, outbound: OutboundManager) -> str:
    """Return a warning if a sample of the peers would take the job, but for its directory."""
    if spec.workdir is None or spec.is_pinned or len(set(spec.nodes)) == 1:
        return ""
    peers = [
        peer
        for peer in outbound.peers.others()
        if peer.is_live
        and not peer.why_unsupported
        and is_selected(spec, peer.node_id.hex(), peer.name, peer.rack)
    ]
    # The checkpoint directory is checked only for a job that has run.
    job = Job(
        id=JobId("0"),
        epoch=1,
        phase=Phase.QUEUED,
        spec=spec,
        owner=owner,
        earlier_attempts=1,
        submitted_unix_seconds=outbound.unix_clock(),
    )
    path_only = tuple(pair for pair in spec.environment if pair[0] == "PATH")
    private_spec = replace(spec, workdir=None, checkpoint="none", environment=path_only)
    refusals: dict[str, str] = {}
    able_to_start: set[str] = set()

    async def ask(peer: PeerNode) -> None:
        if not (refusal := await outbound.checkpoint_of.refusal_reason(job, peer.node_id)):
            scope.cancel()
        elif not await outbound.checkpoint_of.refusal_reason(
            replace(job, spec=private_spec), peer.node_id
        ):
            refusals[peer.name] = refusal
            unstarted = replace(job, earlier_attempts=0)
            if not await outbound.checkpoint_of.refusal_reason(unstarted, peer.node_id):
                able_to_start.add(peer.name)

    with trio.move_on_after(_CHECK_SECONDS) as scope:
        async with trio.open_nursery() as nursery:
            for peer in peers[:_PEERS_MAX]:
                nursery.start_soon(ask, peer)
    if scope.cancel_called or not refusals:
        return ""
    names = sorted(able_to_start or refusals)
    effect = f"the job's directory keeps it from moving to {shortened_list(names)}"
    if able_to_start:
        effect = (
            f"the job may start on {shortened_list(names)}, in another folder of the same name, "
            "and then cannot move between nodes"
        )
    advice = "A job that needs no local files can use --private-workdir"
    return f"{effect}: {refusals[names[0]]}. {advice}."
