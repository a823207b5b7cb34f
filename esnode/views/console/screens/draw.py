"""One figure for a node's draw on every screen."""

from esnode.model.documents.status import NodeStatus
from esnode.views.console.store import POWER, View
from esnode.views.text.cluster_text import find


def with_current_draw(view: View) -> NodeStatus:
    """Return the node's status, under a cap with the draw that the cluster's screens show.

    The meter's own reading is late, and can still exceed a cap that was just lowered.
    """
    status = view.status
    power = view.get(view.of_node(POWER))
    draw = find(power, "cap", "draw_watts")
    if draw is None or find(power, "cap", "in_force_watts") is None:
        return status
    reading = status.get("node_power")
    if reading and find(power, "cap", "is_draw_estimated"):
        reading = {**reading, "estimated": True}
    return {**status, "node_power_watts": draw, "node_power": reading}
