"""Replays equal cases once. Most premises of a capacity report leave most methods unchanged."""

from collections.abc import Hashable, Sequence
from math import inf

from cluster.base.structs import replace
from esnode.power.forecast.model import NodeDemand, Prediction, predict
from esnode.power.forecast.thinned_steps import record_of


class PredictionCache:
    """The predictions of one report. The recorded steps must not change during its life."""

    def __init__(self) -> None:
        self._predictions: dict[Hashable, Prediction] = {}
        self._nodes: list[NodeDemand] = []
        """Keeps the steps alive, because keys hold their `id`."""

    def predict(
        self,
        nodes: Sequence[NodeDemand],
        shared_watts: float,
        metered_watts: float,
        *,
        is_static: bool,
        knows_demand: bool,
    ) -> Prediction:
        """Return the result of `model.predict`."""
        node_keys = tuple(_node_key(node, has_peak=metered_watts < inf) for node in nodes)
        key = node_keys, shared_watts, metered_watts, is_static, knows_demand
        if key not in self._predictions:
            self._nodes += nodes
            self._predictions[key] = predict(
                nodes, shared_watts, metered_watts, is_static=is_static, knows_demand=knows_demand
            )
        return self._predictions[key]


def _node_key(node: NodeDemand, *, has_peak: bool) -> Hashable:
    # Samples of one record are equal if they are equally long.
    gpus = tuple(
        (replace(gpu, steps=()), id(record_of(gpu.steps).steps), len(gpu.steps))
        for gpu in node.gpus
    )
    uses_meter = has_peak or node.budget_parts
    return replace(node, gpus=(), meter=node.meter if uses_meter else None), gpus
