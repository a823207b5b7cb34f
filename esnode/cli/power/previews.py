"""Previews of power commands, shown before signing. Watts are exact, never abbreviated.

Each function renders the `effect` of one kind of plan. Its `slowdown` argument is the text of the
prediction, from the module `slowdown`.
"""

from collections.abc import Mapping
from fractions import Fraction
from typing import TYPE_CHECKING

from cluster.power.ledger.commands import MILLION, JoinCommand
from cluster.power.ledger.layout import change_text
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import UNKNOWN, number, precise_percent_text, sentence_list, watts_text
from esnode.cli.power.text import change_of, figures, name_or
from esnode.cli.shared.text import fitted
from esnode.sdk.base.text import budget_text, parked_warnings
from esnode.views.text.text import table

if TYPE_CHECKING:
    from cluster.base.ids import NodeId
    from esnode.power.budgets.budgets import BudgetPlan, CapChange
    from esnode.power.budgets.genesis import GenesisPlan, GenesisSlot
    from esnode.power.budgets.inventory import InventoryNode
    from esnode.power.budgets.layout_changes import ChangePlan
    from esnode.power.budgets.memberships import RetirePlan

_CAPS_LEGEND = (
    "Caps are for this budget and the current shares, which nodes trade unless frozen.\n"
    "MINIMUM is the least that a node's jobs need. Peers top up a lower new cap if they can."
)
_PEAK_COMMENT = "caps rise toward this as meters show room"
_FIRST_CAPS_NOTE = "Enforcement starts from the first caps, which then follow the nodes' demand."
_PEAK_LEGEND = "Caps under a peak are upper bounds; `esnode power status` shows those in force."
_SAME_PEAK_NOTE = (
    "These caps follow the peak, which is unchanged. The budget bounds the mean draw, so a lower "
    "budget can still slow jobs."
)


def preview_genesis(plan: GenesisPlan, slowdown: str = "", peak_watts: int | None = None) -> str:
    """Preview the initial cap of each slot and the budget breakdown."""
    rows = [
        [
            slot.slot,
            name_or(None if slot.machine is None else slot.machine.name, _occupant(slot)),
            _draw_text(slot.machine),
            number(slot.floor_watts),
            UNKNOWN if slot.share_ratio is None else precise_percent_text(slot.share_ratio),
            number(slot.first_cap_watts),
        ]
        for slot in plan.slots
    ]
    rows.append(["sum", "", "", number(plan.floors_watts), "", number(plan.first_caps_watts)])
    head = ["SLOT", "NODE", "DRAWS NOW", "FLOOR", "SHARE", "FIRST CAP"]
    margin = _margin_text(plan)
    breakdown = [
        ("floors", watts_text(plan.floors_watts), "reserved for every slot, occupied or empty"),
        ("margin", watts_text(plan.margin_watts), f"{margin}, reserved for meter error"),
        ("shared", watts_text(plan.shared_watts), "traded between nodes"),
    ]
    caps_table = table(head, rows, right=(2, 3, 4, 5))
    return _genesis_page(plan, caps_table, breakdown, slowdown, peak_watts)


def _draw_text(machine: InventoryNode | None) -> str:
    """Format a node's present draw, marked if it is an estimate."""
    if machine is None or machine.draw_watts is None:
        return number(None)
    return ("~" if machine.is_draw_estimated else "") + number(machine.draw_watts)


def summarize_first_budget(plan: GenesisPlan, slowdown: str, peak_watts: int | None) -> str:
    """Preview a first budget with all its warnings, but without a row for each node."""
    genesis = plan.genesis
    names = [slot.machine.name for slot in plan.slots if slot.machine]
    count = "1 node" if len(names) == 1 else f"{len(names)} nodes"
    return _page(
        f"NEW BUDGET of {genesis.domain_id}: {budget_text(genesis.budget_watts, peak_watts)}\n"
        f"{count}: {shortened_list(names)}. `--wide` shows floors and first caps.",
        "\n".join(filter(None, (slowdown, _notes(plan.notes)))),
    )


def preview_first_budget(plan: GenesisPlan, slowdown: str, peak_watts: int | None) -> str:
    """Preview the first budget of `power budget set`, for a reader who knows only the tutorial.

    If every slot is a node with an equal share, the slots and shares say nothing, and are left out.
    """
    nodes = [(slot.machine, slot) for slot in plan.slots if slot.machine and not slot.is_static]
    if len(nodes) < len(plan.slots):
        return preview_genesis(plan, slowdown, peak_watts)
    rows = [
        [
            name_or(machine.name, "unnamed"),
            _draw_text(machine),
            number(slot.floor_watts),
            number(slot.first_cap_watts),
        ]
        for machine, slot in nodes
    ]
    rows.append(["sum", "", number(plan.floors_watts), number(plan.first_caps_watts)])
    margin = _margin_text(plan)
    breakdown = [
        ("  floors", watts_text(plan.floors_watts), "always kept for the nodes, even idle ones"),
        ("  free", watts_text(plan.margin_watts), f"{margin} is kept free for meter error"),
        ("  the rest", watts_text(plan.shared_watts), "goes to the nodes that need it"),
    ]
    caps_table = table(["NODE", "DRAWS NOW", "FLOOR", "FIRST CAP"], rows, right=(1, 2, 3))
    return _genesis_page(plan, caps_table, breakdown, slowdown, peak_watts)


def _margin_text(plan: GenesisPlan) -> str:
    return precise_percent_text(Fraction(plan.genesis.margin_ppm, MILLION))


def _genesis_page(
    plan: GenesisPlan,
    caps_table: str,
    breakdown: list[tuple[str, str, str]],
    slowdown: str,
    peak_watts: int | None,
) -> str:
    """Lay out a first budget. `breakdown` has the label, watts and comment of each of its parts."""
    totals = [("budget", watts_text(plan.genesis.budget_watts), ""), *breakdown]
    if peak_watts:
        totals.append(("peak", watts_text(peak_watts), _PEAK_COMMENT))
    answer, details = _split_answer(slowdown)
    return _page(
        f"NEW BUDGET of {plan.genesis.domain_id}",
        answer,
        caps_table,
        figures(totals),
        details,
        _FIRST_CAPS_NOTE,
        _notes(plan.notes),
    )


def _occupant(slot: GenesisSlot) -> str:
    if slot.machine is not None:
        return slot.machine.name
    return "static load" if slot.is_static else "empty"


def preview_budget(plan: BudgetPlan, names: Mapping[NodeId, str], slowdown: str = "") -> str:
    """Preview the cap changes and the nodes that would be parked."""
    old = plan.old_watts
    new = plan.new_watts
    peaks = (plan.command.peak_watts, plan.old_peak_watts)
    peak, old_peak = ("none" if watts is None else watts_text(watts) for watts in peaks)
    sums = figures(
        [
            ("budget", watts_text(new), f"was {watts_text(old)} ({change_of(old, new)} W)"),
            *([("peak", peak, f"was {old_peak}")] if any(peaks) else []),
            ("floors", watts_text(plan.floors_watts), "reserved for every slot"),
            (
                "shared",
                watts_text(plan.new_shared_watts),
                f"was {watts_text(plan.old_shared_watts)}",
            ),
        ]
    )
    answer, details = _split_answer(slowdown)
    return _page(
        f"BUDGET of {plan.command.domain_id}",
        answer,
        _caps_table(plan.changes, plan.parked, names, has_peak=any(peaks)),
        _SAME_PEAK_NOTE if any(peaks) and peak == old_peak and new < old else "",
        sums,
        _caps_legend(has_peak=any(peaks)),
        details,
        _notes((*parked_warnings(plan.parked), *plan.notes)),
    )


def preview_restored_budget(
    plan: BudgetPlan, names: Mapping[NodeId, str], slowdown: str = ""
) -> str:
    """Preview a budget for a rack whose budget was removed. No node reports its shares."""
    # The nodes have no caps to compare, so the table lists only their floors.
    rows = [
        [cap.slot, names.get(cap.node_id, cap.node_id.short), number(cap.floor_watts)]
        for cap in plan.changes
    ]
    peak = plan.command.peak_watts
    sums = figures(
        [
            ("budget", watts_text(plan.new_watts), "was removed"),
            *([("peak", watts_text(peak), "")] if peak else []),
            ("floors", watts_text(plan.floors_watts), "reserved for every slot"),
            ("shared", watts_text(plan.new_shared_watts), "traded between nodes"),
        ]
    )
    answer, details = _split_answer(slowdown)
    return _page(
        f"RESTORED BUDGET of {plan.command.domain_id}",
        answer,
        table(["SLOT", "NODE", "FLOOR"], rows, right=(2,)),
        sums,
        details,
        _notes(plan.notes),
    )


def preview_change(plan: ChangePlan, names: Mapping[NodeId, str], slowdown: str = "") -> str:
    """Caps and totals before and after a change to slots or margin."""
    before, after = (
        {
            "budget": watts_text(plan.budget_watts),
            **({"peak": watts_text(plan.peak_watts)} if plan.peak_watts else {}),
            "floors": watts_text(layout.charged_watts),
            "margin": precise_percent_text(Fraction(layout.margin_ppm, MILLION)),
            "shared": watts_text(layout.shared_watts(plan.peak_watts or plan.budget_watts)),
        }
        for layout in (plan.before, plan.after)
    )
    sums = [
        (key, new, "" if new == before[key] else f"was {before[key]}") for key, new in after.items()
    ]
    answer, details = _split_answer(slowdown)
    return _page(
        f"CHANGE to {plan.change.domain_id}: {change_text(plan.change)}",
        answer,
        _caps_table(plan.caps, plan.parked, names, has_peak=plan.peak_watts is not None),
        figures(sums),
        _caps_legend(has_peak=plan.peak_watts is not None),
        details,
        _notes((*parked_warnings(plan.parked), *plan.notes)),
    )


def _caps_legend(*, has_peak: bool) -> str:
    return f"{_CAPS_LEGEND}\n{_PEAK_LEGEND}" if has_peak else _CAPS_LEGEND


def _caps_table(
    caps: tuple[CapChange, ...],
    parked: tuple[str, ...],
    names: Mapping[NodeId, str],
    *,
    has_peak: bool,
) -> str:
    rows = [
        [
            cap.slot,
            names.get(cap.node_id, cap.node_id.short),
            number(cap.floor_watts),
            number(cap.before_watts),
            number(cap.after_watts),
            change_of(cap.before_watts, cap.after_watts),
            number(cap.minimum_watts),
            "parked" if cap.slot in parked else "",
        ]
        for cap in caps
    ]
    # Under a peak, the cap in force can be far below the node's share.
    cap_heads = ["MAX CAP", "NEW MAX"] if has_peak else ["CAP NOW", "NEW CAP"]
    head = ["SLOT", "NODE", "FLOOR", *cap_heads, "CHANGE", "MINIMUM", ""]
    return table(head, rows, right=(2, 3, 4, 5, 6))


def preview_retire(plan: RetirePlan, newcomers: Mapping[str, str]) -> str:
    """Preview the nodes that are removed and added, and those that must acknowledge."""
    command = plan.command
    lines = [
        f"remove    {sentence_list(plan.retired)}",
        *(f"add       {name} into slot {slot}" for name, slot in newcomers.items()),
        f"needs     an acknowledgement from {sentence_list(plan.signers)}",
        f"evidence  {command.evidence or UNKNOWN}",
    ]
    notes = [
        *plan.notes,
        *(
            f"unreachable: {name}; power trading stops until it acknowledges"
            for name in plan.absent
        ),
    ]
    return _page(
        f"DECOMMISSION from the power budget of {command.domain_id}",
        "\n".join(f"  {line}" for line in lines),
        _notes(tuple(notes)),
    )


def preview_join(command: JoinCommand, name: str) -> str:
    """Preview a node joining a power domain."""
    return (
        f"JOIN {command.domain_id}: {name} ({command.node_id.short}) into slot {command.slot}, "
        "starting at its floor; it gets more watts from its peers as load requires"
    )


def _split_answer(slowdown: str) -> tuple[str, str]:
    """Separate the first paragraph of a prediction, if it has several, from its details."""
    answer, separator, details = slowdown.partition("\n\n")
    return (answer, details) if separator else ("", slowdown)


def _notes(notes: tuple[str, ...]) -> str:
    return "\n".join(f"! {note}" for note in notes)


def _page(*blocks: str) -> str:
    return fitted("\n\n".join(block for block in blocks if block), indent=2)
