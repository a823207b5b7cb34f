"""The budget that `esnode power capacity` assumes for a rack in a row or feed."""

from collections.abc import Mapping
from typing import Any

from cluster.rack.ledger.layout import Layout
from esnode.cli.shared.options import note
from esnode.sdk._capacity import part_of_domains


def within_domains(
    rack: str, budget_watts: int, peak_watts: int | None, layout: Layout, cluster: Mapping[str, Any]
) -> tuple[int, int | None]:
    """Lower a rack's budget and peak to its part of each domain above it, and say so."""
    watts, peak_watts, text = part_of_domains(rack, budget_watts, peak_watts, layout, cluster)
    if text:
        note(f"note: {text}")
    return watts, peak_watts
