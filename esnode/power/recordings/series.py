"""Collects recorded, labelled power series and resolves them into nodes and GPUs.

The series come from a Prometheus server or from log files, and feed the estimate of a rack's
capacity. Individual samples are kept only for a few short *windows* of the recording. A *track* is
a coarse summary of the draw over the whole period. A *meter* is a series of a whole node's draw.

One GPU can have many series: one per MIG instance, per scrape job, per exporter and per value of a
label that changes. They are merged, never added.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import field
from itertools import combinations, pairwise
from statistics import fmean, median_low

from cluster.base.structs import dataclass
from cluster.power.ledger.commands import SLOTS_MAX
from esnode.base.inputs.errors import shortened
from esnode.power.forecast.sampling import STEP_MS_MIN, nearest
from esnode.power.forecast.track import Track
from esnode.power.recordings import RecordingError, metrics
from esnode.power.recordings.labels import Origin, origin_of
from esnode.power.recordings.metrics import Labels, Quantity
from esnode.power.recordings.plausibility import DrawCheck, ignored_limits_warning, require_watts

Points = Iterable[tuple[int, float]]
"""Unix milliseconds and values, in ascending time."""

WINDOWS_MAX = 48
"""A recording is sampled in one to four times this many windows, whatever its length."""
GPU_WATTS_MIN = 2
GPU_WATTS_MAX = 3000
"""Exporters report a missing value as 0, NaN or a huge constant."""
_NODE_WATTS_MAX = 100_000
_BMC_WORDS = "(bmc|ipmi|idrac|drac|ilo|xcc|imm|oob|mgmt)"
# The prefix or suffix by which a BMC's host name differs from its node's: `gpu-01-bmc`.
_BMC_AFFIX = re.compile(f"^{_BMC_WORDS}[-_]?|[-_]?{_BMC_WORDS}$")


@dataclass(slots=True, kw_only=True)
class RecordedGpu:
    """The merged series of one GPU."""

    model: str = ""
    draws: dict[int, float] = field(default_factory=dict)
    """Watts, by Unix time in milliseconds. `limits` and `jobs` have the same kind of key."""
    limits: dict[int, float] = field(default_factory=dict)
    jobs: dict[int, str] = field(default_factory=dict)
    lowest_watts: float | None = None
    """The lowest power limit that the GPU accepts; `highest_watts` is the highest."""
    highest_watts: float | None = None

    def merge(self, other: RecordedGpu) -> None:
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
    tracks: dict[str, list[Track]] = field(default_factory=dict)
    """The whole period, by the GPU's position. The total of all GPUs has an empty key."""
    meter_tracks: list[Track] = field(default_factory=list)
    maxima: dict[str, list[Track]] = field(default_factory=dict)
    """Like `tracks`, for the maxima of a chart whose readings summarize periods."""


@dataclass(slots=True, kw_only=True)
class _Source:
    """The series of one GPU under one set of node labels."""

    gpu: RecordedGpu = field(default_factory=RecordedGpu)
    index: str = ""
    names: set[str] = field(default_factory=set)
    """The node's host names without port and domain, by which its meter is found."""
    check: DrawCheck | None = None


class SeriesSet:
    """Everything that was read from a server or from files.

    Readers call the `add` methods. A series is stored under its *origin*, the values of its node
    labels, and its GPU's *key*, which is the UUID or else `#` and the index. `nodes` then decides
    which origins are one node, and merges the series of each GPU.
    """

    def __init__(self, node_label: str | None = None) -> None:
        self.node_labels: Sequence[str] = (node_label,) if node_label else metrics.NODE_LABELS
        self.origin = ""
        """Where the data came from, in words."""
        self.warnings: dict[str, None] = {}
        self.is_from_esnode = False
        """esnode's own agents exported the GPUs' draw."""
        self.dropped_count = 0
        """Readings of GPU draw that were not plausible."""
        self.highest_watts = 0.0
        """The highest reading of a GPU, even if it was dropped."""
        self.round_sizes: set[int] = set()
        """The GPUs per node, where only the order of a log's rows told them apart."""
        self.stated_gpu_count = 0
        """The GPUs of a node, if a log states that."""
        self.partition_indexes: set[str] = set()
        """The indexes that belong to a part of another GPU, which reports the draw of both."""
        self.whole_checks: list[tuple[str, DrawCheck]] = []
        """The checks that have seen all readings of a series, each with its file."""
        self._maxima: defaultdict[tuple[Origin, str], list[Track]] = defaultdict(list)
        self._tracks: defaultdict[tuple[Origin, str], list[Track]] = defaultdict(list)
        self._meter_tracks: defaultdict[str, list[Track]] = defaultdict(list)
        self._sources: defaultdict[tuple[Origin, str], _Source] = defaultdict(_Source)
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

    def _identity(self, labels: Labels) -> tuple[Origin, str]:
        """Return a series' origin and its GPU's key. Each is empty if no label gives it."""
        index = metrics.index_of(labels)
        key = metrics.uuid_of(labels) or (f"#{index}" if index else "")
        return origin_of(labels, self.node_labels), key

    def _short_names(self, labels: Labels) -> set[str]:
        return metrics.short_names(labels, (*self.node_labels, *metrics.NODE_LABELS))

    def meter_names(self, labels: Labels) -> set[str]:
        """Return the nodes that a meter may belong to. The BMC `gpu-01-bmc` is that of `gpu-01`."""
        names = self._short_names(labels)
        return names | {_BMC_AFFIX.sub("", name) for name in names}

    def add_track(self, labels: Labels, track: Track, maxima: Track | None = None) -> None:
        """Add the whole period of one GPU, or of a node's GPUs together if no label names one."""
        if not metrics.is_secondary_partition(labels):
            self._tracks[self._identity(labels)].append(track)
            if maxima:
                self._maxima[self._identity(labels)].append(maxima)

    def add_meter_track(self, labels: Labels, track: Track) -> None:
        """Add the whole period of a node's meter."""
        for name in self.meter_names(labels):
            self._meter_tracks[name].append(track)

    def add(self, quantity: Quantity, labels: Labels, points: Points) -> None:
        """Add part of one GPU's series.

        Readings outside the plausible range for a GPU are dropped. A series without a node or a GPU
        label is an error if it holds draws, and is ignored otherwise.
        """
        if metrics.is_secondary_partition(labels):
            self.partition_indexes.add(metrics.index_of(labels))
            return
        node, key = self._identity(labels)
        index = metrics.index_of(labels)
        if not (node and key):
            if quantity is Quantity.DRAW:
                raise RecordingError(_describe_unlabelled(labels, is_node_known=bool(node)))
            return
        source = self._sources[node, key]
        source.index = source.index or index
        source.names |= self._short_names(labels)
        gpu = source.gpu
        points = list(points)
        if job := metrics.job_of(labels):
            gpu.jobs |= {at: job for at, _ in points}
        gpu.model = gpu.model or metrics.model_of(labels)
        valid = [(at, watts) for at, watts in points if GPU_WATTS_MIN <= watts <= GPU_WATTS_MAX]
        if (
            quantity not in (Quantity.DRAW, Quantity.INFO)
            and not valid
            and (warning := ignored_limits_warning([watts for _, watts in points]))
        ):
            self.warnings[warning] = None
        match quantity:
            case Quantity.DRAW:
                self.is_from_esnode |= labels.get("__name__") == metrics.OWN_DRAW_METRIC
                self.dropped_count += len(points) - len(valid)
                source.check = source.check or DrawCheck(gpu.model)
                for _, watts in points:
                    source.check.add(watts)
                valid = _thinned(valid)
                if gaps := [later - at for (at, _), (later, _) in pairwise(valid)]:
                    self._gaps_ms.append(median_low(gaps))
                gpu.draws.update(valid)
            case Quantity.LIMIT:  # the enforced limit is the lower of the two that are exported
                gpu.limits |= {
                    at: min(watts, gpu.limits.get(at, watts)) for at, watts in _thinned(valid)
                }
            case Quantity.LOWEST_LIMIT if valid:
                _, gpu.lowest_watts = valid[-1]
            case Quantity.HIGHEST_LIMIT if valid:
                _, gpu.highest_watts = valid[-1]

    def add_meter(self, labels: Labels, points: Points) -> None:
        """Add part of the series of a whole node's draw."""
        valid = _thinned([(at, watts) for at, watts in points if 0 < watts <= _NODE_WATTS_MAX])
        for name in self.meter_names(labels):
            self._meters[name].update(valid)

    def unread_nodes(self) -> list[str]:
        """Return the nodes that were recorded, but have no usable reading of a GPU's draw."""
        names = self._names()
        read = {names[origin] for (origin, _), source in self._sources.items() if source.gpu.draws}
        return sorted({*names.values()} - read)

    def unread_gpus(self) -> dict[str, list[str]]:
        """Return the positions without a usable draw, in each node that has other readings."""
        names = self._names()
        indexes = self._indexes()
        nodes = self.nodes()
        unread: defaultdict[str, set[str]] = defaultdict(set)
        for (origin, key), source in self._sources.items():
            node = nodes.get(names[origin])
            if source.check and node and indexes.get(key, key) not in node.gpus:
                unread[names[origin]].add(indexes.get(key, key))
        return {name: sorted(positions) for name, positions in sorted(unread.items())}

    def _indexes(self) -> dict[str, str]:
        """A GPU's position in its node is its index if any series gives one, or else its key."""
        return {key: source.index for (_, key), source in self._sources.items() if source.index}

    def nodes(self) -> dict[str, RecordedNode]:
        """Return the nodes that have a recorded GPU draw, by name."""
        names = self._names()
        indexes = self._indexes()
        owners = {
            (short_name, names[origin])
            for (origin, _), source in self._sources.items()
            for short_name in source.names
        }
        owner_counts = Counter(short_name for short_name, _ in owners)
        nodes: defaultdict[str, RecordedNode] = defaultdict(RecordedNode)
        # Newest first, so that a replaced GPU's position gets the model and range of its successor.
        for origin, key in sorted(self._sources, key=lambda key: -_last_ms(self._sources[key])):
            source = self._sources[origin, key]
            node = nodes[names[origin]]
            node.gpus.setdefault(indexes.get(key, key), RecordedGpu()).merge(source.gpu)
            for short_name in sorted(source.names):
                # A meter belongs to a node only if no other node has the same short name.
                if (
                    owner_counts[short_name] == 1
                    and short_name in self._meters
                    and not node.metered
                ):
                    node.metered = self._meters[short_name]
                    node.meter_tracks = self._meter_tracks[short_name]
        for (origin, key), tracks in self._tracks.items():
            if origin:
                nodes[names[origin]].tracks.setdefault(indexes.get(key, key), []).extend(tracks)
        for (origin, key), tracks in self._maxima.items():
            if origin:
                nodes[names[origin]].maxima.setdefault(indexes.get(key, key), []).extend(tracks)
        for node in nodes.values():
            node.gpus = {index: gpu for index, gpu in sorted(node.gpus.items()) if gpu.draws}
        return {name: node for name, node in sorted(nodes.items()) if node.gpus}

    def rack_nodes(self, given_limit_watts: int = 0) -> dict[str, RecordedNode]:
        """Return `nodes`, unless they are too many for one budget, or are not GPUs' draws."""
        sources = self._sources.values()
        recorded_limits = (
            watts
            for source in sources
            for watts in (source.gpu.highest_watts or 0, *source.gpu.limits.values())
        )
        limit_watts = max([given_limit_watts, *recorded_limits])
        sampled_checks = [(self.origin, source.check) for source in sources if source.check]
        for origin, check in (*self.whole_checks, *sampled_checks):
            check.require_plausible(origin, limit_watts)
            self.highest_watts = max(self.highest_watts, check.highest_watts)
        if not any(source.gpu.model for source in self._sources.values()):
            require_watts(self.origin, self.highest_watts)
        if len(nodes := self.nodes()) > SLOTS_MAX:
            raise RecordingError(
                f"{len(nodes):,} nodes were found, but a budget has at most {SLOTS_MAX}; choose "
                "one rack's nodes with --select, or all racks with --by LABEL"
            )
        return nodes

    def _names(self) -> dict[Origin, str]:
        """Name each node by its best label that puts no two GPUs in one position."""
        # Group the origins by their best label. `_separate` splits a group that is several nodes,
        # and `_current_names` joins the names of a node that was renamed.
        groups: defaultdict[str, dict[Origin, list[tuple[str, _Source]]]] = defaultdict(dict)
        for origin, key in self._sources.keys() | self._tracks.keys():
            if not origin:
                continue
            members = groups[metrics.host_of(origin[0]).lower()].setdefault(origin, [])
            if (source := self._sources.get((origin, key))) and source.gpu.draws:
                members.append((key, source))
        names: dict[Origin, str] = {}
        interval_ms = self.interval_ms
        for group in groups.values():
            names |= _separate(group, interval_ms)
        oldest_first = sorted(self._sources.items(), key=lambda item: _last_ms(item[1]))
        sources = {
            (names[origin], key): source
            for (origin, key), source in oldest_first
            if source.gpu.draws
        }
        current = _current_names(sources)
        return {origin: current.get(name, name) for origin, name in names.items()}


def _separate(
    group: dict[Origin, list[tuple[str, _Source]]], interval_ms: int
) -> dict[Origin, str]:
    """Name series that share their best node label, by a later label if they are several nodes."""
    shared = metrics.host_of(max(group)[0])
    # The ways to name the origins, in order: all alike, then by each label without its port, then
    # by each label with its port.
    choices = [dict.fromkeys(group, shared)] + [
        {origin: form(origin[min(position, len(origin) - 1)]) for origin in group}
        for form in (metrics.host_of, str)
        for position in range(max(map(len, group)))
    ]

    # Take the first naming under which no position of a node holds two different GPUs.
    for names in choices:
        positions = defaultdict(list)
        for origin, members in group.items():
            for key, source in members:
                positions[names[origin], source.index or key].append((key, source.gpu.draws))
        pairs = (pair for rivals in positions.values() for pair in combinations(rivals, 2))
        if not any(_are_two_gpus(*first, *second, interval_ms) for first, second in pairs):
            return names
    raise RecordingError(
        f"several nodes are named {shortened(shared)!r}, because their GPUs share an index; pass "
        "--node-label with a label that differs, or one --file for each node"
    )


def _are_two_gpus(
    key: str, draws: dict[int, float], other_key: str, others: dict[int, float], interval_ms: int
) -> bool:
    """Whether two series run at the same time, and differ in their UUID or else in their draw."""
    has_uuids = not (key.startswith("#") or other_key.startswith("#"))
    if has_uuids and key == other_key:
        return False
    times = sorted(others)
    matches = ((at, nearest(times, at)) for at in draws)
    pairs = [
        (draws[at], others[other_at])
        for at, other_at in matches
        if abs(at - other_at) <= 0.6 * interval_ms
    ]
    if len(pairs) < min(3, max(len(draws), len(others))):
        return False
    low, high = sorted(map(fmean, zip(*pairs, strict=True)))
    # Two scrapes of one GPU have similar means, so only a clear difference proves two GPUs.
    return has_uuids or high > 1.25 * low


def _current_names(sources: dict[tuple[str, str], _Source]) -> dict[str, str]:
    """Map each node name to the newest name of the same node, recognised by most of its UUIDs."""
    oldest_first = sorted(sources, key=lambda key: (_last_ms(sources[key]), key))
    newest = {key: name for name, key in oldest_first}
    votes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for name, key in sorted(sources):
        votes[name][name if key.startswith("#") else newest[key]] += 1
    chosen = {name: counts.most_common(1)[0][0] for name, counts in votes.items()}
    # Two concurrent scrapes of one node may vote for each other.
    return {
        name: min(name, newer_name) if chosen[newer_name] == name else newer_name
        for name, newer_name in chosen.items()
    }


def _last_ms(source: _Source) -> int:
    return max(source.gpu.draws, default=0)


def _thinned(points: list[tuple[int, float]]) -> list[tuple[int, float]]:
    """Drop the points that follow the previous one within `STEP_MS_MIN`."""
    thinned: list[tuple[int, float]] = []
    for point in points:
        if not thinned or point[0] >= thinned[-1][0] + STEP_MS_MIN:
            thinned.append(point)
    return thinned


def _describe_unlabelled(labels: Labels, *, is_node_known: bool) -> str:
    found = shortened(", ".join(sorted(key for key in labels if key != "__name__")), 200)
    if is_node_known:
        return f"a series has no label for its GPU (gpu, index or uuid); its labels are: {found}"
    return f"a series has no label for its node; pass --node-label with one of: {found}"
