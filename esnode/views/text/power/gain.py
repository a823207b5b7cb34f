"""Words a gain in the unit of every headline: points, or percent of the uncapped speed."""

from collections.abc import Iterator

from esnode.base.inputs.errors import shortened_list
from esnode.model.documents.forecast import BudgetEffect


def _points_text(points: float) -> str:
    """Return a comparison such as `3 points faster than`."""
    if not (count := abs(round(points))):
        return "as fast as with"
    unit = "points" if count > 1 else "point"
    return f"{count} {unit} {'faster' if points > 0 else 'slower'} than with"


def effect_sentences(opening: str, effect: BudgetEffect) -> Iterator[str]:
    """Complete `opening`, which ends in "would have run", and give the slowdowns."""
    fixed = effect["best_fixed_slowdown_ratio"]
    if limits := effect["site_limits"]:
        yield (
            f"{opening} {_points_text(limits['lifted_gain_points'] or 0)} the best fixed limits, "
            f"if `power_raise_limits = true` lifts the site's GPU limits on "
            f"{shortened_list(limits['nodes'])}."
        )
        yield (
            f"The slowdown is {limits['present_slowdown_ratio']:.0%} today. Under the budget, it "
            f"would be {limits['kept_slowdown_ratio']:.0%} with those limits kept, "
            f"{limits['lifted_slowdown_ratio']:.0%} with them lifted, and {fixed:.0%} with the "
            "best fixed limits."
        )
        return
    yield (
        f"{opening} {_points_text(effect['gain_points'] or 0)} the best fixed limits: slowed by "
        f"{effect['total_slowdown_ratio']:.0%}, against {fixed:.0%}."
    )
    if (tuned := effect["tuned_static_slowdown_ratio"]) is not None:
        yield f"Tuned caps would have slowed it by {tuned:.0%}."


def estimated_demand_warning(where: str) -> str:
    """Warn that a prediction is optimistic for the nodes or racks whose caps hid their demand."""
    return (
        f"Demand is estimated where the draw was capped: {where}. "
        "If that is most of the time, real speeds can be much lower."
    )
