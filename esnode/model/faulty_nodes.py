"""Finds the nodes of a power domain whose caps their peers cannot rely on."""

from esnode.model.documents.power import DomainStatus
from esnode.model.power_states import SlotState

_UNCAPPED_SLOTS = (SlotState.MISSING, SlotState.UNREAD, SlotState.REFUSING, SlotState.QUARANTINED)


def faulty_nodes(domain: DomainStatus) -> list[str]:
    """Return the nodes that report, but cannot confirm their caps."""
    absent = domain.get("absent_nodes", [])
    return [
        slot["node"]
        for slot in domain["slots"]
        if slot["state"] in _UNCAPPED_SLOTS
        and slot["node"] is not None
        and slot["node"] not in absent
        and not slot.get("is_observing")
    ]
