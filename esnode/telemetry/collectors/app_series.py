"""Removes series that repeat or subtotal other series, so that the rest can be summed.

Source: SGLang, srt/observability/metrics_collector.py.

A server that runs on several GPUs can report the same requests once for each rank (*shard*). It can
also report a total beside its breakdown by a label such as `priority`.
"""

from collections.abc import Collection, Iterable, Mapping

from cluster.base.structs import dataclass

COUNT_MAX = 2.0**53
"""Larger floats lose integer precision, and their sums can overflow."""

_SHARD_LABELS = frozenset({
    "tp_rank", "pp_rank", "ep_rank", "cp_rank", "moe_ep_rank", "attn_tp_rank", "attn_cp_rank",
})  # fmt: skip
"""These ranks share requests. Data-parallel ranks (`dp_rank`, vLLM's `engine`) have their own."""
_BREAKDOWN_LABELS = ("priority", "type", "token_type", "kind", "engine", "worker", "dp_rank")
_TOTAL_VALUES = ("total", "all")

_Key = tuple[str, frozenset[tuple[str, str]]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrapedSample:
    """One line of a Prometheus exposition."""

    name: str
    labels: Mapping[str, str]
    value: float

    @property
    def is_count(self) -> bool:
        """Whether the value is a usable count."""
        return 0 <= self.value <= COUNT_MAX


def disjoint_series(samples: Iterable[ScrapedSample], *, is_gauge: bool) -> list[ScrapedSample]:
    """Return series that count each request or token once."""
    shards: dict[_Key, list[ScrapedSample]] = {}
    for sample in samples:
        shards.setdefault(_key(sample, _SHARD_LABELS), []).append(sample)
    # Shards that do not report stay at 0. An invalid value is kept, to invalidate the sum.
    selected = [
        max(group, key=lambda sample: (not sample.is_count, sample.value))
        for group in shards.values()
    ]
    for label in _BREAKDOWN_LABELS:
        selected = _prefer_totals(selected, label, _TOTAL_VALUES)
    # On a counter, an empty priority means requests without a priority, not the total.
    return _prefer_totals(selected, "priority", ("",)) if is_gauge else selected


def _prefer_totals(
    samples: list[ScrapedSample], label: str, total_values: Collection[str]
) -> list[ScrapedSample]:
    """Drop the breakdown by `label` wherever its total is present."""
    ignored = _SHARD_LABELS | {label}
    totals = {
        _key(sample, ignored): sample
        for sample in samples
        if sample.labels.get(label, "") in total_values
    }
    if not totals:
        return samples
    return [sample for sample in samples if totals.get(_key(sample, ignored), sample) is sample]


def _key(sample: ScrapedSample, ignored: Collection[str]) -> _Key:
    labels = frozenset(
        (name, value) for name, value in sample.labels.items() if name not in ignored
    )
    return sample.name, labels
