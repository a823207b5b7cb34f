"""Builds nodes and racks as test input for the predictions of `esnode power capacity`."""

from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.power.forecast.model import DemandStep, GpuDemand, NodeDemand


def node(*demand, floor_watts=1000):
    """Return a node with one GPU that wants these watts in turn.

    The node's power supply is 80% efficient.
    """
    gpu = GpuDemand(lowest_watts=200, highest_watts=700, steps=[DemandStep(w, w) for w in demand])
    return NodeDemand(floor_watts=floor_watts, lowest_watts=1000, highest_watts=1625, gpus=(gpu,))


def layout(*node_ids):
    slots = (Slot(name=f"u{at}", floor_watts=1000, node_id=one) for at, one in enumerate(node_ids))
    return Layout(margin_ppm=0, slots=tuple(slots))
