"""Adds the metric names of other exporters. Only an agent that serves them loads their tables."""

from collections.abc import Iterable, Mapping

from esnode.telemetry.metrics.aliases import (
    DCGM,
    ESNODE_CORE,
    KUBERNETES,
    with_index,
    with_latest_labels,
)
from esnode.telemetry.metrics.aliases_node import NODE
from esnode.telemetry.metrics.aliases_system import NODE_SYSTEM
from esnode.telemetry.metrics.model import Metric

ALIASES: Mapping[str, tuple[Metric, ...]] = {
    "esnode-core": ESNODE_CORE,
    "dcgm": DCGM,
    "node": (*NODE, *NODE_SYSTEM),
}
"""Alias sets that `metric_aliases` can enable."""


def with_aliases(
    metrics: tuple[Metric, ...],
    aliases: Iterable[str],
    *,
    is_kubernetes: bool,
    has_dcgm_extras: bool,
) -> tuple[Metric, ...]:
    """Return `metrics`, followed by the families of the named alias sets."""
    if "esnode-core" in aliases:
        metrics = tuple(map(with_index, metrics))
    for name, family in ALIASES.items():
        if name in aliases:
            if has_dcgm_extras and family is DCGM:
                metrics += tuple(map(with_latest_labels, family))
            else:
                metrics += family
    if is_kubernetes:
        metrics = (*metrics, *KUBERNETES)
    return metrics
