"""Label names in any case, and the labels that tell nodes apart."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from esnode.base.inputs.errors import shortened, shortened_list
from esnode.power.recordings import metrics
from esnode.power.recordings.metrics import Labels

Origin = tuple[str, ...]
"""The values of a series' node labels, best first."""

GPU_LABELS = ("UUID", "uuid", "gpu_uuid")
INDEX_LABELS = ("gpu", "index", "gpu_id")
_SPELLINGS = {name.lower(): name for name in sorted(metrics.KNOWN_LABELS)}


def normalized(labels: Labels) -> Labels:
    """Restore the spelling of the known labels. Azure returns names in any case."""
    return {
        key if key in metrics.KNOWN_LABELS else _SPELLINGS.get(key.lower(), key): value
        for key, value in labels.items()
    }


def value_of(labels: Labels, name: str) -> str:
    """Return a label's value, whatever the case of its name; empty if it is absent."""
    if value := labels.get(name):
        return value
    return next((value for key, value in labels.items() if key.lower() == name.lower()), "")


def origin_of(labels: Labels, node_labels: Sequence[str]) -> Origin:
    """Return the names of a series' node. `localhost` is the last resort."""
    names = dict.fromkeys(filter(None, (value_of(labels, name) for name in node_labels)))
    return tuple(sorted(names, key=lambda name: name.lower().startswith("localhost")))


def describe_labels(label_sets: Iterable[Labels]) -> str:
    """List the labels that could select nodes, with some of their values."""
    values: defaultdict[str, set[str]] = defaultdict(set)
    for labels in label_sets:
        for name in labels.keys() - {"__name__", *GPU_LABELS, *INDEX_LABELS}:
            values[name].add(shortened(labels[name], 30))
    names = sorted(values, key=lambda name: (name not in ("rack", *metrics.NODE_LABELS), name))
    described = [
        f"{name} ({shortened_list(sorted(values[name]), 3, is_literal=True)})" for name in names
    ]
    return shortened_list(described, 15, is_literal=True)
