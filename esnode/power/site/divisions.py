"""Keeps the parts of a divided domain within its budget, and finds the topmost budgets."""

from collections.abc import Mapping, Sequence

from cluster.rack.declarations import Declaration, leaves_of
from cluster.rack.domain_ids import is_rack_domain, rack_domain_id
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.units import PowerDomainId
from esnode.power.admin.errors import PowerCommandError
from esnode.power.admin.inventory import InventoryNode
from esnode.power.admin.nested_domains import racks_under
from esnode.power.admin.quantities import watts_text
from esnode.power.site.file import SiteDomain
from esnode.power.site.names import name_in_file

_Budgeted = SiteDomain | DomainConfig | Declaration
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
    """Refuse to raise or remove a budget beyond what the domains above have set aside for it."""
    budgets: dict[PowerDomainId, _Budgeted] = {**configs, **divided}
    present = budgets.get(part.domain_id)
    if present is not None and not division_excess(present, [part]):
        return  # a cut is never refused
    for above in configs.values():
        slot = above.layout.slot(part.domain_id)
        if slot is not None and slot.is_static and slot.floor_watts < part.limit_watts:
            raise PowerCommandError(
                f"{name_in_file(part.domain_id)} counts in {name_in_file(above.domain_id)} as a "
                f"static load of {watts_text(slot.floor_watts)}. Change the site file and apply it"
            )
    budgets[part.domain_id] = part
    for whole in (one for one in divided.values() if part.domain_id in one.parts):
        if division_excess(whole, [budgets[one] for one in whole.parts if one in budgets]):
            raise PowerCommandError(
                f"{name_in_file(whole.domain_id)} is divided among {name_in_file(part.domain_id)} "
                f"and other parts, which would then exceed its {watts_text(whole.budget_watts)}. "
                "Lower another part first, or change the site file and apply it"
            )


def top_budgets(
    configs: Mapping[PowerDomainId, DomainConfig], machines: Sequence[InventoryNode]
) -> list[DomainConfig]:
    """Cover every rack once, by the largest domains that allow less than their racks."""
    left = {key: config for key, config in configs.items() if is_rack_domain(key)}
    inside = {
        key: set(map(rack_domain_id, racks_under(config, machines)))
        for key, config in configs.items()
        if key not in left
    }
    tops = []
    for key in sorted(inside, key=lambda one: (-len(inside[one]), configs[one].budget_watts, one)):
        racks = inside[key]
        if racks <= left.keys() and configs[key].budget_watts < sum(
            left[rack].budget_watts for rack in racks
        ):
            tops.append(configs[key])
            left = {rack: config for rack, config in left.items() if rack not in racks}
    return [*tops, *left.values()]


def leaf_budgets(
    domain_id: PowerDomainId, configs: Mapping[PowerDomainId, DomainConfig], divided: _Divided
) -> list[DomainConfig]:
    """Return the ledgers that make up a divided domain."""
    leaves = leaves_of(domain_id, divided)
    if missing := [name_in_file(one) for one in leaves if one not in configs]:
        raise PowerCommandError(
            f"{missing[0]}, a part of {name_in_file(domain_id)}, has no budget; apply the site file"
        )
    return [configs[one] for one in leaves]
