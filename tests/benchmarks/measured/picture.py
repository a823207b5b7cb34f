"""Draws the slowdown against the share of GPUs in use. Needs the `figures` extra."""

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator, PercentFormatter

from tests.benchmarks.measured.cases import USE_PERCENTS, USES, VARYING
from tests.benchmarks.slowdown_picture import ESNODE_LINE, FIXED_LINE, STYLE, plot_range

PANELS = {
    "With a peak": {"fixed": FIXED_LINE, "peak": ESNODE_LINE},
    "With a strict budget": {
        "tuned": FIXED_LINE | {"label": "Tuned caps"},
        "calibrated": ESNODE_LINE | {"label": "esnode, calibrated"},
        "strict": {"label": "esnode, not calibrated", "color": "#bc4c00", "marker": "^"},
    },
}


def draw(results, path):
    """Draw the chart. A line is the mean of the workloads, and a band is their range."""
    constant = [one for one in results if one.use != VARYING]
    with mpl.rc_context(STYLE):
        figure = Figure(figsize=(8.4, 3.6), layout="constrained")
        panels = figure.subplots(1, len(PANELS))
        for axes, (title, lines) in zip(panels, PANELS.items(), strict=True):
            for name, style in lines.items():
                points = [(USES[one.use][0], one.slowdowns[name]) for one in constant]
                plot_range(axes, points, style)
            axes.set_title(title, size=10.5, weight="bold")
            axes.set(xticks=USE_PERCENTS, ylim=(0, None))
            axes.xaxis.set_major_formatter(PercentFormatter(decimals=0))
            axes.yaxis.set_major_locator(MaxNLocator(6, steps=(1, 2, 5, 10), integer=True))
            axes.yaxis.set_major_formatter(PercentFormatter(decimals=0))
            axes.grid(axis="y", color="#d8dee4")
            axes.spines[["top", "right"]].set_visible(False)
            axes.legend(loc="upper left", frameon=False)
        panels[0].set(ylabel="Slowdown (lower is better)")
        figure.supxlabel("GPUs constantly in use (recorded demand, modelled speed)", size=10.5)
        figure.savefig(path, facecolor="white", metadata={"Date": None, "Creator": None})
