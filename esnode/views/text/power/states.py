"""Labels and colours for the states of a rack's power budget.

A budget has one *slot* for each node or uncapped load. The `*_WORDS` tables map a grade or a slot's
state to the name of a colour class. Grades A and B mean that the budget is enforced, and C that it
is not.
"""

from typing import TYPE_CHECKING

from cluster.status.unmet import UnmetKind
from esnode.model.power_states import SlotState

if TYPE_CHECKING:
    from esnode.model.documents.power import DomainStatus, SlotStatus
    from esnode.model.documents.verdict import RackVerdict

GRADE_WORDS = {"A": "healthy", "B": "healthy", "C": "critical"}
STATE_WORDS = {
    "settling": "warning",
    "enforcing": "ok", "not enforcing": "critical", "static": "ok", "off": "ok", "empty": "ok",
    "missing": "critical", "silent": "warning", "unread": "warning", "refusing": "critical",
    "quarantined": "critical", "closing": "warning", "parked": "warning",
    "unenforced": "critical", "contested": "critical", "observing": "warning",
}  # fmt: skip
"""Colour class of each state."""


def slot_state(state: str) -> str:
    """Return a slot's state for display. In JSON, a slot without a confirmed cap is `missing`."""
    return "unenforced" if state == "missing" else state


def state_of_slot(slot: SlotStatus) -> str:
    """As `slot_state`, but a node in shadow mode is `observing`."""
    return "observing" if slot.get("is_observing") else slot_state(str(slot.get("state") or "-"))


def has_stale_demand(slot: SlotStatus) -> bool:
    """Whether a slot's demand is the last that its silent node reported."""
    return slot.get("state") == SlotState.SILENT and slot.get("demand_watts") is not None


def is_reserve_low(verdict: RackVerdict | None) -> bool:
    """Whether a node's meter shows load that the rack's usable watts do not allow for yet."""
    conditions = verdict.get("unmet_conditions") if verdict else None
    return any(unmet["kind"] == UnmetKind.RESERVE_TOO_LOW for unmet in conditions or ())


def usable_prefix(*verdicts: RackVerdict | None) -> str:
    """Return the words that precede the usable watts of these racks, if any."""
    return "at most " if any(map(is_reserve_low, verdicts)) else ""


def headroom_parts(domain: DomainStatus) -> list[tuple[str, int, str]]:
    """Return (name, watts, purpose) of the usable headroom, then of each reserve that exists."""
    if not (parts := domain.get("headroom")):  # the draw is unknown
        return []
    verdict = domain.get("verdict")
    # The verdict also counts the budgets above the rack. Move the difference to their part.
    usable = parts["usable_watts"]
    if verdict and verdict.get("usable_watts") is not None:
        usable = min(usable, verdict["usable_watts"] or 0)
    above = parts.get("above_watts", 0) + parts["usable_watts"] - usable
    purpose = "available to new load without slowing running jobs"
    if is_reserve_low(verdict):
        purpose = "at most this; a node's meter shows more load (see the notice)"
    reserves = (
        ("row or feed", above, "reserved: a budget above the rack has no room for it"),
        ("floors", parts.get("floors_watts"), "reserved: slots that draw less than their floor"),
        (
            "busy nodes",
            parts.get("busy_reserve_watts"),
            "reserved: paused jobs, serving, bursts, fans, CPUs",
        ),
        (
            "unreported",
            parts.get("unreported_watts"),
            "may be in use: floors of nodes whose draw is unknown",
        ),
        (
            "unreachable",
            parts.get("stranded_watts"),
            "may be in use: shares held by unreachable nodes",
        ),
        ("margin", parts.get("margin_watts"), "reserved: meter error"),
    )
    existing = [(name, watts, text) for name, watts, text in reserves if watts]
    return [("usable", usable, purpose), *existing]
