"""Render metrics in Prometheus text and OpenMetrics format, optionally gzipped.

Caching each series' prefix and last line renders 2000 samples in about 1 ms, against 24.5 ms for
prometheus_client. All scrapers share one body per tick. The formats differ only in headers.
"""

import gzip
import math
import re
import sys
from collections.abc import Iterable, Sequence
from typing import cast

from cluster.base.structs import dataclass
from esnode.telemetry.metrics.dependencies import AccessTracker, changed_names
from esnode.telemetry.metrics.model import Labels, Metric, MetricsView, Value
from esnode.telemetry.metrics.textfile import textfile_blocks

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"

GZIP_LEVEL = 4
"""Level 6 takes twice the time for 2 % fewer bytes on such bodies."""

CACHED_SELECTIONS = 16
"""Selections cached per tick; further ones are rendered on each request."""

SERIES_MAX = 10_000
"""Default series limit per family, above what a normal host produces."""

UNITS = ("seconds", "bytes", "watts", "joules", "celsius", "hertz", "ratio", "grams")


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """A filter on metric families."""

    groups: frozenset[str] | None = None
    """Collectors; ``None`` is all."""
    is_basic: bool = False

    def takes(self, metric: Metric) -> bool:
        """Whether the family passes the filter."""
        if self.is_basic and not metric.is_basic:
            return False
        return self.groups is None or metric.group in self.groups


EVERYTHING = Selection()

_SURROGATES = re.compile(r"[\ud800-\udfff]")
"""Surrogates from non-UTF-8 bytes. Rendered with an escaped backslash, because the exposition
formats have no Unicode escapes.
"""


def escape_label(text: str) -> str:
    """Escape a label value for exposition."""
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


def escape_help(text: str, *, is_openmetrics: bool) -> str:
    """Escape a help text; OpenMetrics also escapes quotes."""
    text = text.replace("\\", "\\\\").replace("\n", "\\n")
    return text.replace('"', '\\"') if is_openmetrics else text


def format_value(value: float | int | bool) -> str:
    """The shortest text that reads back as the same number."""
    if value is True:
        return "1"
    if value is False:
        return "0"
    return repr(value)


def unit_of(metric: Metric) -> str | None:
    """Return the OpenMetrics unit, which must be the family name's suffix."""
    last = metric.family.rpartition("_")[2]
    return last if last in UNITS and metric.kind != "info" else None


def _header(metric: Metric, *, is_openmetrics: bool) -> str:
    text = escape_help(metric.help, is_openmetrics=is_openmetrics)
    if is_openmetrics:
        unit = unit_of(metric)
        unit_line = f"# UNIT {metric.family} {unit}\n" if unit else ""
        # A counter's samples must end in _total there, which DCGM's do not.
        is_foreign = metric.kind == "counter" and not metric.name.endswith("_total")
        kind: str = "unknown" if is_foreign or metric.kind == "untyped" else metric.kind
        return f"# HELP {metric.family} {text}\n# TYPE {metric.family} {kind}\n{unit_line}"
    kind = "gauge" if metric.kind == "info" else metric.kind
    return f"# HELP {metric.name} {text}\n# TYPE {metric.name} {kind}\n"


class _Line:
    """A series' cached prefix, value and rendered line."""

    __slots__ = ("prefix", "round", "text", "value")

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.value: Value = None
        self.text = ""
        self.round = 0
        """The number of the last rendering that had this series."""


class _Family:
    """Renders one family, and caches the result at two levels.

    The whole text is reused while none of the view's attributes that the reader has accessed
    changes. Otherwise the samples are read again, and only those with a new value are formatted.
    """

    __slots__ = (
        "_dependencies",
        "_lines",
        "_round",
        "_series_max",
        "_text",
        "dropped",
        "headers",
        "metric",
    )

    def __init__(self, metric: Metric, series_max: int) -> None:
        self.metric = metric
        self.headers = (
            _header(metric, is_openmetrics=False),
            _header(metric, is_openmetrics=True),
        )
        self.dropped = 0
        """Series dropped from the last rendering."""
        self._series_max = series_max
        self._lines: dict[Labels, _Line] = {}
        self._round = 0
        self._dependencies: set[str] = set()
        self._text: str | None = None

    def render(self, view: MetricsView, changed: frozenset[str]) -> str:
        """Return the sample lines, reading them again only if a dependency is in `changed`."""
        if self._text is None or not self._dependencies.isdisjoint(changed):
            # Dependencies accumulate, because a reader may take different branches over time.
            self._text = self._read(cast("MetricsView", AccessTracker(view, self._dependencies)))
        return self._text

    def _read(self, view: MetricsView) -> str:
        """Read the samples and format those that changed.

        Of samples with duplicate labels (identical sensor names, stacked mounts) only the first is
        exported, because scrapers reject duplicates. At the series limit, existing series take
        precedence over new ones so that they have no gaps.
        """
        known_lines = self._lines
        self._round += 1
        this_round = self._round
        texts: list[str] = []
        over_limit: dict[Labels, Value] = {}
        for labels, value in self.metric.read(view):
            if value is None:
                continue
            line = known_lines.get(labels)
            if line is None:
                if len(known_lines) >= self._series_max:
                    over_limit.setdefault(labels, value)
                    continue
                line = _Line(self._prefix(labels))
                known_lines[labels] = line
            elif line.round == this_round:
                continue
            elif line.value == value:
                line.round = this_round
                texts.append(line.text)
                continue
            self._write(line, value, texts)
        if over_limit or len(known_lines) > 2 * len(texts) + 16:  # prune series of removed devices
            self._lines = {
                labels: line for labels, line in known_lines.items() if line.round == self._round
            }
        self.dropped = self._admit(over_limit, texts) if over_limit else 0
        return "".join(texts)

    def _write(self, line: _Line, value: float | int | bool, texts: list[str]) -> None:
        if isinstance(value, float) and not math.isfinite(value):
            return  # omit NaN and infinity: they indicate a bug or a faulty sensor
        line.value = value
        line.text = f"{line.prefix}{format_value(value)}\n"
        line.round = self._round
        texts.append(line.text)

    def _admit(self, over_limit: dict[Labels, Value], texts: list[str]) -> int:
        """Add new series up to the limit; return the number dropped."""
        free_series = self._series_max - len(self._lines)
        for labels, value in list(over_limit.items())[:free_series]:
            if value is not None:
                line = _Line(self._prefix(labels))
                self._lines[labels] = line
                self._write(line, value, texts)
        return max(0, len(over_limit) - free_series)

    def _prefix(self, labels: Labels) -> str:
        if not labels:
            return f"{self.metric.name} "
        pairs = ",".join(
            f'{name}="{escape_label(value)}"'
            for name, value in zip(self.metric.labels, labels, strict=True)
        )
        return f"{self.metric.name}{{{pairs}}} "


class Renderer:
    """Renders metric families, caching lines between ticks. Use one instance per agent."""

    def __init__(self, metrics: Sequence[Metric], *, series_max: int = SERIES_MAX) -> None:
        """Limit each capped family to `series_max` series."""
        self._families = [
            _Family(metric, series_max if metric.is_capped else sys.maxsize) for metric in metrics
        ]
        self._last: MetricsView | None = None
        self._names = frozenset(name for metric in metrics for name in (metric.name, metric.family))

    def render(self, view: MetricsView) -> Exposition:
        """Render one tick, recording dropped series in `view.dropped`."""
        view.dropped.now.clear()
        changed = changed_names(self._last, view)
        blocks = []
        for family in self._families:
            lines = family.render(view, changed)
            if family.dropped:
                view.dropped.add(family.metric.name, family.dropped)
            if lines:
                blocks.append((family.metric, family.headers, lines))
        blocks.extend(textfile_blocks(view.snapshot.textfile, self._names))
        self._last = view  # set last, so that no change is missed if a family raises
        return Exposition(blocks)


class Exposition:
    """One tick's response bodies, built lazily and cached."""

    def __init__(self, blocks: Iterable[tuple[Metric, tuple[str, str], str]]) -> None:
        self._blocks = tuple(blocks)
        self._bodies: dict[tuple[Selection, bool, bool], bytes] = {}

    def body(
        self,
        *,
        is_openmetrics: bool = False,
        is_gzip: bool = False,
        selection: Selection = EVERYTHING,
    ) -> bytes:
        """Return the response body in the requested format and encoding."""
        key = (selection, is_openmetrics, is_gzip)
        cached = self._bodies.get(key)
        if cached is not None:
            return cached
        if is_gzip:
            plain = self.body(is_openmetrics=is_openmetrics, selection=selection)
            body = gzip.compress(plain, GZIP_LEVEL, mtime=0)
        else:
            body = self._plain(is_openmetrics, selection)
        # Each selection has up to four bodies: two formats, each plain and compressed.
        if len(self._bodies) < 4 * CACHED_SELECTIONS:
            self._bodies[key] = body
        return body

    def _plain(self, is_openmetrics: bool, selection: Selection) -> bytes:
        parts: list[str] = []
        for metric, headers, lines in self._blocks:
            if selection.takes(metric):
                parts.append(headers[is_openmetrics])
                parts.append(lines)
        if is_openmetrics:
            parts.append("# EOF\n")
        body = "".join(parts)
        try:
            return body.encode()
        except UnicodeEncodeError:  # a non-UTF-8 file name must not fail the whole scrape
            return _SURROGATES.sub(lambda surrogate: f"\\\\u{ord(surrogate[0]):x}", body).encode()
