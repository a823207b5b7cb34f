"""Phrases that plans and commands share."""

from esnode.base.text import sentence_list, watts_text


def reserved_floor_hint(domain_id: str, slot: str, floor_watts: int) -> str:
    """Explain that an empty slot keeps its floor, and how to release it."""
    kind, _, name = domain_id.partition(":")
    return (
        f"the {watts_text(floor_watts)} floor of slot {slot} stays reserved for a replacement "
        f"until `esnode power slot remove {name if kind == 'rack' else domain_id} {slot}`"
    )


def budget_text(watts: int, peak_watts: int | None) -> str:
    """Describe a budget and its peak."""
    return watts_text(watts) + (
        "" if peak_watts is None else f" with a peak of {watts_text(peak_watts)}"
    )


def parked_warnings(parked: tuple[str, ...]) -> tuple[str, ...]:
    """Return a warning if any slots would be parked."""
    line = f"not enough power: {sentence_list(parked)} would be parked, its work drained first"
    return (line,) if parked else ()
