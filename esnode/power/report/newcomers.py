"""Matches the nodes that have no slot yet with the vacant slots whose floors they use.

An operator reserves a slot before a new node is powered on. Until `esnode power join`, that node is
parked at its lowest cap, and the budget has both a vacant slot and a node outside it. The two are
one load. Nothing signed ties them together, so the slot could still be removed or given to another
node, and the budget does not count as enforced.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.power.report.status import PeerPowerReport


class Newcomer(NamedTuple):
    """A node without a slot, its reported cap, and the vacant slot that stands for it."""

    report: PeerPowerReport
    cap_watts: int
    slot: Slot

    @property
    def is_within_floor(self) -> bool:
        """Whether the node is capped, and its cap fits the watts that the slot reserves."""
        return not self.report.is_unset and self.cap_watts <= self.slot.floor_watts


def match_newcomers(
    config: DomainConfig, outside: Mapping[NodeId, PeerPowerReport]
) -> list[Newcomer]:
    """Pair the highest caps with the highest vacant floors. Each slot stands for one node.

    `outside` has the fresh reports of the nodes outside the budget.
    """
    retired = config.retired_nodes
    vacant = [
        slot
        for slot in config.slots
        if not slot.is_static
        and (slot.node_id is None or (slot.node_id in retired and slot.node_id not in outside))
    ]
    capped = [
        (round(report.cap_watts), report)
        for node_id, report in outside.items()
        if report.cap_watts is not None and node_id not in retired
    ]
    # An empty slot comes before a retired node's, as in `esnode power join`.
    vacant.sort(key=lambda slot: (-slot.floor_watts, slot.node_id is not None))
    capped.sort(key=lambda pair: pair[0], reverse=True)
    return [
        Newcomer(report, cap_watts, slot)
        for (cap_watts, report), slot in zip(capped, vacant, strict=False)
    ]


def counted_twice_watts(newcomers: Iterable[Newcomer]) -> int:
    """Return by how much the sum of these caps and these floors overstates the load."""
    return sum(min(newcomer.cap_watts, newcomer.slot.floor_watts) for newcomer in newcomers)


def held_note(newcomers: Sequence[Newcomer], outside_names: Collection[str]) -> str:
    """Continue the sentence about the nodes outside, if reserved floors cover all of them."""
    held = [newcomer for newcomer in newcomers if newcomer.is_within_floor]
    if not held or sorted(newcomer.report.name for newcomer in held) != sorted(outside_names):
        return ""
    if len(held) > 1:
        slots = shortened_list(sorted(newcomer.slot.name for newcomer in held))
        return (
            f", but are held within the floors reserved for slots {slots}; run `esnode power join` "
            "for each"
        )
    (newcomer,) = held
    return (
        f", but is held at {watts_text(newcomer.cap_watts)}, within the floor reserved for slot "
        f"{newcomer.slot.name}; run `esnode power join {newcomer.report.name}`"
    )
