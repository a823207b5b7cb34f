"""Draws the pictures in `docs/images`: `python docs/_tools/figures.py`. Needs the `figures` extra.

The chart's figures are read from the benchmark's table. Each picture has its own background, so it
is legible on light and dark pages.
"""

from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from cluster.power.ledger.commands import MILLION
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT

_FOLDER = Path(__file__).resolve().parents[1]
_INK, _GREY, _PALE, _BLUE, _AMBER = "#1f2328", "#656d76", "#d8dee4", "#0b62c4", "#f2c166"
_STYLE: dict[str, str | float] = {
    "font.size": 10.5,
    "text.color": _INK,
    "svg.fonttype": "none",
    "svg.hashsalt": "esnode",
    "figure.constrained_layout.h_pad": 0.12,
    "figure.constrained_layout.w_pad": 0.12,
}


def _work_table() -> dict[str, dict[str, float]]:
    """Read the first table under "Work under a budget", by row and column."""
    page = (_FOLDER.parent / "docs/benchmarks/allocation.md").read_text(encoding="utf-8")
    section = page.partition("## Work under a budget\n")[2]
    table = next(block for block in section.split("\n\n") if block.startswith("|"))
    header, _, *rows = (
        [cell.strip(" *`") for cell in line.strip("|").split("|")] for line in table.splitlines()
    )
    return {name: dict(zip(header[1:], map(float, cells), strict=True)) for name, *cells in rows}


def _work_chart() -> Figure:
    """Chart a strict budget against static caps, and a peak against tuned caps."""
    rows = _work_table()
    figure = Figure(figsize=(8.4, 5.2), layout="constrained")
    panels = (
        ("Strict budget", "Static caps", "esnode"),
        ("Budget with a peak", "Tuned caps", "esnode with a peak"),
    )
    labels = [f"Budget at {name}" if name.endswith("%") else name for name in rows]
    # Leave a gap after the mean and after the budgets.
    heights = [
        -at - 0.5 * (at > 0) - 0.5 * (at > 0 and not name.endswith("%"))
        for at, name in enumerate(rows)
    ]
    for axes, (title, static, ours) in zip(figure.subplots(1, 2, sharey=True), panels, strict=True):
        for column, colour, marker in ((static, _GREY, "s"), (ours, _BLUE, "o")):
            values = [row[column] for row in rows.values()]
            axes.plot(values, heights, marker, color=colour, markersize=6, label=column, zorder=3)
        for height, (name, row) in zip(heights, rows.items(), strict=True):
            axes.plot((row[static], row[ours]), (height, height), color=_PALE, linewidth=4)
            low, high = sorted(((row[static], _GREY), (row[ours], _BLUE)))
            for (value, colour), offset, side in ((low, -1.8, "right"), (high, 1.8, "left")):
                axes.text(
                    value + offset, height, f"{value:.1f}", color=colour, ha=side, va="center",
                    size=9.5, weight="bold" if name == "Mean" else "normal",
                )  # fmt: skip
        axes.set_title(title, weight="bold", size=11, pad=40)
        axes.legend(loc="lower center", bbox_to_anchor=(0.5, 0.99), frameon=False, borderpad=0)
        axes.set(xlim=(30, 114), xticks=(40, 60, 80, 100), xlabel="Work, % of uncapped")
        axes.set_yticks(heights, labels)
        axes.tick_params(left=False)
        axes.spines[["top", "right", "left"]].set_visible(False)
    figure.axes[0].get_yticklabels()[0].set_fontweight("bold")
    return figure


def _canvas(height_inches: float) -> tuple[Figure, Axes]:
    figure = Figure(figsize=(7.6, height_inches), layout="constrained")
    axes = figure.subplots()
    axes.set_axis_off()
    return figure, axes


def _budget_picture() -> Figure:
    """Draw the example of `power/how-it-works.md` to scale."""
    budget, floor = 5000, 1310
    margin = budget * MARGIN_PPM_DEFAULT // MILLION
    shared = budget - margin - 3 * floor
    shares = {"n1": shared // 2, "n2": shared // 2, "n3": 0}
    figure, axes = _canvas(3.1)
    axes.set(xlim=(-40, budget + 260), ylim=(-1.25, 3.75))

    def block(start: int, watts: int, height: float, colour: str, name: str) -> int:
        axes.barh(height, watts, 0.95, start, color=colour, edgecolor="white", linewidth=1.5)
        if name:
            ink = "white" if colour == _BLUE else _INK
            text = f"{name}\n{watts:,} W"
            axes.text(start + watts / 2, height, text, ha="center", va="center", color=ink)
        return start + watts

    def span(start: int, end: int, height: float, text: str, text_height: float) -> None:
        arrow = {"arrowstyle": "|-|,widthA=0.3,widthB=0.3", "color": _INK}
        axes.annotate("", (start, height), (end, height), arrowprops=arrow)
        axes.text((start + end) / 2, text_height, text, ha="center", va="center", weight="bold")

    span(0, budget, 3.0, f"budget: {budget:,} W", 3.35)
    at = 0
    for _ in shares:
        at = block(at, floor, 2.2, _PALE, "floor")
    block(block(at, shared, 2.2, _BLUE, "shared"), margin, 2.2, _AMBER, "")
    axes.text(budget - margin / 2, 1.2, f"margin\n{margin} W", ha="center", va="center")
    axes.text(0, 1.2, "n1 and n2 are busy, and n3 is idle:", va="center", style="italic")
    at = 0
    for node, share in shares.items():
        span(at, at + floor + share, -0.55, f"cap of {node}: {floor + share:,} W", -0.92)
        at = block(at, floor, 0.2, _PALE, "floor")
        at = block(at, share, 0.2, _BLUE, "share") if share else at
    block(at, margin, 0.2, _AMBER, "")
    return figure


def _transfer_picture() -> Figure:
    """Draw the steps of a transfer, as a sequence diagram."""
    figure, axes = _canvas(4.5)
    axes.set(xlim=(-0.62, 2.42), ylim=(-7.7, 0.6))
    for x, title in ((0, "n1"), (1.25, "n2")):
        axes.plot((x, x), (-0.35, -7.5), color=_PALE, linewidth=3, zorder=0)
        axes.text(x, 0.1, title, ha="center", weight="bold", size=12)
    axes.text(2.1, 0.1, "caps of both", ha="center", weight="bold")
    steps = (
        (None, "1. gossip: n2 needs more", "3,540 W"),
        (0, "2. lower the cap by 460 W", "3,540 W"),
        (0, "3. read it back; wait until settled", "3,080 W"),
        (0, "4. write the debit to disk", "3,080 W"),
        (None, "5. grant, resent until acknowledged", "3,080 W"),
        (1.25, "6. write the credit to disk", "3,080 W"),
        (1.25, "7. raise the cap by 460 W", "3,540 W"),
    )
    for number, (column, text, total) in enumerate(steps, 1):
        if column is None:
            ends = (0, -number - 0.15), (1.25, -number - 0.15)
            arrow = {"arrowstyle": "<-" if number > 1 else "->", "color": _BLUE, "linewidth": 1.8}
            axes.annotate("", *ends, arrowprops=arrow)
            axes.text(0.625, -number + 0.15, text, ha="center", va="center", color=_BLUE)
        else:
            box = {"boxstyle": "round,pad=0.4", "facecolor": _PALE, "edgecolor": "none"}
            axes.text(column, -number, text, ha="center", va="center", bbox=box)
        axes.text(2.1, -number, total, ha="center", va="center")
    return figure


def main() -> None:
    """Write all pictures."""
    pictures = {"work": _work_chart, "budget": _budget_picture, "transfer": _transfer_picture}
    with mpl.rc_context(_STYLE):
        for name, draw in pictures.items():
            path = _FOLDER / "images" / f"{name}.svg"
            draw().savefig(path, facecolor="white", metadata={"Date": None, "Creator": None})


if __name__ == "__main__":
    main()
