"""Which nodes are asked for a place, and which of those that have one gets the job.

Pure. Its own file because both are advice: the node that is asked has the last word. It must not
know how anybody is asked.
"""

from collections.abc import Mapping, Sequence
from itertools import islice, zip_longest

from cluster.base.structs import dataclass
from esnode.migration.peers import Neighbour
from esnode.workloads.scheduler.decide import explain_places
from esnode.workloads.scheduler.filters import fit, gpu_refusal, usable_gpus
from esnode.workloads.scheduler.machine import MachinePlace
from esnode.workloads.scheduler.patience import Pace, best_pace, worth_taking
from esnode.workloads.scheduler.request import Need
from esnode.workloads.scheduler.reservations import Rooms
from esnode.workloads.scheduler.scoring import TermRow

ASKED_MAX = 8
"""So many nodes are asked about one job at once."""
FAR_MIN = ASKED_MAX // 2
"""So many of them in other racks, if there are any."""
BETTER_BY = 0.15
"""So much higher a score has to be than that of staying: giving a job away costs something too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """One machine, as one job sees it."""

    node: str
    name: str
    is_own: bool
    score: float | None
    """None where it has no place for the job."""
    reason: str = ""
    """Why not."""
    terms: tuple[TermRow, ...] = ()


def candidates(
    need: Need,
    own: Neighbour,
    others: Sequence[Neighbour],
    turn: int,
    *,
    are_full_asked: bool = False,
    known: str = "",
) -> list[Neighbour]:
    """Whom to ask, the most promising first; `turn` spreads jobs over racks and equal nodes.

    Who has no free GPUs by what is told is left out, unless `are_full_asked`: somebody there may
    make room, or have the GPUs that a job with patience waits for. `known` is asked in any case.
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
    free: dict[str, list[Neighbour]] = {}
    full: dict[str, list[Neighbour]] = {}
    for one in sorted(fit_to_ask, key=lambda one: ((one.node_id[0] + turn) % 256, one.node_id)):
        if one.rack != own.rack:
            racks = free if _rack_may_have_free(need, one) else full
            racks.setdefault(one.rack, []).append(one)
    near, far = mates[:ASKED_MAX], _one_of_each(free, turn)
    if are_full_asked:
        # One of them each time, so that free GPUs are found first and full racks are heard of, too.
        others_far = _one_of_each(full, turn)
        far = [*far[: FAR_MIN - 1], *others_far[:1], *far[FAR_MIN - 1 :], *others_far[1:]]
    near = near[: max(ASKED_MAX - len(far), ASKED_MAX - FAR_MIN)]
    asked = [*(one for one in fit_to_ask if one.node_id.hex() == known), *near, *far]
    return list({one.node_id: one for one in asked}.values())[:ASKED_MAX]


def _one_of_each(racks: Mapping[str, Sequence[Neighbour]], turn: int) -> list[Neighbour]:
    """A node of each rack, beginning with another rack at each turn; then a second one of each."""
    names = sorted(racks)
    start = turn % max(1, len(names))
    rounds = zip_longest(*(racks[name] for name in (*names[start:], *names[:start])))
    nodes = (one for nodes in rounds for one in nodes if one is not None)
    return list(islice(nodes, ASKED_MAX))


def rank(
    need: Need, own: MachinePlace | None, others: Sequence[MachinePlace], now_unix_seconds: float
) -> list[Option]:
    """Every machine for a job, the best first, then those without a place with why."""
    machines = [*([own] if own is not None else []), *others]
    own_node = None if own is None else own.node
    scores: dict[str, float] = {}
    terms: dict[str, list[TermRow]] = {}
    for row in explain_places(need, machines, now_unix_seconds):
        scores[row.node] = scores.get(row.node, 0.0) + row.contribution
        terms.setdefault(row.node, []).append(row)
    options = [
        Option(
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


def would_make_room(need: Need, machine: MachinePlace) -> bool:
    """Whether a machine has enough GPUs that are free or whose jobs would make room for this."""
    could = [
        gpu
        for gpu in usable_gpus(need, machine)
        if not gpu_refusal(need, gpu)
        or (gpu.yields_above is not None and gpu.yields_above < need.priority)
    ]
    return bool(need.gpu_count) and not machine.gate_reason and len(could) >= need.gpu_count


def room_makers(need: Need, machines: Sequence[MachinePlace]) -> list[MachinePlace]:
    """Where others would make room for a job, the least important of them first."""

    def harm(machine: MachinePlace) -> tuple[list[int], str]:
        known = [one.yields_above for one in machine.gpus if one.yields_above is not None]
        return sorted(known)[: need.gpu_count], machine.node

    return sorted((one for one in machines if would_make_room(need, one)), key=harm)


def why_patient(
    need: Need, own: MachinePlace | None, others: Sequence[MachinePlace], now_unix_seconds: float
) -> tuple[frozenset[str], str]:
    """Which nodes are too slow for a job that has patience, and why it waits if all are."""
    rooms = Rooms([*([own] if own is not None else []), *others], now_unix_seconds)
    found = rooms.candidates(need)
    kept, why = worth_taking(need, rooms, found, now_unix_seconds)
    nodes = frozenset(one.machine.node for one in found)
    return nodes - {one.machine.node for one in kept}, why


def fastest_of(need: Need, machines: Sequence[MachinePlace], now_unix_seconds: float) -> Pace:
    """The machine that would be the fastest for a job if it were empty."""
    return best_pace(need, Rooms(machines, now_unix_seconds))


def better_ones(options: Sequence[Option]) -> list[Option]:
    """Those that the job should leave for, the best first; none where it is as well off here."""
    own = next((one for one in options if one.is_own), None)
    least = None if own is None or own.score is None else own.score + BETTER_BY
    return [
        one
        for one in options
        if not one.is_own and one.score is not None and (least is None or one.score > least)
    ]


def _order(option: Option) -> tuple[bool, float, bool, str]:
    score = 0.0 if option.score is None else option.score
    return option.score is None, -score, not option.is_own, option.node


def _why_not(need: Need, machine: MachinePlace) -> str:
    refusals = fit(need, machine).refusals
    return "; ".join(one.line for one in refusals) or "a place is kept there for others"


def free_gpus(one: Neighbour) -> int | None:
    """How many it has by what it told last; None where that is not known."""
    state = one.state
    if state is None or state.gpu_count is None:
        return None
    healthy = state.gpu_count if state.gpu_healthy_count is None else state.gpu_healthy_count
    return None if state.gpu_busy_count is None else healthy - state.gpu_busy_count


def _may_have_free(need: Need, one: Neighbour) -> bool:
    free = free_gpus(one)
    return free is None or free >= need.gpu_count


def _rack_may_have_free(need: Need, one: Neighbour) -> bool:
    return one.free_gpus_of_rack is None or one.free_gpus_of_rack >= need.gpu_count


HEAR_SECONDS = 3.0
"""GPUs that are busy now and then are no reason to ask all the time."""


class FreeGpus:
    """How many were free, by node, and by rack of the others."""

    def __init__(self) -> None:
        self._known: dict[str, int] = {}
        self._told_at = -HEAR_SECONDS

    def are_more(self, others: Sequence[Neighbour], now: float) -> bool:
        """Whether there are more than when this was last said, or than at any look since."""
        free = {
            one.rack if one.state is None else one.name: count
            for one in others
            if (count := one.free_gpus_of_rack if one.state is None else free_gpus(one)) is not None
        }
        before = self._known
        is_more = any(count > before.get(where, 0) for where, count in free.items())
        if is_more and now >= self._told_at + HEAR_SECONDS:
            self._known, self._told_at = free, now
            return True
        # What is not told now is still news at the next look.
        self._known = {where: min(count, before.get(where, 0)) for where, count in free.items()}
        return False
