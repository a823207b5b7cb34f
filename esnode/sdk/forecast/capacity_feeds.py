"""Predicts how many nodes fit a rack with redundant feeds, and their speed when one is lost."""

from collections.abc import Callable, Mapping

from cluster.base.structs import replace
from cluster.power.ledger.layout import Layout
from cluster.power.units import PowerDomainId
from esnode.model.documents.capacity import FeedForm, FeedFormCapacity, Method
from esnode.power.forecast.domain_part import NO_BURSTS, Setting, burst_peak_for
from esnode.power.forecast.outlook import Outlook
from esnode.power.forecast.rack import Demands, node_slots
from esnode.power.wiring.ratings import Rating, raised_rating
from esnode.power.wiring.second_feed import SecondFeed
from esnode.sdk.forecast.lost_feed import LostFeed, RatedCircuit, under_budgets


def compare_forms(
    layout: Layout, lost_feed: LostFeed, demands: Demands, on_predict: Callable[[int], None]
) -> list[FeedFormCapacity]:
    """Add nodes under each form while they keep their speed, and their floors fit one feed."""
    rating, circuits, fallbacks = lost_feed.rating, lost_feed.circuits, lost_feed.fallbacks
    assert rating is not None
    ratings = {name: Setting(circuit.layout, *circuit.rating) for name, circuit in circuits.items()}
    rated = under_budgets(demands, ratings)
    others = {name: setting for name, setting in fallbacks.items() if name not in circuits}
    lowered = under_budgets(rated, others)
    one_feed = Outlook(layout, *rating, rated, on_predict)
    ordinary_feed_lost = Outlook(layout, *rating, lowered, on_predict)
    feed_lost = Outlook(layout, *rating, lowered, on_predict, burst_peak_watts=NO_BURSTS)
    raised = raised_rating(rating)

    def all_feeds(*, is_strict: bool) -> Outlook:
        limit_watts = raised.continuous_watts if is_strict else raised.full_watts
        second_feed = SecondFeed(PowerDomainId(""), (), raised.continuous_watts, limit_watts)
        settings = _raised_settings(circuits, rating, second_feed, is_strict=is_strict)
        return Outlook(
            layout,
            *raised,
            under_budgets(rated, settings),
            on_predict,
            burst_peak_watts=burst_peak_for(rating.continuous_watts),
        )

    forms: list[tuple[FeedForm, Outlook, Method, Rating]] = [
        ("ordinary", one_feed, "peak", rating),
        ("a", all_feeds(is_strict=True), "strict", raised),
        ("b", all_feeds(is_strict=False), "peak", raised),
    ]
    # Each form replaces the rack's fallback by the rating. Stated watts stay, among `fallbacks`.
    room = replace(lost_feed, watts=None).added_nodes_max(layout, rating.continuous_watts)
    rows: list[FeedFormCapacity] = []
    for form, outlook, method, (budget_watts, peak_watts) in forms:
        added = min(outlook.added_nodes(method), room or 0)
        # Within its ratings, a rack slows only under the other `fallbacks`.
        after_loss = ordinary_feed_lost if form == "ordinary" else feed_lost
        rows.append(
            {
                "form": form,
                "budget_watts": budget_watts,
                "peak_watts": peak_watts if method == "peak" else None,
                "nodes": len(node_slots(layout)) + added,
                "speed_ratio": _rounded(outlook.predict(method, added).speed_ratio),
                "one_feed_speed_ratio": _rounded(after_loss.predict("peak", added).speed_ratio),
            }
        )
    return rows


def _raised_settings(
    circuits: Mapping[str, RatedCircuit], total: Rating, second_feed: SecondFeed, *, is_strict: bool
) -> dict[str, Setting]:
    """Return the budgets that `site apply` would raise for this use of the feeds."""
    settings = {}
    for name, (layout, rating) in circuits.items():
        if raised := second_feed.circuit_of(layout, total, rating, is_strict=is_strict):
            budget, fallback = raised
            settings[name] = Setting(layout, *budget).with_fallback(fallback)
    return settings


def _rounded(ratio: float | None) -> float | None:
    return None if ratio is None else round(ratio, 4)
