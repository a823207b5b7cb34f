"""The budget that `esnode power capacity` assumes for a rack in a row or feed."""

from collections.abc import Mapping
from typing import Any

from cluster.rack.ledger.layout import Layout
from esnode.cli.shared.options import note
from esnode.power.admin.inventory import number_of


def within_domains(
    rack: str, budget_watts: int, peak_watts: int | None, layout: Layout, cluster: Mapping[str, Any]
) -> tuple[int, int | None]:
    """Lower a rack's budget and peak to its part of each domain above it, and say so.

    Its part is in proportion to the racks' budgets, which is about what it gets if all are busy.
    """
    budgets = {
        one["id"]: number_of(one, "power", "budget_watts", "value") for one in cluster["racks"]
    }
    watts, caps_watts, binding = budget_watts, peak_watts or budget_watts, ""
    for domain in cluster.get("domains", ()):
        if rack not in domain["racks"]:
            continue
        total = sum(budgets.get(name) or budget_watts for name in domain["racks"])
        part, caps_part = (
            max(layout.lowest_budget_watts, int(whole * budget_watts / total))
            for whole in (domain["budget_watts"], domain["peak_watts"] or domain["budget_watts"])
        )
        if part < watts or caps_part < caps_watts:
            watts, caps_watts, binding = min(watts, part), min(caps_watts, caps_part), domain["id"]
    if not binding:
        return budget_watts, peak_watts
    note(
        f"note: {binding} binds before the {budget_watts:,} W of rack {rack}, so this assumes the "
        f"rack's part of it, {watts:,} W. For all its racks, run `esnode power capacity {binding}`"
    )
    return watts, caps_watts if caps_watts > watts else None
