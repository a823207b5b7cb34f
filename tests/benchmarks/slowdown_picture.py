"""Draws the slowdown against the number of nodes, for `more_nodes`. Needs the `figures` extra."""

from statistics import fmean

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator, PercentFormatter

TITLES = {
    "day": "Jobs that start, pause and end",
    "idle": "GPUs that idle for minutes",
    "pauses": "Long jobs that pause",
    "short": "Jobs shorter than a minute",
    "near": "Busy model servers",
}
STYLE = {"font.size": 10.5, "svg.fonttype": "none", "svg.hashsalt": "esnode"}
FIXED_LINE = {"label": "Best fixed GPU limits", "color": "#656d76", "marker": "s", "ls": "--"}
ESNODE_LINE = {"label": "esnode", "color": "#0b62c4", "marker": "o"}


def draw(comparisons, path):
    """Write one panel for each demand. A line is the mean of the seeds, and a band their range."""
    demands = list(dict.fromkeys(row.demand for row in comparisons))
    with mpl.rc_context(STYLE):
        figure = Figure(figsize=(8.4, 3.6), layout="constrained")
        (panels,) = figure.subplots(1, len(demands), sharey=True, squeeze=False)
        for axes, demand in zip(panels, demands, strict=True):
            rows = [row for row in comparisons if row.demand == demand]
            plot_range(axes, [(row.nodes, row.fixed_mean) for row in rows], FIXED_LINE)
            plot_range(axes, [(row.nodes, row.mean) for row in rows], ESNODE_LINE)
            axes.set_title(_title(demand), size=10.5, weight="bold")
            axes.xaxis.set_major_locator(MaxNLocator(5, steps=(1, 2, 5, 10), integer=True))
            axes.grid(axis="y", color="#d8dee4")
            axes.spines[["top", "right"]].set_visible(False)
        first = panels[0]
        first.set(ylabel="Mean slowdown (lower is better)", ylim=(0, None))
        first.yaxis.set_major_locator(MaxNLocator(6, steps=(1, 2, 5, 10), integer=True))
        first.yaxis.set_major_formatter(PercentFormatter(decimals=0))
        lines, labels = first.get_legend_handles_labels()
        figure.legend(lines, labels, loc="outside upper center", ncols=2, frameon=False)
        figure.supxlabel(
            "Nodes in a power budget that fits 100 without caps (simulated)", size=10.5
        )
        figure.savefig(path, facecolor="white", metadata={"Date": None, "Creator": None})


def _title(demand):
    return "All GPUs burst together" if demand.startswith("wave-") else TITLES.get(demand, demand)


def plot_range(axes, points, style):
    counts = sorted({nodes for nodes, _ in points})
    by_count = [[slowdown for nodes, slowdown in points if nodes == count] for count in counts]
    axes.plot(counts, list(map(fmean, by_count)), markersize=4, **style)
    lowest = list(map(min, by_count))
    highest = list(map(max, by_count))
    axes.fill_between(counts, lowest, highest, color=style["color"], alpha=0.15, linewidth=0)
