"""Reads what a preview forecasts from: the demand of a budget's nodes, and the other budgets."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.commands import GenesisCommand
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.layout import Layout
from esnode.client import AgentEndpoint
from esnode.power.budgets.floors import explain_floor, is_floor_off, is_reserve_contradicted
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.domain_part import Setting, rack_part
from esnode.power.forecast.forecast import forecast
from esnode.power.forecast.rack import (
    at_full_load,
    node_slots,
)
from esnode.power.rack.slots import slot_of
from esnode.power.site.changes import occupied_layout
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.context import PowerContext
from esnode.sdk.forecast.demand import NodeReading, known_demands, read_present_load

_FLOOR_LINES_MAX = 3


def read_slots(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], layout: Layout
) -> dict[NodeId, NodeReading]:
    """Read the present demand of the nodes that have slots."""
    slot_node_ids = {slot.node_id for slot in node_slots(layout)}
    # The socket has both roles: it answers for the local node, and relays requests to the others.
    return read_present_load(
        socket, socket, (node for node in machines if node.node_id in slot_node_ids)
    )


def overlapping_domains(
    configs: Iterable[DomainConfig], domains: Collection[DomainConfig | GenesisCommand]
) -> list[DomainConfig]:
    """Return the domains that have a node of `domains`, including those themselves."""
    nodes = {slot.node_id for domain in domains for slot in domain.slots}
    return [config for config in configs if not nodes.isdisjoint(config.holders)]


def setting_of(config: DomainConfig) -> Setting:
    """Return a domain's present layout and budget."""
    setting = Setting(occupied_layout(config), config.budget_watts, config.peak_watts)
    return setting.with_fallback(config.fallback)


def other_slowdowns(
    socket: AgentEndpoint, context: PowerContext, config: DomainConfig, rack: Setting | None
) -> tuple[list[float | None], bool]:
    """Predict how much the budget of the domain `config`, such as a row, slows the work.

    With a planned `rack`, the prediction is for that rack's nodes, at the part of the domain's
    budget that the other racks leave them. Otherwise it is for all nodes of the domain.

    Return the slowdown ratios as ``[present load, full load]``, each None if it cannot be
    predicted, and whether all GPUs are idle.
    """
    if is_circuit_domain(config.domain_id):  # a circuit has only some of the rack's nodes
        rack = None
    whole_domain = setting_of(config)
    present = known_demands(read_slots(socket, context.machines, whole_domain.layout))
    node_ids = {slot.node_id for slot in node_slots((rack or whole_domain).layout)}
    # The other racks in the domain compete for its budget.
    other_racks = [
        setting_of(other)
        for other in overlapping_domains(context.domain_configs.values(), [config])
        if is_rack_domain(other.domain_id) and node_ids.isdisjoint(other.holders)
    ]

    ratios = []
    for demands, is_full in ((present, False), (at_full_load(present), True)):
        setting = rack_part(rack, whole_domain, other_racks, demands) if rack else whole_domain
        members = {node_id: node for node_id, node in demands.items() if node_id in node_ids}
        expected = forecast(setting, members)
        ratios.append((expected.at_full_load() if is_full else expected).slowdown_ratio())
    return ratios, forecast(rack or whole_domain, present).is_idle


def floor_lines(
    readings: Mapping[NodeId, NodeReading],
    config: DomainConfig | None = None,
    *,
    only_oversized: bool = False,
) -> list[str]:
    """Explain the floors of the most common kinds of node, in the slots of `config` if given.

    With `only_oversized`, explain only the kinds whose slots have a needlessly high floor.
    """
    slots = {slot.node_id: slot for slot in config.slots} if config else {}
    kinds: defaultdict[tuple[object, ...], list[NodeId]] = defaultdict(list)
    for node_id, reading in sorted(readings.items(), key=lambda item: item[1].name):
        if parts := reading.floor_parts:
            slot_watts = config.node_floor_watts(node_id) if config and node_id in slots else None
            is_reserve_low = is_reserve_contradicted(reading.document)
            is_oversized = (
                slot_watts is not None
                and not is_reserve_low
                and slot_watts > parts["floor_watts"]
                and is_floor_off(parts["floor_watts"], slot_watts)
            )
            if only_oversized and not is_oversized:
                continue
            # Nodes are of one kind if their floors agree to 100 W and have the same origin.
            kind = (
                round(parts["floor_watts"], -2),
                parts["reserve_watts"],
                parts["reserve_source"],
                slot_watts,
                is_reserve_low,
            )
            kinds[kind].append(node_id)
    lines = []
    for node_ids in sorted(kinds.values(), key=len, reverse=True)[:_FLOOR_LINES_MAX]:
        place = slot_of(config, node_ids[0])
        names = [readings[node_id].name for node_id in node_ids]
        first = readings[node_ids[0]]
        is_low = is_reserve_contradicted(first.document)
        assert first.floor_parts is not None
        lines.append(explain_floor(names, first.floor_parts, place, is_reserve_low=is_low))
    return lines
