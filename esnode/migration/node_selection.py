"""Selects and ranks candidate nodes for a job. Advisory: the destination decides on admission."""

from collections.abc import Mapping, Sequence
from itertools import islice, zip_longest

from cluster.base.structs import dataclass
from esnode.federation.peers import PeerNode
from esnode.workloads.scheduler.decide import explain_places
from esnode.workloads.scheduler.filters import fit, gpu_refusal, usable_gpus
from esnode.workloads.scheduler.machine import NodeCapacity
from esnode.workloads.scheduler.patience import NodeSpeed, best_speed, worth_taking
from esnode.workloads.scheduler.request import ResourceRequest
from esnode.workloads.scheduler.reservations import ReservationTable
from esnode.workloads.scheduler.scoring import TermRow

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
    terms: tuple[TermRow, ...] = ()


def candidates(
    need: ResourceRequest,
    own: PeerNode,
    others: Sequence[PeerNode],
    turn: int,
    *,
    are_full_asked: bool = False,
    known: str = "",
) -> list[PeerNode]:
    """Return the nodes to query, most promising first; `turn` rotates racks and ties.

    Nodes without free GPUs are skipped unless `are_full_asked` or the job has patience. The node
    `known` is included even if full.
    """
    are_full_asked = are_full_asked or need.patience_seconds > 0.0
    fit_to_ask = [
        one
        for one in others
        if one.is_here
        and one.is_fine
        and (not need.nodes or one.name in need.nodes or one.node_id.hex() in need.nodes)
        and (not need.racks or one.rack in need.racks)
    ]
    mates = [one for one in fit_to_ask if one.rack == own.rack]
    if not are_full_asked:
        mates = [one for one in mates if _may_have_free(need, one)]
    mates.sort(key=lambda one: (-(free_gpus(one) or 0), (one.node_id[0] + turn) % 256, one.node_id))
    free: dict[str, list[PeerNode]] = {}
    full: dict[str, list[PeerNode]] = {}
    for one in sorted(fit_to_ask, key=lambda one: ((one.node_id[0] + turn) % 256, one.node_id)):
        if one.rack != own.rack:
            racks = free if _rack_may_have_free(need, one) else full
            racks.setdefault(one.rack, []).append(one)
    near, far = mates[:QUERIED_NODES_MAX], _one_of_each(free, turn)
    if are_full_asked:
        # Always include one full rack, while preferring racks with free GPUs.
        others_far = _one_of_each(full, turn)
        far = [*far[: FAR_MIN - 1], *others_far[:1], *far[FAR_MIN - 1 :], *others_far[1:]]
    near = near[: max(QUERIED_NODES_MAX - len(far), QUERIED_NODES_MAX - FAR_MIN)]
    asked = [*(one for one in fit_to_ask if one.node_id.hex() == known), *near, *far]
    return list({one.node_id: one for one in asked}.values())[:QUERIED_NODES_MAX]


def _one_of_each(racks: Mapping[str, Sequence[PeerNode]], turn: int) -> list[PeerNode]:
    """Pick nodes round-robin across racks, starting at rack `turn`."""
    names = sorted(racks)
    start = turn % max(1, len(names))
    rounds = zip_longest(*(racks[name] for name in (*names[start:], *names[:start])))
    nodes = (one for nodes in rounds for one in nodes if one is not None)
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
            reason="" if machine.node in scores else _why_not(need, machine),
            terms=tuple(terms.get(machine.node, ())),
        )
        for machine in machines
    ]
    return sorted(options, key=_order)


def can_preempt_on(need: ResourceRequest, machine: NodeCapacity) -> bool:
    """Return whether a node has enough free or preemptible GPUs for the job."""
    could = [
        gpu
        for gpu in usable_gpus(need, machine)
        if not gpu_refusal(need, gpu)
        or (gpu.yields_above is not None and gpu.yields_above < need.priority)
    ]
    return bool(need.gpu_count) and not machine.gate_reason and len(could) >= need.gpu_count


def preemption_nodes(need: ResourceRequest, machines: Sequence[NodeCapacity]) -> list[NodeCapacity]:
    """Return nodes where the job could preempt, lowest victim priority first."""

    def harm(machine: NodeCapacity) -> tuple[list[int], str]:
        known = [one.yields_above for one in machine.gpus if one.yields_above is not None]
        return sorted(known)[: need.gpu_count], machine.node

    return sorted((one for one in machines if can_preempt_on(need, one)), key=harm)


def why_patient(
    need: ResourceRequest,
    own: NodeCapacity | None,
    others: Sequence[NodeCapacity],
    now_unix_seconds: float,
) -> tuple[frozenset[str], str]:
    """Return the nodes too slow for a job with patience, and the pending reason if all are."""
    rooms = ReservationTable([*([own] if own is not None else []), *others], now_unix_seconds)
    found = rooms.candidates(need)
    kept, why = worth_taking(need, rooms, found, now_unix_seconds)
    nodes = frozenset(one.machine.node for one in found)
    return nodes - {one.machine.node for one in kept}, why


def fastest_of(
    need: ResourceRequest, machines: Sequence[NodeCapacity], now_unix_seconds: float
) -> NodeSpeed:
    """Return the node that would run the job fastest if idle."""
    return best_speed(need, ReservationTable(machines, now_unix_seconds))


def better_nodes(options: Sequence[NodeOption]) -> list[NodeOption]:
    """Return the peers that beat the local node by `BETTER_BY`, best first."""
    own = next((one for one in options if one.is_own), None)
    least = None if own is None or own.score is None else own.score + BETTER_BY
    return [
        one
        for one in options
        if not one.is_own and one.score is not None and (least is None or one.score > least)
    ]


def _order(option: NodeOption) -> tuple[bool, float, bool, str]:
    score = 0.0 if option.score is None else option.score
    return option.score is None, -score, not option.is_own, option.node


def _why_not(need: ResourceRequest, machine: NodeCapacity) -> str:
    refusals = fit(need, machine).refusals
    return "; ".join(one.line for one in refusals) or "capacity is reserved for other jobs"


def free_gpus(one: PeerNode) -> int | None:
    """Return a peer's last reported free GPU count; None if unknown."""
    state = one.state
    if state is None or state.gpu_count is None:
        return None
    healthy = state.gpu_count if state.gpu_healthy_count is None else state.gpu_healthy_count
    return None if state.gpu_busy_count is None else healthy - state.gpu_busy_count


def _may_have_free(need: ResourceRequest, one: PeerNode) -> bool:
    free = free_gpus(one)
    return free is None or free >= need.gpu_count


def _rack_may_have_free(need: ResourceRequest, one: PeerNode) -> bool:
    return one.free_gpus_of_rack is None or one.free_gpus_of_rack >= need.gpu_count


TRIGGER_INTERVAL_SECONDS = 3.0
"""Minimum interval between triggers, to damp intermittently busy GPUs."""


class FreeGpus:
    """Tracks free GPU counts per rack peer and per remote rack."""

    def __init__(self) -> None:
        self._known: dict[str, int] = {}
        self._told_at = -TRIGGER_INTERVAL_SECONDS

    def are_more(self, others: Sequence[PeerNode], now: float) -> bool:
        """Return whether any count rose above its minimum since the last True result."""
        free = {
            one.rack if one.state is None else one.name: count
            for one in others
            if (count := one.free_gpus_of_rack if one.state is None else free_gpus(one)) is not None
        }
        before = self._known
        is_more = any(count > before.get(where, 0) for where, count in free.items())
        if is_more and now >= self._told_at + TRIGGER_INTERVAL_SECONDS:
            self._known, self._told_at = free, now
            return True
        # A rate-limited increase stays pending for the next call.
        self._known = {where: min(count, before.get(where, 0)) for where, count in free.items()}
        return False
