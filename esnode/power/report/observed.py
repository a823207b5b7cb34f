"""Distinguishes a budget that is wholly in shadow mode, which is a notice, from a fault."""

from esnode.model.documents.power import DomainStatus
from esnode.model.power_states import SLOTS_WITHOUT_NODE


def is_only_observed(domain: DomainStatus) -> bool:
    """Whether every node reports that it is in shadow mode."""
    nodes = (slot for slot in domain["slots"] if slot["state"] not in SLOTS_WITHOUT_NODE)
    return bool(domain.get("is_shadow")) and all(slot.get("is_observing") for slot in nodes)
