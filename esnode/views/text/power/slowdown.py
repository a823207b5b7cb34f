"""The part of a preview that shows GPU watts and the expected slowdown."""

from collections.abc import Iterator, Sequence

from esnode.base.inputs.errors import shortened_list
from esnode.base.text import UNKNOWN, watts_text
from esnode.sdk.previews.effects import Effect, Load, LoadEffect, OtherBounds, SlowdownPreview
from esnode.views.text.bars import ratio_bars
from esnode.views.text.text import table

_LABELS = {
    Load.PRESENT: "present load",
    Load.FULL: "all GPUs busy",
    Load.FULL_RACK: "all GPUs busy, empty slots filled",
}
_BLOCKED = "This budget would NOT be enforced, and would stop work, so no slowdown is predicted."
_NO_GPUS = "no node reports GPUs with a power limit."


def slowdown_text(preview: SlowdownPreview, *, with_chart: bool = True) -> str:
    """Describe the effect of a change to a budget, its slots or its margin."""
    if preview.blocks_work:
        opening = _BLOCKED
    elif not preview.loads:
        opening = f"GPU watts and slowdown are unknown: {_NO_GPUS}"
    else:
        rows = [[_LABELS[effect.load], *effect_cells(effect)] for effect in preview.loads]
        chart = _chart(preview.loads) if with_chart else ""
        opening = chart + table(["EXPECTED", "WATTS PER GPU", "SLOWDOWN"], rows)
    return "\n".join((opening, *preview.notes, *other_bounds_lines(preview.other_bounds)))


def fallback_slowdown_text(preview: SlowdownPreview) -> str:
    """Describe the caps and the slowdown while a fallback applies."""
    if not preview.loads:
        return f"Caps with a feed lost are unknown: {_NO_GPUS}"
    rows = [
        [_LABELS[effect.load], _cap_range(effect.cap_watts), *effect_cells(effect)]
        for effect in preview.loads
    ]
    headings = ["WITH A FEED LOST", "NODE CAPS", "WATTS PER GPU", "SLOWDOWN"]
    return "\n".join((table(headings, rows), *preview.notes))


def limit_cells(preview: SlowdownPreview) -> list[str]:
    """Return the cells for watts per GPU and slowdown under a temporary limit."""
    return effect_cells(preview.loads[0]) if preview.loads else [UNKNOWN, UNKNOWN]


def effect_cells(effect: LoadEffect) -> list[str]:
    """Return the cells for watts per GPU and slowdown, each with its old value if that differs."""
    if effect.after.slowdown_ratio is None:
        return ["idle" if effect.is_idle else "unknown", UNKNOWN]
    return [
        new if old == new else f"{new} (was {old})"
        for old, new in zip(
            _cells(effect.before or effect.after), _cells(effect.after), strict=True
        )
    ]


def other_bounds_lines(bounds: OtherBounds) -> Iterator[str]:
    """Give the slowdown under the other budgets, and name the bounds that no figure includes."""
    if bounds.budgets:
        rows = [
            [budget.name, _slowdown_cell(budget.present), _slowdown_cell(budget.full)]
            for budget in bounds.budgets
        ]
        yield ""
        yield table(["SLOWDOWN UNDER", "PRESENT LOAD", "ALL GPUS BUSY"], rows)
        yield "These budgets also apply, so expect the largest slowdown."
        are_circuits = [budget.is_circuit for budget in bounds.budgets]
        if not bounds.is_for_rack:
            yield "Each figure is the mean over that budget's nodes."
        if bounds.is_for_rack and not all(are_circuits):
            yield "Each figure is for this rack, with what the other racks' demand leaves."
        if bounds.is_for_rack and any(are_circuits):
            yield "The figure of a phase, bank or line is the mean over its own nodes."
    left_out = [
        f"{kind} {shortened_list(names)}"
        for kind, names in (
            ("the freeze of", bounds.frozen_racks),
            ("temporary limit", bounds.limits),
            ("the fallback of", bounds.fallbacks),
            ("the budget of", bounds.unread_budgets),
        )
        if names
    ]
    if left_out:
        yield f"! Work may be slower than predicted. Not included: {'; '.join(left_out)}."


def _chart(loads: Sequence[LoadEffect]) -> str:
    """Return one figure and its chart, as a paragraph that previews move to their top."""
    speeds = [
        (effect, speed) for effect in loads if (speed := effect.after.speed_ratio) is not None
    ]
    if not speeds:
        return ""
    first, _ = speeds[0]
    when = "at the present load" if first.load is Load.PRESENT else "when all GPUs are busy"
    chart = ratio_bars(
        [(_LABELS[effect.load], speed, f"{speed:.0%} speed") for effect, speed in speeds]
    )
    return f"Expected slowdown {when}: {first.after.slowdown_ratio:.0%}\n{chart}\n\n"


def _cells(effect: Effect) -> tuple[str, str]:
    if effect.slowdown_ratio is None:
        return "unknown", UNKNOWN
    return watts_text(effect.gpu_watts), f"{effect.slowdown_ratio:.0%}"


def _slowdown_cell(effect: LoadEffect) -> str:
    if (ratio := effect.after.slowdown_ratio) is not None:
        return f"{ratio:.0%}"
    return "idle" if effect.is_idle and effect.load is Load.PRESENT else "unknown"


def _cap_range(cap_watts: Sequence[int]) -> str:
    if not cap_watts:
        return UNKNOWN
    return " to ".join(f"{watts:,}" for watts in sorted({min(cap_watts), max(cap_watts)})) + " W"
