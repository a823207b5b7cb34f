"""Says which bound on a rack's power holds now.

A plain budget bounds the sum of the nodes' caps. With a *peak*, the caps may total that higher
figure, and each node regulates its draw so that the mean stays within the budget. `slots` has the
status of each load, and grade C means that the caps are not known to be enforced.
"""

from collections import Counter
from collections.abc import Sequence
from enum import StrEnum

from cluster.power.regulator import BudgetControl
from esnode.base.text import counted
from esnode.model.documents.power import SlotStatus

_SOURCE_LABELS = {"node_meter": "node meter", "rack_meter": "rack meter", "reserve": "no meter"}


class Guarantee(StrEnum):
    """The values are a stable interface: they appear in JSON and as metric labels."""

    BUDGET = "budget"
    """The caps are within the budget at every instant."""
    MINUTE = "minute"
    """The caps are within the peak, and the mean draw of every minute is within the budget."""
    PEAK = "peak"
    """The caps are within the peak, but the draw may stay above the budget."""
    NONE = "none"


def current_guarantee(
    grade: str,
    slots: Sequence[SlotStatus],
    *,
    has_peak: bool,
    is_overloaded: bool = False,
    noun: str = "rack",
) -> tuple[Guarantee, str]:
    """Return the guarantee and its explanation.

    `is_overloaded` says that the draw is above the budget, and that this is no permitted burst.
    """
    if grade == "C":
        return Guarantee.NONE, f"nothing bounds the {noun}'s draw"
    if not has_peak:
        return Guarantee.BUDGET, "caps stay within the budget at every instant"
    exceeding = [
        slot["node"] or slot["slot"]
        for slot in slots
        if slot.get("budget_control") == BudgetControl.EXCEEDED
    ]
    if exceeding and noun != "rack":
        # A node reports one state for all of its domains, so the cause may be in another one.
        return Guarantee.PEAK, (
            f"only the peak is enforced: {', '.join(exceeding)} cannot keep within the continuous "
            f"budget of this {noun} or of another domain, such as its rack; fix any silent, "
            "refusing or older node there, stop work or raise the budget"
        )
    if exceeding:
        return Guarantee.PEAK, (
            f"only the peak is enforced: {', '.join(exceeding)} cannot keep within the continuous "
            "budget; fix any silent, refusing or older node, stop work or raise the budget"
        )
    # Each node can keep within its own part while a load without a slot overloads the domain.
    if is_overloaded:
        return Guarantee.PEAK, (
            f"the budget is not kept: the {noun} draws more, although an emergency throttle is in "
            "force; look for equipment without a slot, stop work or raise the budget"
        )
    if not any(slot.get("budget_control") for slot in slots):
        return Guarantee.PEAK, "only the peak is enforced: no node is regulating its draw"
    reason = "caps stay within the peak, and each minute's mean within the budget"
    return Guarantee.MINUTE, reason + _sources_note(slots, noun)


def _sources_note(slots: Sequence[SlotStatus], noun: str) -> str:
    """Count the nodes by the source of the estimate that holds their mean."""
    counts = Counter(slot.get("feedback_source") for slot in slots)
    phrases = [
        f"{label} on {counted(counts[source], 'node')}"
        for source, label in _SOURCE_LABELS.items()
        if counts[source]
    ]
    unknown_count = sum(
        bool(slot.get("budget_control")) and not slot.get("feedback_source") for slot in slots
    )
    # Reports from other racks do not name the source.
    if phrases and unknown_count and noun != "rack":
        phrases.append(f"source not known here for {unknown_count} more")
    return f" ({', '.join(phrases)})" if phrases else ""
