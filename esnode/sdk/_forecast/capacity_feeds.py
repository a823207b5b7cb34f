"""Predicts how many nodes fit a rack with redundant feeds, and their speed when one is lost."""

from collections.abc import Callable

from cluster.rack.ledger.layout import Layout
from esnode.power._wiring.ratings import Rating, raised_rating
from esnode.power.capacity._domain_part import NO_BURSTS, burst_peak_for
from esnode.power.capacity._outlook import Outlook
from esnode.power.capacity.rack import Demands, node_slots, spare_watts
from esnode.readings.schemas._capacity import FeedForm, FeedFormCapacity, Method


def compare_forms(
    layout: Layout, rating: Rating, demands: Demands, on_predict: Callable[[int], None]
) -> list[FeedFormCapacity]:
    """Add nodes under each form while they keep their speed, and their floors fit one feed."""
    one_feed = Outlook(layout, *rating, demands, on_predict)
    feed_lost = Outlook(layout, *rating, demands, on_predict, burst_peak_watts=NO_BURSTS)
    raised = raised_rating(rating)
    all_feeds = Outlook(
        layout,
        *raised,
        demands,
        on_predict,
        burst_peak_watts=burst_peak_for(rating.continuous_watts),
    )
    forms: list[tuple[FeedForm, Outlook, Method, Rating]] = [
        ("ordinary", one_feed, "peak", rating),
        ("a", all_feeds, "strict", raised),
        ("b", all_feeds, "peak", raised),
    ]
    rows: list[FeedFormCapacity] = []
    for form, outlook, method, (budget_watts, peak_watts) in forms:
        added = outlook.added_nodes(method)
        while added and spare_watts(layout, rating.continuous_watts, added) < 0:
            added -= 1
        # An ordinary rack has no fallback, so the loss of a feed changes nothing.
        after_loss = one_feed if form == "ordinary" else feed_lost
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


def _rounded(ratio: float | None) -> float | None:
    return None if ratio is None else round(ratio, 4)
