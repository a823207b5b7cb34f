"""What the preview of a site plan says about strict budgets and about peaks.

A site can have hundreds of racks, so each piece of advice describes one and counts the others.
"""

from typing import TYPE_CHECKING

from cluster.power.domain_ids import domain_argument
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.power.forecast.domain_part import Setting
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.forecast.demand import power_documents
from esnode.sdk.forecast.scenario import Scenario
from esnode.sdk.forecast.strict_budget import (
    NOTABLE_RATIO,
    excess_notice,
    may_exceed_budget,
    strict_advice,
)
from esnode.sdk.power.breakers import rating_of_wiring
from esnode.sdk.power.unmet import blocks_work
from esnode.sdk.previews.site_slowdowns import SiteSlowdowns

if TYPE_CHECKING:
    from esnode.sdk.power.site import SitePlan

_NAMES_MAX = 3


def budget_advice(plan: "SitePlan", slowdowns: SiteSlowdowns) -> list[str]:
    """Return the advice on the budgets that the plan creates or changes."""
    settings = {
        change.domain_id: setting
        for change in plan.changes
        if change.after and not is_circuit_domain(change.domain_id)
        if (setting := slowdowns.planned(change.domain_id))
    }
    return [*_strict_cost(plan, slowdowns, settings), *_excess(slowdowns, settings)]


def _strict_cost(
    plan: "SitePlan", slowdowns: SiteSlowdowns, settings: dict[PowerDomainId, Setting]
) -> list[str]:
    """Describe the strict budget that costs most."""
    costs = {}
    for domain_id, setting in settings.items():
        readings = slowdowns.readings_of(setting.layout)
        if setting.peak_watts or blocks_work(setting.layout, power_documents(readings)):
            continue
        ratio = Scenario(setting, readings).expected.at_full_load().slowdown_ratio()
        if ratio and ratio >= NOTABLE_RATIO:
            costs[domain_id] = ratio
    if not costs:
        return []
    costliest, *others = sorted(costs, key=lambda domain_id: -costs[domain_id])
    name = domain_argument(costliest)
    declared = plan.site.get(costliest)
    rating = rating_of_wiring(name, declared.wiring.wiring) if declared else None
    present = plan.context.domain_configs.get(costliest)
    lines = strict_advice(
        name,
        settings[costliest],
        slowdowns.readings_of(settings[costliest].layout),
        rating_watts=rating.full_watts if rating else None,
        peak_step='set `peak = "{watts} W"` in its table',
        is_in_force=present is not None and not present.is_removed,
    )
    if others:
        names = shortened_list(list(map(domain_argument, others)), _NAMES_MAX)
        lines.append(f"A strict budget also slows {names}.")
    return lines


def _excess(slowdowns: SiteSlowdowns, settings: dict[PowerDomainId, Setting]) -> list[str]:
    peaked = [
        (domain_argument(domain_id), setting)
        for domain_id, setting in settings.items()
        if may_exceed_budget(setting, slowdowns.readings_of(setting.layout))
    ]
    if not peaked:
        return []
    (name, setting), *others = peaked
    notice = excess_notice(name, setting, 'set `peak = "none"`')
    if others:
        names = shortened_list([other for other, _ in others], _NAMES_MAX)
        notice += f" The same applies to {names}."
    return [notice]
