"""Builds a self-contained HTML page with charts.

Every text is escaped, and the page's content security policy forbids scripts and requests.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta, tzinfo
from html import escape
from typing import Any

import pygal
from pygal.style import Style

from esnode import __version__
from esnode.base.times import utc_text
from esnode.views.text.text import one_line

Points = Sequence[tuple[float, float | None]]
"""A value of None is a gap."""

BLUE, GREY, RED, PALE_BLUE, PALE_GREY = "#0b62c4", "#57606a", "#cf222e", "#7ab3f0", "#afb8c1"
_POLICY = "default-src 'none'; style-src 'unsafe-inline'"
_CSS = """
body { font: 16px/1.5 system-ui, sans-serif; color: #1f2328; background: #fff;
       max-width: 58rem; margin: 2rem auto; padding: 0 1rem; overflow-wrap: anywhere }
h1 { font-size: 1.3rem } h2 { font-size: 1.1rem; margin: 1.8rem 0 .4rem }
p { margin: .4rem 0 } footer { margin-top: 2rem; color: #57606a; font-size: .85rem }
.conclusion { border-left: 4px solid #0b62c4; background: #f3f8fd; padding: .5rem 1rem }
.headline { font-size: 1.35rem; font-weight: 600; line-height: 1.35 }
.bars { display: grid; grid-template-columns: auto 1fr auto; gap: .5rem 1rem; align-items: center }
.bars div { background: #eef1f4 } .bars div div { height: 1.4rem; background: #57606a }
.bars div .own { background: #0b62c4 }
table { border-collapse: collapse; font-size: .9rem; overflow-wrap: normal; margin-bottom: .6rem }
th, td { border-bottom: 1px solid #d8dee4; padding: .25rem .6rem; text-align: left }
.number { text-align: right } td.number { white-space: nowrap } svg { width: 100% }
section { break-inside: avoid }
svg .axis .guide.line { stroke: #d8dee4 !important }
svg .series .line { stroke-width: 2px !important; stroke-opacity: 1 !important }
"""
_LABELS_COUNT = 7.5
"""About how many labels a time axis gets."""
_DAY_SECONDS = 86400
_TICKS_SECONDS = (
    1, 2, 5, 10, 15, 30,
    60, 120, 300, 600, 900, 1800,
    3600, 7200, 10800, 21600, 43200,
)  # fmt: skip
"""The round intervals between those labels, below one day."""
_CODE = re.compile("`([^`]+)`")
_CODE_HTML = r"<code>\1</code>"


class Page:
    """A title and a conclusion, followed by sections."""

    def __init__(self, title: str, conclusion: Iterable[str], *, is_headline: bool = False) -> None:
        self._title = _text(title)
        block = f'<div class="conclusion">{paragraphs(conclusion)}</div>'
        self._parts = [f'<div class="headline">{block}</div>' if is_headline else block]

    def add(self, heading: str, *blocks: str) -> None:
        """Add a section of blocks from this module, unless all are empty."""
        if any(blocks):
            self._parts.append(f"<section><h2>{_text(heading)}</h2>{''.join(blocks)}</section>")

    def render(self, now_unix_seconds: float) -> str:
        """Return the document."""
        body = "\n".join(self._parts)
        return (
            '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">'
            f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}">'
            '<meta name="viewport" content="width=device-width, initial-scale=1">'
            f"<title>{self._title}</title><style>{_CSS}</style></head>\n"
            f"<body><h1>{self._title}</h1>\n{body}\n"
            f"<footer>esnode {__version__}, {utc_text(now_unix_seconds)}</footer></body></html>\n"
        )


def paragraphs(lines: Iterable[str]) -> str:
    """Return one paragraph for each line."""
    return "".join(f"<p>{_CODE.sub(_CODE_HTML, _text(line))}</p>" for line in lines)


def table(header: Sequence[str], rows: Iterable[Sequence[str]], right: Sequence[int] = ()) -> str:
    """Return a table; the columns in `right` hold numbers."""

    def line(tag: str, cells: Sequence[str]) -> str:
        elements = []
        for index, cell in enumerate(cells):
            start = f'{tag} class="number"' if index in right else tag
            elements.append(f"<{start}>{_text(cell)}</{tag}>")
        return f"<tr>{''.join(elements)}</tr>"

    return f"<table>{line('th', header)}{''.join(line('td', row) for row in rows)}</table>"


def speed_bars(speeds: Sequence[tuple[str, int]]) -> str:
    """Chart percentages, each with its figure. The bars of esnode stand out."""
    rows = []
    for name, percent in speeds:
        style = "own" if name.startswith("esnode") else ""
        rows.append(
            f"<span>{_text(name)}</span>"
            f'<div><div class="{style}" style="width: {percent:d}%"></div>'
            f"</div><b>{percent:d}%</b>"
        )
    return f'<div class="bars">{"".join(rows)}</div>' if speeds else ""


def power_chart(series: Mapping[str, tuple[str, Points]]) -> str:
    """Chart watts over Unix time. Each series has a colour and points."""
    times = [time for _, points in series.values() for time, _ in points]
    if not times or min(times) == max(times):
        return ""
    first = min(times)
    seconds = max(times) - min(times)
    labels = time_labels(first, seconds, _LABELS_COUNT)
    in_kilowatts = {
        name: (
            colour,
            [(time, None if watts is None else watts / 1000) for time, watts in stepped(points)],
        )
        for name, (colour, points) in series.items()
    }
    return line_chart(in_kilowatts, x_title="UTC", y_title="kW", x_labels=labels, show_dots=False)


def time_labels(
    first: float, seconds: float, count: float, zone: tzinfo = UTC
) -> list[dict[str, Any]]:
    """Return about `count` labels at round times of a period."""
    days = _DAY_SECONDS * math.ceil(seconds / count / _DAY_SECONDS)
    tick = next(step for step in (*_TICKS_SECONDS, days) if step >= seconds / count)
    # The part of "2025-01-31 12:00:00" that a label shows.
    if tick == days:
        part = slice(10)
    else:
        start = 5 if seconds > _DAY_SECONDS else 11
        end = 16 if tick >= 60 else 19
        part = slice(start, end)

    def offset_seconds(time: float) -> int:
        return int((datetime.fromtimestamp(time, zone).utcoffset() or timedelta()).total_seconds())

    shift = offset_seconds(first)
    ticks = range(math.ceil((first + shift) / tick) * tick - shift, int(first + seconds) + 1, tick)
    # After a change of summer time, ticks that are over an hour apart stay at round local times.
    times = (time + shift - offset_seconds(time) if tick > 3600 else time for time in ticks)
    return [
        {"value": time, "label": f"{datetime.fromtimestamp(time, zone):%Y-%m-%d %H:%M:%S}"[part]}
        for time in times
        if time <= first + seconds
    ]


def stepped(points: Points) -> Points:
    """Hold each value until the next point, so that a change of a limit is no ramp."""
    steps = list(points[:1])
    for time, watts in points[1:]:
        _, previous_watts = steps[-1]
        if watts != previous_watts:
            steps.append((time, previous_watts))
        steps.append((time, watts))
    return steps


def line_chart(series: Mapping[str, tuple[str, Points]], **options: Any) -> str:
    """Chart lines from zero. `options` are pygal's."""
    values = [y for _, points in series.values() for _, y in points if y is not None]
    if not values:
        return ""
    options |= {"range": (0, 1.05 * max(values) or 1), "allow_interruptions": True}
    # Legend columns are equally wide, and about 110 characters fit in a row.
    columns = min(len(series), max(1, 110 // (4 + max(map(len, series)))))
    options |= {"legend_at_bottom_columns": columns, "truncate_label": -1, "margin_right": 45}
    chart = pygal.XY(**_options([colour for colour, _ in series.values()]) | options)
    for name, (_, points) in series.items():
        chart.add(one_line(name), list(points))
    return _svg(chart)


def bar_chart(bars: Sequence[tuple[str, float]], unit: str) -> str:
    """Chart one horizontal bar for each name, from the top."""
    if not bars:
        return ""
    options = _options([BLUE]) | {"show_legend": False, "height": 80 + 26 * len(bars)}
    chart = pygal.HorizontalBar(**options, x_title=unit, truncate_label=32, include_x_axis=True)
    chart.x_labels = [one_line(name) for name, _ in reversed(bars)]
    chart.add(unit, [value for _, value in reversed(bars)])
    return _svg(chart)


def _options(colours: Sequence[str]) -> dict[str, Any]:
    sizes = ("label", "major_label", "legend", "title")
    style = Style(
        background="#fff",
        plot_background="#fff",
        foreground="#1f2328",
        foreground_subtle=PALE_GREY,
        font_family="system-ui, sans-serif",
        colors=colours,
        opacity=1,
        **{f"{name}_font_size": 13 for name in sizes},
    )
    return {
        "style": style,
        "width": 900,
        "height": 320,
        "js": [],
        "legend_at_bottom": True,
        "legend_at_bottom_columns": len(colours),
        "truncate_legend": -1,
        "max_scale": 6,
        "disable_xml_declaration": True,
    }


def _svg(chart: Any) -> str:
    """Render a chart without pygal's script, which holds its labels unescaped."""
    root = chart.render_tree()
    for parent in root.iter():
        for script in [child for child in parent if str(child.tag).endswith("script")]:
            parent.remove(script)
    return str(pygal.etree.etree.tostring(root, encoding="unicode"))


def _text(text: str) -> str:
    return escape(one_line(text))
