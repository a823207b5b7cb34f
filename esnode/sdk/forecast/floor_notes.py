"""Explains the floors of a budget's nodes, for previews and for the refusal of a low budget."""

from collections import defaultdict
from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.power.ledger.domain_config import DomainConfig
from esnode.power.budgets.floors import explain_floor, is_floor_off, is_reserve_contradicted
from esnode.power.rack.slots import slot_of
from esnode.sdk.forecast.demand import NodeReading

_FLOOR_LINES_MAX = 3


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
