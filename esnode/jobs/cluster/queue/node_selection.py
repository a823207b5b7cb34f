"""Selects and ranks candidate nodes for a job. Advisory: the destination decides on admission.

The cluster scheduler calls `candidates` to choose the few peers to ask for their capacity, and
`rank` to score their answers. `need` is always the job's resource request. A job with *patience*
prefers to wait for faster GPUs for a while, so full nodes matter to it too.
"""

from collections.abc import Mapping, Sequence
from itertools import islice, zip_longest

from cluster.base.structs import dataclass, replace
from esnode.federation.peers import PeerNode
from esnode.jobs.placement.rules.decide import explain_places
from esnode.jobs.placement.rules.filters import BusyGpus, can_join, fit, gpu_refusal, usable_gpus
from esnode.jobs.placement.rules.machine import NodeCapacity, release
from esnode.jobs.placement.rules.patience import NodeSpeed, best_speed, worth_taking
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.reservations import ReservationTable
from esnode.jobs.placement.rules.scoring import TermRow

QUERIED_NODES_MAX = 8
"""Limit on nodes queried per search."""
FAR_MIN = QUERIED_NODES_MAX // 2
"""Query slots reserved for other racks."""
BETTER_BY = 0.15
"""Score margin over the local node that justifies the cost of a migration."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOption:
    """A node's score for one job."""

    node: str
    name: str
    is_own: bool
    score: float | None
    """None if the job does not fit; see `reason`."""
    reason: str = ""
    busy: BusyGpus | None = None
    """Set if the only reason is that other jobs hold the GPUs."""
    terms: tuple[TermRow, ...] = ()
    """The components of the score, for `esnode job explain`."""
    has_shared_gpu: bool = False
    """The job would join a shared GPU there, and so leave the empty GPUs to other jobs."""


def candidates(
    need: ResourceRequest,
    own: PeerNode,
    others: Sequence[PeerNode],
    turn: int,
    *,
    are_full_asked: bool = False,
    known: str = "",
) -> list[PeerNode]:
    """Return the nodes to query, most promising first.

    `turn` is a random number that rotates the racks and breaks ties, so that searches spread over
    the cluster. Nodes without free GPUs are skipped unless `are_full_asked` or the job has
    patience. The node whose ID is `known` is included even if full.
    """
    are_full_asked = are_full_asked or need.patience_seconds > 0.0
    queryable = [
        peer
        for peer in others
        if peer.is_live
        and peer.is_healthy
        and not peer.why_unsupported
        and (not need.nodes or peer.name in need.nodes or peer.node_id.hex() in need.nodes)
        and (not need.racks or peer.rack in need.racks)
    ]
    rack_peers = [peer for peer in queryable if peer.rack == own.rack]
    if not are_full_asked:
        rack_peers = [peer for peer in rack_peers if _may_have_free(need, peer)]
    rack_peers.sort(
        key=lambda peer: (-(free_gpus(peer) or 0), (peer.node_id[0] + turn) % 256, peer.node_id)
    )
    free_racks: dict[str, list[PeerNode]] = {}
    full_racks: dict[str, list[PeerNode]] = {}
    for peer in sorted(queryable, key=lambda peer: ((peer.node_id[0] + turn) % 256, peer.node_id)):
        if peer.rack != own.rack:
            racks = free_racks if _rack_may_have_free(need, peer) else full_racks
            racks.setdefault(peer.rack, []).append(peer)
    same_rack = rack_peers[:QUERIED_NODES_MAX]
    other_racks = _round_robin(free_racks, turn)
    if are_full_asked:
        # Always include one full rack, while preferring racks with free GPUs.
        other_full_racks = _round_robin(full_racks, turn)
        other_racks = [
            *other_racks[: FAR_MIN - 1],
            *other_full_racks[:1],
            *other_racks[FAR_MIN - 1 :],
            *other_full_racks[1:],
        ]
    # Leave up to `FAR_MIN` of the queries to other racks.
    same_rack = same_rack[: max(QUERIED_NODES_MAX - len(other_racks), QUERIED_NODES_MAX - FAR_MIN)]
    asked = [*(peer for peer in queryable if peer.node_id.hex() == known), *same_rack, *other_racks]
    return list({peer.node_id: peer for peer in asked}.values())[:QUERIED_NODES_MAX]


def _round_robin(racks: Mapping[str, Sequence[PeerNode]], turn: int) -> list[PeerNode]:
    """Pick nodes round-robin across racks, starting at rack `turn`."""
    names = sorted(racks)
    start = turn % max(1, len(names))
    rounds = zip_longest(*(racks[name] for name in (*names[start:], *names[:start])))
    nodes = (node for nodes in rounds for node in nodes if node is not None)
    return list(islice(nodes, QUERIED_NODES_MAX))


def rank(
    need: ResourceRequest,
    own: NodeCapacity | None,
    others: Sequence[NodeCapacity],
    now_unix_seconds: float,
) -> list[NodeOption]:
    """Rank nodes for a job, best first; unsuitable nodes come last, with reasons."""
    machines = [*([own] if own is not None else []), *others]
    own_node = None if own is None else own.node
    scores: dict[str, float] = {}
    terms: dict[str, list[TermRow]] = {}
    for row in explain_places(need, machines, now_unix_seconds):
        scores[row.node] = scores.get(row.node, 0.0) + row.contribution
        terms.setdefault(row.node, []).append(row)
    options = [
        NodeOption(
            node=machine.node,
            name=machine.shown,
            is_own=machine.node == own_node,
            score=scores.get(machine.node),
            terms=tuple(terms.get(machine.node, ())),
            has_shared_gpu=machine.node in scores and can_join(need, machine),
        )
        for machine in machines
    ]
    options = [
        _with_refusal(option, need, machine) if option.score is None else option
        for option, machine in zip(options, machines, strict=True)
    ]
    return sorted(options, key=_order)


def fits_when_empty(need: ResourceRequest, machine: NodeCapacity) -> bool:
    """Return whether a job's GPUs would fit on a node once the node's jobs have ended."""
    # A peer does not report what its jobs reserve, and the order accounts for that itself.
    gpus_only = replace(need, cpu_count=0, memory_bytes=0)
    empty = release(machine, [holder for gpu in machine.gpus for holder in gpu.holders])
    return fit(gpus_only, empty).packing is not None


def could_run_on(need: ResourceRequest, machine: NodeCapacity) -> bool:
    """Return whether a node accepts jobs of this user, and has the GPUs for this one."""
    return not machine.gate_reason and fits_when_empty(need, machine)


def can_preempt_on(need: ResourceRequest, machine: NodeCapacity) -> bool:
    """Return whether a node has enough free or preemptible GPUs for the job."""
    # A job can preempt a GPU's current job if its priority is above the GPU's `yields_above`.
    capable = [
        gpu
        for gpu in usable_gpus(need, _without_yielding_shares(need, machine))
        if not gpu_refusal(need, gpu)
        or (gpu.yields_above is not None and gpu.yields_above < need.priority)
    ]
    return bool(need.gpu_count) and not machine.gate_reason and len(capable) >= need.gpu_count


def _without_yielding_shares(need: ResourceRequest, machine: NodeCapacity) -> NodeCapacity:
    """A shared job needs only enough room on a GPU, so some of that GPU's jobs may stay."""
    if not need.is_shared:
        return machine
    yielding = [
        share.job
        for gpu in machine.gpus
        for share in gpu.shares
        if share.yields_above is not None and share.yields_above < need.priority
    ]
    return release(machine, yielding)


def preemption_nodes(need: ResourceRequest, machines: Sequence[NodeCapacity]) -> list[NodeCapacity]:
    """Return nodes where the job could preempt, lowest victim priority first."""

    def victim_priorities(machine: NodeCapacity) -> tuple[list[int], str]:
        above = [gpu.yields_above for gpu in machine.gpus]
        if need.is_shared:
            above += (share.yields_above for gpu in machine.gpus for share in gpu.shares)
        priorities = [priority for priority in above if priority is not None]
        return sorted(priorities)[: need.gpu_count], machine.node

    return sorted((node for node in machines if can_preempt_on(need, node)), key=victim_priorities)


def why_patient(
    need: ResourceRequest,
    own: NodeCapacity | None,
    others: Sequence[NodeCapacity],
    now_unix_seconds: float,
) -> tuple[frozenset[str], str]:
    """Return the nodes too slow for a job with patience, and the pending reason if all are."""
    reservation_table = ReservationTable(
        [*([own] if own is not None else []), *others], now_unix_seconds
    )
    matches = reservation_table.candidates(need)
    acceptable, reason = worth_taking(need, reservation_table, matches, now_unix_seconds)
    nodes = frozenset(candidate.machine.node for candidate in matches)
    return nodes - {candidate.machine.node for candidate in acceptable}, reason


def fastest_of(
    need: ResourceRequest, machines: Sequence[NodeCapacity], now_unix_seconds: float
) -> NodeSpeed:
    """Return the node that would run the job fastest if idle."""
    return best_speed(need, ReservationTable(machines, now_unix_seconds))


def better_nodes(options: Sequence[NodeOption]) -> list[NodeOption]:
    """Return the peers that beat the local node by `BETTER_BY`, best first.

    Room on a shared GPU outweighs any score.
    """
    own = next((option for option in options if option.is_own), None)
    if own is not None and own.score is not None and own.has_shared_gpu:
        return []
    score_to_beat = None if own is None or own.score is None else own.score + BETTER_BY
    return [
        option
        for option in options
        if not option.is_own
        and option.score is not None
        and (score_to_beat is None or option.score > score_to_beat or option.has_shared_gpu)
    ]


def _order(option: NodeOption) -> tuple[bool, bool, float, bool, str]:
    score = 0.0 if option.score is None else option.score
    return option.score is None, not option.has_shared_gpu, -score, not option.is_own, option.node


def _with_refusal(
    option: NodeOption, request: ResourceRequest, machine: NodeCapacity
) -> NodeOption:
    refusals = fit(request, machine).refusals
    reason = (
        "; ".join(refusal.line for refusal in refusals) or "capacity is reserved for other jobs"
    )
    return replace(option, reason=reason, busy=refusals[0].busy if len(refusals) == 1 else None)


def free_gpus(one: PeerNode) -> int | None:
    """Return a peer's last reported free GPU count; None if unknown."""
    state = one.state
    if state is None or state.gpu_count is None:
        return None
    healthy = state.gpu_count if state.gpu_healthy_count is None else state.gpu_healthy_count
    return None if state.gpu_busy_count is None else healthy - state.gpu_busy_count


def _may_have_free(request: ResourceRequest, peer: PeerNode) -> bool:
    free = free_gpus(peer)
    return free is None or free >= request.gpu_count


def _rack_may_have_free(request: ResourceRequest, peer: PeerNode) -> bool:
    return peer.free_gpus_of_rack is None or peer.free_gpus_of_rack >= request.gpu_count


TRIGGER_INTERVAL_SECONDS = 3.0
"""Minimum interval between triggers, to damp intermittently busy GPUs."""


class FreeGpus:
    """Tracks free GPU counts per rack peer and per remote rack."""

    def __init__(self) -> None:
        self._known: dict[str, int] = {}
        self._announced_at = -TRIGGER_INTERVAL_SECONDS

    def are_more(self, others: Sequence[PeerNode], now: float) -> bool:
        """Record the current counts, and return whether GPUs have become free.

        The result is True if any count rose above its minimum since the last True result, but at
        most once in `TRIGGER_INTERVAL_SECONDS`.
        """
        free = {}
        for peer in others:
            # Of a peer in another rack, only its rack's total is known.
            if peer.state is None:
                where = peer.rack
                count = peer.free_gpus_of_rack
            else:
                where = peer.name
                count = free_gpus(peer)
            if count is not None:
                free[where] = count
        before = self._known
        is_more = any(count > before.get(where, 0) for where, count in free.items())
        if is_more and now >= self._announced_at + TRIGGER_INTERVAL_SECONDS:
            self._known = free
            self._announced_at = now
            return True
        # A rate-limited increase stays pending for the next call.
        self._known = {where: min(count, before.get(where, 0)) for where, count in free.items()}
        return False
