"""Resolves node arguments of power commands."""

import re
from collections.abc import Sequence

from cluster.base.members import CURRENT_MEMBER_STATES
from cluster.power.units import PowerDomainId
from esnode.base.inputs.host_names import host_name_hint
from esnode.base.inputs.names import fold_name
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode

PREFIX_DIGITS_MIN = 6


def find_machine(machines: Sequence[InventoryNode], text: str) -> InventoryNode:
    """Find a node by name, ID or ID prefix.

    Raises:
        PowerCommandError: there is no match, or more than one.
    """
    written = fold_name(text)
    named = [node for node in machines if node.name == written]
    # After a reimage, prefer the current identity to the removed one.
    matches = [node for node in named if node.state in CURRENT_MEMBER_STATES] or named
    digits = written.lower()
    if not matches and len(digits) >= PREFIX_DIGITS_MIN and re.fullmatch(r"[0-9a-f]+", digits):
        matches = [node for node in machines if str(node.node_id).startswith(digits)]
    if len(matches) == 1:
        return matches[0]
    if not matches:
        hint = host_name_hint(text, (node.name for node in machines)) or "`esnode nodes` lists them"
        raise PowerCommandError(f"unknown node {written!r}; {hint}", is_usage=True)
    ids = ", ".join(f"{node.node_id} ({node.state})" for node in matches)
    raise PowerCommandError(f"node {written!r} is ambiguous; use its ID: {ids}", is_usage=True)


def rack_of(domain_id: PowerDomainId) -> str:
    """Return the part of a power domain's name after the colon."""
    return domain_id.partition(":")[2]


def check_rack(machine: InventoryNode, domain_id: PowerDomainId, racks: Sequence[str]) -> list[str]:
    """Report a node in the wrong rack. Row and hall domains accept nodes of any rack."""
    rack = rack_of(domain_id)
    if rack not in racks or machine.rack == rack:
        return []
    return [f"{machine.name} is in rack {machine.rack}, not in {rack}"]
