"""Phrases that plans and commands share."""

from collections.abc import Sequence

from esnode.base.inputs.errors import shortened_list
from esnode.base.text import sentence_list, watts_text


def replacement_hint(name: str, absent: Sequence[str]) -> str:
    """Say how a new node takes the slot of an absent member, because `power join` would add one."""
    old, subject = absent[0], f"the unreachable node {absent[0]}"
    if len(absent) > 1:
        old, subject = "OLD", f"an unreachable node ({shortened_list(absent)})"
    return (
        f"If {name} replaces {subject}, which is powered off, or is that node under a new name, "
        f"run `esnode cluster recover {old} --powered-off --replace-with {name}` instead"
    )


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
