"""Collects labelled series and resolves them into nodes and GPUs.

One GPU can have many series: one per MIG instance, per scrape job, per exporter and per value of a
label that changes. They are merged, never added.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import field
from itertools import pairwise
from statistics import median_low

from cluster.base.structs import dataclass
from esnode.inputs.errors import shortened
from esnode.power.capacity.sampling import STEP_MS_MIN
from esnode.recordings import RecordingError, metrics
from esnode.recordings.metrics import Labels, Quantity

Points = Iterable[tuple[int, float]]
"""Unix milliseconds and values, in ascending time."""

WINDOWS_MAX = 48
"""A recording is sampled in this many windows, so memory does not grow with its length."""
GPU_WATTS_MIN, GPU_WATTS_MAX = 2, 3000
"""Exporters report a missing value as 0, NaN or a huge constant."""
_NODE_WATTS_MAX = 100_000


@dataclass(slots=True, kw_only=True)
class RecordedGpu:
    """The merged series of one GPU."""

    model: str = ""
    draws: dict[int, float] = field(default_factory=dict)
    limits: dict[int, float] = field(default_factory=dict)
    jobs: dict[int, str] = field(default_factory=dict)
    lowest_watts: float | None = None
    highest_watts: float | None = None

    def merge(self, other: "RecordedGpu") -> None:
        """Add the samples of another series or of a replaced GPU."""
        self.model = self.model or other.model
        self.draws |= other.draws
        self.limits |= other.limits
        self.jobs |= other.jobs
        self.lowest_watts = self.lowest_watts or other.lowest_watts
        self.highest_watts = self.highest_watts or other.highest_watts


@dataclass(slots=True, kw_only=True)
class RecordedNode:
    """A node's GPUs by position, and its metered draw."""

    gpus: dict[str, RecordedGpu] = field(default_factory=dict)
    metered: dict[int, float] = field(default_factory=dict)


@dataclass(slots=True, kw_only=True)
class _Source:
    """The series of one GPU under one node name."""

    gpu: RecordedGpu = field(default_factory=RecordedGpu)
    index: str = ""
    names: set[str] = field(default_factory=set)


class SeriesSet:
    """Everything that was read from a server or from files."""

    def __init__(self, node_label: str | None = None) -> None:
        self.node_labels: Sequence[str] = (node_label,) if node_label else metrics.NODE_LABELS
        self.origin = ""
        """Where the data came from, in words."""
        self.warnings: dict[str, None] = {}
        self.dropped_count = 0
        """Readings of GPU draw that were not plausible."""
        self._sources: defaultdict[tuple[str, str], _Source] = defaultdict(_Source)
        self._meters: defaultdict[str, dict[int, float]] = defaultdict(dict)
        self._gaps_ms: list[int] = []

    @property
    def interval_ms(self) -> int:
        """The usual time between the samples that were kept; 0 if unknown."""
        return median_low(self._gaps_ms) if self._gaps_ms else 0

    @property
    def short_names(self) -> set[str]:
        """Every name under which a node's meter may be recorded."""
        return {name for source in self._sources.values() for name in source.names}

    def add(self, quantity: Quantity, labels: Labels, points: Points) -> None:
        """Add part of one GPU's series."""
        if metrics.is_secondary_partition(labels):
            return
        node, index = metrics.node_of(labels, self.node_labels), metrics.index_of(labels)
        key = metrics.uuid_of(labels) or (index and f"#{index}")
        if not (node and key):
            if quantity is Quantity.DRAW:
                raise RecordingError(_describe_unlabelled(labels, is_node_known=bool(node)))
            return
        source = self._sources[node, key]
        source.index = source.index or index
        source.names |= metrics.short_names(labels, (*self.node_labels, *metrics.NODE_LABELS))
        gpu, points = source.gpu, list(points)
        if job := metrics.job_of(labels):
            gpu.jobs |= {at: job for at, _ in points}
        gpu.model = gpu.model or metrics.model_of(labels)
        valid = [point for point in points if GPU_WATTS_MIN <= point[1] <= GPU_WATTS_MAX]
        match quantity:
            case Quantity.DRAW:
                self.dropped_count += len(points) - len(valid)
                valid = _thinned(valid)
                if gaps := [later - at for (at, _), (later, _) in pairwise(valid)]:
                    self._gaps_ms.append(median_low(gaps))
                gpu.draws.update(valid)
            case Quantity.LIMIT:  # the enforced limit is the lower of the two that are exported
                gpu.limits |= {at: min(w, gpu.limits.get(at, w)) for at, w in _thinned(valid)}
            case Quantity.LOWEST_LIMIT if valid:
                gpu.lowest_watts = valid[-1][1]
            case Quantity.HIGHEST_LIMIT if valid:
                gpu.highest_watts = valid[-1][1]

    def add_meter(self, labels: Labels, points: Points) -> None:
        """Add part of the series of a whole node's draw."""
        valid = _thinned([point for point in points if 0 < point[1] <= _NODE_WATTS_MAX])
        for name in metrics.short_names(labels, (*self.node_labels, *metrics.NODE_LABELS)):
            self._meters[name].update(valid)

    def unread_nodes(self) -> list[str]:
        """Return the nodes that were recorded, but have no usable reading of a GPU's draw."""
        read = {name for (name, _), one in self._sources.items() if one.gpu.draws}
        return sorted({name for name, _ in self._sources} - read)

    def nodes(self) -> dict[str, RecordedNode]:
        """Return the nodes that have a recorded GPU draw, by name."""
        sources = {key: one for key, one in self._sources.items() if one.gpu.draws}
        names = _current_names(sources)
        indexes = {key: one.index for (_, key), one in self._sources.items() if one.index}
        nodes: defaultdict[str, RecordedNode] = defaultdict(RecordedNode)
        newest_first = sorted(self._sources, key=lambda key: -_last_ms(self._sources[key]))
        for name, key in newest_first:
            if name in names:
                source, node = self._sources[name, key], nodes[names[name]]
                node.gpus.setdefault(indexes.get(key, key), RecordedGpu()).merge(source.gpu)
                for short in sorted(source.names):
                    node.metered = node.metered or self._meters.get(short, {})
        for node in nodes.values():
            node.gpus = {index: gpu for index, gpu in sorted(node.gpus.items()) if gpu.draws}
        return dict(sorted(nodes.items()))


def _current_names(sources: dict[tuple[str, str], _Source]) -> dict[str, str]:
    """Map each node name to the newest name of the same node, recognised by most of its UUIDs."""
    oldest_first = sorted(sources, key=lambda key: (_last_ms(sources[key]), key))
    newest = {key: name for name, key in oldest_first}
    votes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for name, key in sorted(sources):
        votes[name][name if key.startswith("#") else newest[key]] += 1
    chosen = {name: counts.most_common(1)[0][0] for name, counts in votes.items()}
    # Two concurrent scrapes of one node may vote for each other.
    return {name: min(name, new) if chosen[new] == name else new for name, new in chosen.items()}


def _last_ms(source: _Source) -> int:
    return max(source.gpu.draws, default=0)


def _thinned(points: list[tuple[int, float]]) -> list[tuple[int, float]]:
    kept: list[tuple[int, float]] = []
    for point in points:
        if not kept or point[0] >= kept[-1][0] + STEP_MS_MIN:
            kept.append(point)
    return kept


def _describe_unlabelled(labels: Labels, *, is_node_known: bool) -> str:
    found = shortened(", ".join(sorted(key for key in labels if key != "__name__")), 200)
    if is_node_known:
        return f"a series has no label for its GPU (gpu, index or uuid); its labels are: {found}"
    return f"a series has no label for its node; pass --node-label with one of: {found}"
