"""Validates a rack budget change and previews its effect on node caps.

A budget has one *slot* for each load. After a safety margin and each slot's *floor*, the power that
is always reserved for it, the rest is the *shared* pool. A node's cap is at most its floor plus its
fraction of that pool, so a new budget rescales every cap. With a *peak*, the pool is computed from
the peak, and the budget bounds only the mean draw.
"""

from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.domain_ids import (
    domain_argument,
    domain_id_of,
    domain_kind,
    is_rack_domain,
    rack_domain_id,
)
from cluster.power.fair_share import parked
from cluster.power.ledger.commands import MILLION, BudgetSet, Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rows import PowerDemand
from cluster.power.units import SHARES_TOTAL, WATTS_MAX, PowerDomainId
from esnode.base.inputs.ranges import choices_text
from esnode.base.text import precise_percent_text, watts_text
from esnode.power.budgets.errors import FloorsDoNotFit, PowerCommandError
from esnode.power.budgets.floors import needed_floors, needed_layout
from esnode.power.budgets.inventory import InventoryDomain, InventoryNode
from esnode.power.budgets.node_lookup import rack_of

OVERSIZED_RATIO = 1.5
"""A budget above this multiple of the rack's maximum draw is probably a typing error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CapChange:
    """One node's cap before and after."""

    slot: str
    node_id: NodeId
    floor_watts: int
    before_watts: int | None
    """Current allocation, including the floor; None if not reported."""
    after_watts: int | None
    minimum_watts: int | None
    """The lowest cap at which the node's jobs can run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetPlan:
    """A budget change and its effect."""

    command: BudgetSet
    old_watts: int
    new_watts: int
    floors_watts: int
    old_shared_watts: int
    new_shared_watts: int
    changes: tuple[CapChange, ...]
    parked: tuple[str, ...]
    """Slots whose jobs must stop because the budget cannot cover every minimum."""
    notes: tuple[str, ...]
    old_peak_watts: int | None = None


def find_domain_config(
    text: str, configs: Mapping[PowerDomainId, DomainConfig], racks: Sequence[str]
) -> DomainConfig:
    """Look up a power domain by rack name or full domain name.

    Raises:
        PowerCommandError: the rack is unknown or has no budget.
    """
    domain_id = domain_id_of(text)
    config = configs.get(domain_id)
    if config is not None:
        return config
    rack = rack_of(domain_id)
    if not is_rack_domain(domain_id):
        raise PowerCommandError(
            f"{domain_id} has no budget yet. To create it from whole racks, add --racks to the "
            f'command that sets its budget. Otherwise write a file with domain = "{domain_id}" '
            "and its slots, and run `esnode power create --file FILE`"
        )
    if rack not in racks:
        choices = choices_text(sorted(racks))
        raise PowerCommandError(f"unknown rack {rack}; known racks: {choices}", is_usage=True)
    raise PowerCommandError(
        f"{domain_id} has no budget yet. Create one with `esnode power budget set {rack} WATTS` "
        "or `esnode power create --propose`"
    )


def lowest_budget_watts(config: DomainConfig) -> int:
    """Return the lowest budget that covers all floors and the margin."""
    return config.layout.lowest_budget_watts


def oversized_notes(
    watts: int, slots: Sequence[Slot], machines: Sequence[InventoryNode], noun: str = "rack"
) -> list[str]:
    """Return a warning if a budget is far above the most that the rack can draw.

    An empty slot, or a node that reports no maximum, is assumed to match the largest node.
    """
    highest = {node.node_id: node.highest_watts or 0.0 for node in machines}
    known = {slot.name: highest.get(slot.node_id, 0.0) for slot in slots if slot.node_id}
    largest = max(known.values(), default=0.0)
    total_watts: float = 0
    for slot in slots:
        node_watts = 0 if slot.is_static else known.get(slot.name) or largest
        total_watts += max(slot.floor_watts, node_watts)
    if not largest or watts <= OVERSIZED_RATIO * total_watts:
        return []
    return [
        f"{watts_text(watts)} is {watts / total_watts:.1f} times the {noun}'s maximum draw of "
        f"{watts_text(round(total_watts))}, so no node would ever be capped. Check the number and "
        "the unit"
    ]


def plan_budget(
    config: DomainConfig,
    watts: int,
    *,
    domain: InventoryDomain | None,
    machines: Sequence[InventoryNode],
    settles: tuple[bytes, ...],
    peak_watts: int | None = None,
) -> BudgetPlan:
    """Build the budget command and preview its effect.

    Raises:
        PowerCommandError: the budget is out of range.

    `settles` names the conflicting budget records that this command supersedes, if operators have
    signed different budgets concurrently.
    """
    if watts < lowest_budget_watts(config):
        raise _budget_too_low(config, watts, machines)
    if watts > WATTS_MAX:
        raise PowerCommandError(f"the budget cannot exceed {watts_text(WATTS_MAX)}", is_usage=True)
    shared = config.layout.shared_watts(peak_watts or watts)
    changes = cap_changes(config, shared, domain)
    return BudgetPlan(
        command=BudgetSet(
            domain_id=config.domain_id, budget_watts=watts, settles=settles, peak_watts=peak_watts
        ),
        old_watts=config.budget_watts,
        new_watts=watts,
        floors_watts=config.layout.charged_watts,
        old_shared_watts=config.version.watts,
        new_shared_watts=shared,
        changes=changes,
        parked=parked_slots(changes, shared, domain),
        notes=tuple(_notes(config, watts, changes, machines, settles, peak_watts)),
        old_peak_watts=config.peak_watts,
    )


def _budget_too_low(
    config: DomainConfig, watts: int, machines: Sequence[InventoryNode]
) -> PowerCommandError:
    """Return the error for a budget below the floors, with the lowest budget that would work."""
    layout = config.layout
    margin = precise_percent_text(layout.charged_margin_ppm / MILLION)
    advice = ""
    if replace(layout, pending={}).lowest_budget_watts < layout.lowest_budget_watts:
        cancel = f"esnode power slot cancel {domain_argument(config.domain_id)}"
        advice = f". That includes a pending change; `{cancel}` drops it"
    needed = needed_layout(config, machines)
    more_watts = needed.charged_watts - layout.charged_watts
    more = f", and its nodes need {watts_text(more_watts)} more" if more_watts else ""
    return FloorsDoNotFit(
        f"a budget of {watts_text(watts)} is too low: floors and static loads of "
        f"{config.domain_id} total {watts_text(layout.charged_watts)}{more}; with {margin} margin "
        f"the minimum is {watts_text(needed.lowest_budget_watts)}{advice}",
        node_ids=config.holders,
    )


def cap_changes(
    config: DomainConfig, shared_watts: int, domain: InventoryDomain | None
) -> tuple[CapChange, ...]:
    """Return each node's cap now and with a shared pool of `shared_watts`."""
    retired = config.retired_nodes
    changes = []
    for slot in config.slots:
        if slot.is_static or slot.node_id is None or slot.node_id in retired:
            continue
        reported = None if domain is None else domain.slot_of(slot.node_id)
        before = None if reported is None else reported.share_watts
        changes.append(
            CapChange(
                slot=slot.name,
                node_id=slot.node_id,
                floor_watts=slot.floor_watts,
                before_watts=before,
                after_watts=_scaled(before, slot.floor_watts, config.version.watts, shared_watts),
                minimum_watts=None if reported is None else reported.minimum_watts,
            )
        )
    return tuple(changes)


def _scaled(before: int | None, floor: int, old_shared: int, new_shared: int) -> int | None:
    """Rescale a cap to a new shared pool, keeping the node's shares."""
    if before is None:
        return None
    if old_shared <= 0:
        return None if new_shared > 0 else floor
    return floor + max(0, before - floor) * new_shared // old_shared


def parked_slots(
    changes: Sequence[CapChange], shared_watts: int, domain: InventoryDomain | None
) -> tuple[str, ...]:
    """Predict which slots park, using the nodes' rule: lowest priority first, then by ID."""
    demands = {}
    for change in changes:
        reported = None if domain is None else domain.slot_of(change.node_id)
        if change.minimum_watts is None or reported is None:
            continue
        above_floor_watts = max(0, change.minimum_watts - change.floor_watts)
        demands[change.node_id] = PowerDemand(
            demand_watts=above_floor_watts,
            minimum_watts=above_floor_watts,
            maximum_watts=above_floor_watts,
            priority=1 if reported.priority is None else reported.priority,
        )
    stopped = parked(SHARES_TOTAL, demands, shared_watts)
    return tuple(change.slot for change in changes if change.node_id in stopped)


def _notes(
    config: DomainConfig,
    watts: int,
    changes: Sequence[CapChange],
    machines: Sequence[InventoryNode],
    settles: Sequence[bytes],
    peak_watts: int | None,
) -> list[str]:
    """Return the warnings for a budget's preview.

    `watts` and `peak_watts` are the new values. `settles` is non-empty if the change supersedes
    conflicting budget records.
    """
    notes = oversized_notes(watts, config.slots, machines, domain_kind(config.domain_id))
    if not config.version.is_unanimous and settles:
        notes.append(
            "the operator log has conflicting budgets; the lowest, "
            f"{watts_text(config.budget_watts)}, applies until this change resolves the conflict"
        )
    if config.peak_watts is not None and peak_watts is None:
        # Keeping the peak unasked would let the caps stay above a budget that was cut for a UPS.
        note = f"this removes the peak of {watts_text(config.peak_watts)}"
        if config.peak_watts > watts:
            note += f"; if the circuit still carries it, keep it with `--peak {config.peak_watts}W`"
        notes.append(note)
    if (watts, peak_watts) == (config.budget_watts, config.peak_watts) and not settles:
        notes.append("the budget already has this value")
    silent = [node for node in machines if _is_silent(node, changes)]

    # A silent node matters only if the limit on the sum of the caps is lowered.
    if silent and (peak_watts or watts) < config.limit_watts:
        names = ", ".join(node.name for node in silent)
        notes.append(
            f"{names}: not reporting and may still use the old caps; the other nodes lower theirs "
            "to compensate, as far as their floors allow"
        )
    notes += _floor_notes(config, machines)
    if config.is_removed:
        return notes + _outsider_notes(config, machines)
    unreported = [change.slot for change in changes if change.before_watts is None]
    if unreported:
        notes.append(f"current allocation unknown for {', '.join(unreported)}")
    if changes and all(change.minimum_watts is None for change in changes):
        notes.append("the minimum cap that each node's jobs need is unknown")
    return notes


def _floor_notes(config: DomainConfig, machines: Sequence[InventoryNode]) -> list[str]:
    """Warn of each node that cannot be capped to its slot's floor."""
    names = {node.node_id: node.name for node in machines}
    occupants = {slot.name: names[slot.node_id] for slot in config.slots if slot.node_id in names}
    return [
        f"{occupants[slot.name]} cannot be capped below {watts_text(slot.floor_watts)}, more than "
        "its slot's floor. With a lower cap it starts no jobs and the budget is not enforced; "
        "run `esnode power slot set "
        f"{domain_argument(config.domain_id)} {slot.name} --floor {slot.floor_watts}W`"
        for slot in needed_floors(config, machines)
    ]


def _outsider_notes(config: DomainConfig, machines: Sequence[InventoryNode]) -> list[str]:
    """Name the nodes that joined the rack while it had no budget."""
    return [
        f"{node.name} has no slot and is parked until `esnode power join {node.name}`"
        for node in machines
        if config.domain_id == rack_domain_id(node.rack) and not config.has_slot(node.node_id)
    ]


def _is_silent(machine: InventoryNode, changes: Sequence[CapChange]) -> bool:
    return not machine.is_reporting and any(change.node_id == machine.node_id for change in changes)
