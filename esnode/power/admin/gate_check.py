"""Decides from a power status document whether work may start on the node."""

from collections.abc import Mapping
from typing import Any

FREE_STATES = ("ungoverned", "observing", "static")
"""States without a cap that would have to settle."""
UNSURE_STATES = ("starting", "unavailable")
"""States in which the hardware limits are unknown, so the gate counts as closed."""


def evaluate_gate(document: Mapping[str, Any]) -> tuple[bool, str]:
    """Return whether a power document shows an open gate, and the reason."""
    from esnode.power.admin.inventory import is_outside

    state = str(document["state"])
    gate = document["gate"]
    if gate["is_open"] is not True:
        return False, str(gate["reason"] or document.get("detail") or f"this node is {state}")
    if is_outside(document):
        return False, (
            f"{document['node']} is not included in the rack's power budget; add it with `esnode "
            f"power join {document['node']} --slot SLOT`"
        )
    if state in UNSURE_STATES or (state == "static" and _has_capped_slot(document)):
        return False, str(document.get("detail") or f"this node is {state}")
    if state not in FREE_STATES and document["cap"]["is_settled"] is not True:
        return False, "the cap is set and has not settled yet"
    return True, f"open: {state}"


def _has_capped_slot(document: Mapping[str, Any]) -> bool:
    """Whether a budget relies on this node to enforce a cap."""
    return any(
        slot["node"] == document["node"] and slot["state"] == "missing"
        for domain in document["currencies"]
        for slot in domain["slots"]
    )
