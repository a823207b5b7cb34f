"""Creates a row, feed or site from its racks.

Such a domain has a copy of every slot of its racks, and their nodes trade power within both
budgets.
"""

from collections.abc import Collection, Sequence

from cluster.power.domain_ids import domain_argument
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.names import fold_name
from esnode.base.inputs.ranges import expand_names
from esnode.base.text import watts_text
from esnode.power.budgets.budgets import find_domain_config
from esnode.power.budgets.nested_domains import (
    check_domain_name,
    nested_spec,
    racks_under,
)
from esnode.power.budgets.peaks import check_peak, check_peak_margin
from esnode.sdk.base.context import fetch_context
from esnode.sdk.base.errors import InvalidRequest, Rejected
from esnode.sdk.base.session import Session
from esnode.sdk.power.budgets import (
    BudgetChangePlan,
    FirstBudgetPlan,
    explaining_floors,
    plan_budget,
    plan_custom_budget,
)
from esnode.sdk.power.domain_growth import DomainGrowthPlan, plan_growth


def plan_domain(
    session: Session,
    domain: str,
    racks: Sequence[str],
    watts: int,
    *,
    peak_watts: int | None,
    if_changed: bool,
    keep_cut: bool,
    fixed: Collection[str] = (),
    may_leave: bool = False,
) -> FirstBudgetPlan | BudgetChangePlan | DomainGrowthPlan:
    """Plan a domain over these racks, or the racks and the budget that it lacks.

    The `fixed` racks are static loads of the existing domain, and stay so. With `may_leave`, the
    domain may have other racks too, which a later step removes.
    """
    check_domain_name(domain)
    texts = (fold_name(name) for name in expand_names(racks))
    names = sorted({domain_argument(text) for text in texts if text})
    if not names or any(":" in name for name in names):
        raise InvalidRequest(f"name the racks of {domain}, such as r01,r02, and no other domains")
    if watts >= WATTS_MAX:
        raise InvalidRequest(f"a budget must be below {watts_text(WATTS_MAX)}")
    context = fetch_context(session)
    configs = [find_domain_config(name, context.domain_configs, context.racks) for name in names]
    existing = context.all_domain_configs.get(PowerDomainId(domain))
    member_configs = [
        config for config in configs if domain_argument(config.domain_id) not in fixed
    ]

    # An existing domain gets a new budget, and grows by the racks that it lacks.
    if existing is not None:
        present = racks_under(existing, context.machines)
        if not present:
            raise Rejected(f"{domain} is a list of nodes, and has no racks; leave out --racks")
        if (leaving := sorted(present.difference(names))) and not may_leave:
            raise Rejected(
                f"{domain} also contains {shortened_list(leaving)}. To take a rack out, edit the "
                "file from `esnode power site export`, and run `esnode power site apply`"
            )
        budget = plan_budget(
            session,
            domain,
            watts,
            peak_watts=peak_watts,
            if_changed=if_changed or not present.issuperset(names),
            keep_cut=keep_cut,
            min_nodes=0,
        )
        assert isinstance(budget, BudgetChangePlan)
        return plan_growth(session, budget, member_configs)

    # The domain is new.
    spec = nested_spec(domain, watts, member_configs)
    notes = list[str]()
    if peak_watts is not None:
        check_peak_margin(names[0], spec.margin_ppm)
        notes += check_peak(domain, watts, peak_watts, config=None, machines=())
    if watts >= (total := sum(config.limit_watts for config in configs)):
        notes.append(f"the racks allow only {watts_text(total)} together, so {domain} never binds")
    with explaining_floors(session, context):
        return plan_custom_budget(context, spec, peak_watts, notes=notes)
