"""From a snapshot to the bodies that scrapers get, in text and OpenMetrics, plain and gzip.

prometheus_client renders 2000 samples in 24.5 ms; keeping each series' prefix and last line does it
in about 1 ms, so a tick's body is made once and shared by all scrapers. Both formats share the
sample lines and differ in their headers alone.
"""

import gzip
import math
import re
import sys
from collections.abc import Iterable, Sequence
from typing import cast

from cluster.base.structs import dataclass
from esnode.metrics.model import Labels, Metric, Value, View
from esnode.metrics.watched import Watched, changed_names
from esnode.metrics.written import written_blocks

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"

GZIP_LEVEL = 4
"""Level 6 takes twice the time for 2 % fewer bytes on such bodies."""

KEPT_SELECTIONS = 16
"""Bodies of this many filters are kept per tick; more are rendered anew."""

SERIES_MAX = 10_000
"""Series of one family, unless the configuration says otherwise: more than an honest machine has."""

UNITS = ("seconds", "bytes", "watts", "joules", "celsius", "hertz", "ratio", "grams")


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """Which families a scraper wants."""

    groups: frozenset[str] | None = None
    """Collectors; ``None`` is all."""
    is_basic: bool = False

    def takes(self, metric: Metric) -> bool:
        """Whether the family is wanted."""
        if self.is_basic and not metric.is_basic:
            return False
        return self.groups is None or metric.group in self.groups


EVERYTHING = Selection()

_ODD = re.compile(r"[\ud800-\udfff]")
"""What Python makes of bytes that are not UTF-8. It is shown with a backslash that is escaped, as
scrapers know no escapes but those of the format."""


def escape_label(text: str) -> str:
    """A label value as the exposition formats want it."""
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


def escape_help(text: str, *, is_openmetrics: bool) -> str:
    """A help text as the format wants it; OpenMetrics also escapes quotes."""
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
    """The OpenMetrics unit, which must be the family's last word."""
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
    """One series: its text up to the value, and what was rendered last."""

    __slots__ = ("prefix", "round", "text", "value")

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.value: Value = None
        self.text = ""
        self.round = 0


class _Family:
    """One family with its headers and the lines it rendered last."""

    __slots__ = (
        "_lines",
        "_looks_at",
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
        """Series that the last body has no room for."""
        self._series_max = series_max
        self._lines: dict[Labels, _Line] = {}
        self._round = 0
        self._looks_at: set[str] = set()
        self._text: str | None = None

    def render(self, view: View, changed: frozenset[str]) -> str:
        """All sample lines; empty when nothing is known. `changed` says of what in the view."""
        if self._text is None or not self._looks_at.isdisjoint(changed):
            # What it looked at before stays: which way it goes may depend on the rest.
            self._text = self._read(cast("View", Watched(view, self._looks_at)))
        return self._text

    def _read(self, view: View) -> str:
        """Read the samples, and write the lines of those that have changed.

        Of two samples with the same labels (a controller that names two sensors alike, a mount on
        top of another) the first is served: scrapers refuse a series that comes twice.

        Where there are more series than the family may have, those of the body before go on, so
        that a series has no gaps for the sake of others; new ones get the room that is left.
        """
        known = self._lines
        number = self._round = self._round + 1
        out: list[str] = []
        late: dict[Labels, Value] = {}
        for labels, value in self.metric.read(view):
            if value is None:
                continue
            line = known.get(labels)
            if line is None:
                if len(known) >= self._series_max:
                    late.setdefault(labels, value)
                    continue
                line = known[labels] = _Line(self._prefix(labels))
            elif line.round == number:
                continue
            elif line.value == value:
                line.round = number
                out.append(line.text)
                continue
            self._write(line, value, out)
        if late or len(known) > 2 * len(out) + 16:  # series of devices that left
            self._lines = {
                labels: line for labels, line in known.items() if line.round == self._round
            }
        self.dropped = len(late) and self._admit(late, out)
        return "".join(out)

    def _write(self, line: _Line, value: float | int | bool, out: list[str]) -> None:
        if isinstance(value, float) and not math.isfinite(value):
            return  # a NaN is a bug upstream or a sensor that lies: absent, not served
        line.value = value
        line.text = f"{line.prefix}{format_value(value)}\n"
        line.round = self._round
        out.append(line.text)

    def _admit(self, late: dict[Labels, Value], out: list[str]) -> int:
        """Serve newcomers while there is room; gives how many are left out."""
        room = self._series_max - len(self._lines)
        for labels, value in list(late.items())[:room]:
            if value is not None:
                line = self._lines[labels] = _Line(self._prefix(labels))
                self._write(line, value, out)
        return max(0, len(late) - room)

    def _prefix(self, labels: Labels) -> str:
        if not labels:
            return f"{self.metric.name} "
        pairs = ",".join(
            f'{name}="{escape_label(value)}"'
            for name, value in zip(self.metric.labels, labels, strict=True)
        )
        return f"{self.metric.name}{{{pairs}}} "


class Renderer:
    """Renders views of one table; keeps lines between ticks, so one per agent."""

    def __init__(self, metrics: Sequence[Metric], *, series_max: int = SERIES_MAX) -> None:
        """Prepare. No family but the one that counts the others has more than `series_max`."""
        self._families = [
            _Family(metric, series_max if metric.is_capped else sys.maxsize) for metric in metrics
        ]
        self._last: View | None = None
        self._names = frozenset(name for metric in metrics for name in (metric.name, metric.family))

    def render(self, view: View) -> "Exposition":
        """The exposition of one tick. What there is no room for is counted in the view."""
        view.dropped.now.clear()
        changed = changed_names(self._last, view)
        blocks = []
        for family in self._families:
            lines = family.render(view, changed)
            if family.dropped:
                view.dropped.add(family.metric.name, family.dropped)
            if lines:
                blocks.append((family.metric, family.headers, lines))
        blocks.extend(written_blocks(view.snapshot.textfile, self._names))
        self._last = view  # only now: if a family fails, the others must not miss what changed
        return Exposition(blocks)


class Exposition:
    """One tick's bodies, each made when first asked for and then kept."""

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
        """The body in one format and encoding."""
        key = (selection, is_openmetrics, is_gzip)
        kept = self._bodies.get(key)
        if kept is not None:
            return kept
        if is_gzip:
            plain = self.body(is_openmetrics=is_openmetrics, selection=selection)
            made = gzip.compress(plain, GZIP_LEVEL, mtime=0)
        else:
            made = self._plain(is_openmetrics, selection)
        if len(self._bodies) < 4 * KEPT_SELECTIONS:
            self._bodies[key] = made
        return made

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
        except UnicodeEncodeError:  # a file's name of odd bytes must not cost the whole body
            return _ODD.sub(lambda odd: f"\\\\u{ord(odd[0]):x}", body).encode()
