"""Keeps the parts of a divided domain within its budget, and finds the topmost budgets.

A *domain* is anything with a power budget: a rack, row, feed or site. Normally its nodes enforce
that budget together, each with an account in the domain's *ledger*. A ledger has a limited number
of members. A larger domain is *divided* instead: it is only declared, as a list of smaller domains,
its *parts*. No agent enforces a divided domain, so the commands that change budgets must check that
the parts add up to no more than the whole.

`configs` always has the domains with a ledger, and `divided` the declarations of the others. A
domain's `limit_watts` is what its caps may total: its peak if it has one, or else its budget.
"""

from collections.abc import Mapping, Sequence

from cluster.power.declarations import Declaration, leaves_of
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.base.text import watts_text
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.nested_domains import racks_under
from esnode.power.site.file import SiteDomain
from esnode.power.site.names import name_in_file

_Budgeted = SiteDomain | DomainConfig | Declaration
"""A domain from the site file, one with a ledger, or a declared one. Each has a budget."""
_Divided = dict[PowerDomainId, Declaration]


def division_excess(whole: _Budgeted, parts: Sequence[_Budgeted]) -> str:
    """Describe how the parts exceed a divided domain; empty if they fit."""
    for name, total, allowed in (
        ("budgets", sum(part.budget_watts for part in parts), whole.budget_watts),
        ("peaks", sum(part.limit_watts for part in parts), whole.limit_watts),
    ):
        if total > allowed:
            return f"their {name} total {watts_text(total)}, above its {watts_text(allowed)}"
    return ""


def check_divisions(
    part: Declaration, configs: Mapping[PowerDomainId, DomainConfig], divided: _Divided
) -> None:
    """Refuse to raise or remove a budget beyond what the domains above have set aside for it.

    `part` is the proposed budget.
    """
    budgets: dict[PowerDomainId, _Budgeted] = {**configs, **divided}
    present = budgets.get(part.domain_id)
    # If the new budget, taken as the only part, fits into the present one, it is no raise.
    if present is not None and not division_excess(present, [part]):
        return  # a cut is never refused
    # A domain above may be charged a fixed figure for this one, in a static slot of its name.
    for above in configs.values():
        slot = above.layout.slot(part.domain_id)
        if slot is not None and slot.is_static and slot.floor_watts < part.limit_watts:
            raise PowerCommandError(
                f"{name_in_file(part.domain_id)} counts in {name_in_file(above.domain_id)} as a "
                f"static load of {watts_text(slot.floor_watts)}. Change the site file and apply it"
            )
    budgets[part.domain_id] = part
    for whole in divided.values():
        if part.domain_id not in whole.parts:
            continue
        parts = [budgets[domain_id] for domain_id in whole.parts if domain_id in budgets]
        if division_excess(whole, parts):
            raise PowerCommandError(
                f"{name_in_file(whole.domain_id)} is divided among {name_in_file(part.domain_id)} "
                f"and other parts, which would then exceed its {watts_text(whole.budget_watts)}. "
                "Lower another part first, or change the site file and apply it"
            )


def top_budgets(
    configs: Mapping[PowerDomainId, DomainConfig], machines: Sequence[InventoryNode]
) -> list[DomainConfig]:
    """Return budgets that together cover every budgeted rack exactly once.

    A domain replaces its racks if its budget is below the sum of theirs. Domains with more racks
    are tried first, and a domain that overlaps a chosen one is skipped.
    """
    uncovered = {
        domain_id: config for domain_id, config in configs.items() if is_rack_domain(domain_id)
    }
    racks_of = {
        domain_id: set(map(rack_domain_id, racks_under(config, machines)))
        for domain_id, config in configs.items()
        if domain_id not in uncovered
    }

    def largest_first(domain_id: PowerDomainId) -> tuple[int, int, str]:
        return -len(racks_of[domain_id]), configs[domain_id].budget_watts, domain_id

    tops = []
    for domain_id in sorted(racks_of, key=largest_first):
        racks = racks_of[domain_id]
        if not racks <= uncovered.keys():
            continue
        if configs[domain_id].budget_watts < sum(uncovered[rack].budget_watts for rack in racks):
            tops.append(configs[domain_id])
            uncovered = {rack: config for rack, config in uncovered.items() if rack not in racks}
    return [*tops, *uncovered.values()]


def leaf_budgets(
    domain_id: PowerDomainId, configs: Mapping[PowerDomainId, DomainConfig], divided: _Divided
) -> list[DomainConfig]:
    """Return the domains with a ledger that make up a divided domain, through any nesting."""
    leaves = leaves_of(domain_id, divided)
    if missing := [name_in_file(leaf) for leaf in leaves if leaf not in configs]:
        raise PowerCommandError(
            f"{missing[0]}, a part of {name_in_file(domain_id)}, has no budget; apply the site file"
        )
    return [configs[leaf] for leaf in leaves]
