"""The two ends of a rack's demand, where readings are missing or a power limit hid the demand.

A capacity estimate recommends from the upper end, at which the rack is slowest, and also states
the speeds at the lower end.
"""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.layout import Layout
from esnode.power.forecast.model import NodeDemand
from esnode.power.forecast.premises import steady_steps, with_steps
from esnode.power.forecast.rack import Demands, node_slots
from esnode.sdk.forecast.demand import NodeReading, known_demands


def with_unread_nodes_busy(
    layout: Layout, readings: Mapping[NodeId, NodeReading]
) -> dict[NodeId, NodeReading]:
    """Let each node without a demand count as a fully busy one with the most similar floor."""
    known = {key: reading for key, reading in readings.items() if reading.demand}
    floors = {slot.node_id: slot.floor_watts for slot in node_slots(layout) if slot.node_id}
    models = [key for key, node in known_demands(known).items() if node.gpus and key in floors]
    unread = {}
    for key, floor_watts in floors.items():
        if key not in known and models:
            _, nearest = min((abs(floors[model] - floor_watts), model) for model in models)
            unread[key] = _busy_copy(known[nearest])
    return {**readings, **unread}


def _busy_copy(reading: NodeReading) -> NodeReading:
    def busy(node: NodeDemand) -> NodeDemand:
        return with_steps(node, [steady_steps(gpu, gpu.highest_watts) for gpu in node.gpus])

    assert reading.demand is not None
    return replace(
        reading,
        demand=busy(reading.demand),
        limited=reading.limited and busy(reading.limited),
        least_steps=[steady_steps(gpu, 0.0) for gpu in reading.demand.gpus],
        unread_gpu_count=len(reading.demand.gpus),
        is_limit_guessed=False,
    )


def least_demands(readings: Mapping[NodeId, NodeReading]) -> Demands | None:
    """Return the demand at the lower end of its range; None if all of it is known."""
    if not any(reading.least_steps for reading in readings.values()):
        return None
    return {
        key: with_steps(node, steps) if (steps := readings[key].least_steps) else node
        for key, node in known_demands(readings).items()
    }
