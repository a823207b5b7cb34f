"""Says what a temporary limit bounds, and why it cannot be met.

A temporary limit holds racks below their budgets for a period. By default it bounds the sum of the
nodes' caps. With `--mean` it bounds each minute's metered mean draw instead: feedback from the
meters then *regulates* the racks, which needs a meter on every node. A `RackTarget` is one rack or
domain with its watts under the limit.

Terms:

- A node's *reserve* is the power that is set aside for everything but its capped devices.
"""

from collections.abc import Collection, Iterator, Sequence
from math import ceil

from cluster.base.ids import NodeId
from cluster.identity.limit_records import LimitAdded
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.regulator import SLACK_RATIO_MAX
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import precise_percent_text, sentence_list, watts_text
from esnode.power.budgets.floors import (
    explain_floor,
    is_reserve_contradicted,
    needed_floors,
    needed_layout,
)
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.nested_domains import racks_in
from esnode.power.curtailment.plan import RackTarget
from esnode.power.rack.slots import slot_of
from esnode.power.report.status_limits import OVER
from esnode.sdk.base.context import PowerContext
from esnode.sdk.base.session import Session
from esnode.sdk.curtailment.limit_status import fetch_limits


def _unmetered(context: PowerContext) -> list[InventoryNode]:
    return [node for node in context.machines if not node.has_meter]


def _with_unknown_meter(context: PowerContext) -> dict[NodeId, str]:
    """Return the rack of each omitted node whose rack's summary does not confirm its meters."""
    return {
        node_id: rack
        for rack, is_metered in context.summarized_racks.items()
        if not is_metered and (config := context.domain_configs.get(rack_domain_id(rack)))
        for node_id in config.holders
    }


def metered_racks(context: PowerContext) -> set[str]:
    """Return the racks and other domains in which every node reports a metered draw."""
    unmetered = _unmetered(context)
    ids = {node.node_id for node in unmetered}.union(_with_unknown_meter(context))
    racks = {node.rack for node in context.machines} - {node.rack for node in unmetered}
    racks.update(rack for rack, is_metered in context.summarized_racks.items() if is_metered)
    domains = {
        domain_id
        for domain_id, config in context.domain_configs.items()
        if not is_rack_domain(domain_id) and ids.isdisjoint(config.holders)
    }
    return racks | domains


def tighter_domain_notes(context: PowerContext, targets: Sequence[RackTarget]) -> Iterator[str]:
    """Name the domains that allow less than their racks, since a cut of racks starts higher."""
    budgets = {target.rack: target.config.budget_watts for target in targets}
    for domain_id, config in context.domain_configs.items():
        racks = racks_in(config, context.machines)
        if sum(budgets.get(rack, 0) for rack in racks) > config.budget_watts:
            yield (
                f"{domain_id} already holds its racks to {watts_text(config.budget_watts)}, so "
                f"their draw falls less than shown; to cut from there, limit {domain_id} instead"
            )


def shortfalls(
    targets: Sequence[RackTarget],
    unlimited: Sequence[str],
    *,
    is_total: bool,
    regulated: Collection[str] = (),
    machines: Sequence[InventoryNode] = (),
) -> list[str]:
    """Say why the limit cannot be met, and how far it can go.

    Floors overstate the draw, so feedback can take `regulated` racks somewhat below them. A node in
    `machines` that needs more than its slot's floor counts at the floor that it needs.
    """
    lines = []

    # A limit on the total is judged for all racks together, and any other limit rack by rack.
    groups = [targets] if is_total else [[target] for target in targets]
    for group in groups:
        reachable = sum(_reachable_watts(target, regulated, machines) for target in group)
        if reachable > total_watts(group):
            budget = sum(target.config.budget_watts for target in group)
            lines.append(
                f"{'the total' if is_total else group[0].rack} cannot go below "
                f"{watts_text(reachable)}, a cut of "
                f"{precise_percent_text(1 - reachable / budget)}: that "
                f"is {'the least that feedback can hold under ' if regulated else ''}its floors, "
                "static loads and margin. For more, stop jobs or power nodes off. "
                "`esnode power explain NODE` shows whether a floor can be lowered"
            )
            lines += (line for target in group for line in _low_floors(target, machines))
    if unlimited:
        lines.append(f"not limited, for lack of a power budget: {sentence_list(unlimited)}")
    return lines


def floor_notes(context: PowerContext, targets: Sequence[RackTarget]) -> list[str]:
    """Explain this node's floor if it blocks a limit. A cut must not wait for other nodes."""
    local = next((node for node in context.machines if node.is_queried), None)
    parts = (context.power.get("cap") or {}).get("floor_parts")
    if not (local and parts):
        return []
    for target in targets:
        if local.node_id in target.config.holders and target.watts < target.reachable_watts:
            slot = slot_of(target.config, local.node_id)
            is_low = is_reserve_contradicted(context.power)
            return [explain_floor([local.name], parts, slot, is_reserve_low=is_low)]
    return []


def _reachable_watts(
    target: RackTarget, regulated: Collection[str], machines: Sequence[InventoryNode]
) -> int:
    lowest_watts = needed_layout(target.config, machines).lowest_budget_watts
    if target.rack in regulated:
        lowest_watts = ceil(lowest_watts / (1 + SLACK_RATIO_MAX))
    return max(target.watts, lowest_watts)


def _low_floors(target: RackTarget, machines: Sequence[InventoryNode]) -> Iterator[str]:
    """Name the nodes that count at more than their slots' floors."""
    names = {node.node_id: node.name for node in machines}
    node_ids = {slot.name: slot.node_id for slot in target.config.slots}
    for slot in needed_floors(target.config, machines):
        if (node_id := node_ids[slot.name]) is not None:
            yield (
                f"{names[node_id]} needs more than its floor: it cannot be capped below "
                f"{watts_text(slot.floor_watts)}"
            )


def limit_notes(
    session: Session,
    context: PowerContext,
    targets: Sequence[RackTarget],
    terms: LimitAdded,
) -> Iterator[str]:
    """Say what the limit bounds, and how it combines with the racks' other limits."""
    racks = {target.rack for target in targets}
    if not terms.is_mean:
        if any(target.config.peak_watts for target in targets):
            yield "a limit bounds the caps, so the peak is not used while it applies"
        if racks <= metered_racks(context):
            yield (
                "caps overstate the draw; --mean holds the metered mean and sheds less, but does "
                "not protect a UPS or a breaker"
            )
    else:
        yield "the limit bounds each minute's mean; the draw can exceed it for seconds"
        holders = {node_id for target in targets for node_id in target.config.holders}
        unmetered = _unmetered(context)
        names = [node.name for node in unmetered if node.rack in racks or node.node_id in holders]
        if names:
            yield f"without a meter reading, {sentence_list(names)} will count the whole reserve"
        unknown = _with_unknown_meter(context)
        if unread := sorted({unknown[node_id] for node_id in holders & unknown.keys()}):
            yield f"in {shortened_list(unread)}, nodes without a meter will count the whole reserve"
        if any(target.watts < target.reachable_watts for target in targets):
            yield "the limit is below the floors, and holds only if the nodes draw less than those"
    for other in fetch_limits(session.endpoint)["limits"]:
        is_shared = other["state"] not in OVER and racks & other["rack_watts"].keys()
        if is_shared and other.get("is_mean", False) != terms.is_mean:
            yield (
                f"while limit {other['id']} applies too, the one with --mean also bounds the caps, "
                "which sheds more than is shown here"
            )


def total_watts(targets: Sequence[RackTarget]) -> int:
    """Return the sum of the racks' limits."""
    return sum(target.watts for target in targets)
