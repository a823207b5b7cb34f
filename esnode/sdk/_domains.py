"""Creates a row, feed or site from its racks."""

from collections.abc import Sequence

from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.units import WATTS_MAX, PowerDomainId
from esnode.inputs.names import fold_name
from esnode.power.admin.budgets import find_domain_config
from esnode.power.admin.nested_domains import check_domain_name, nested_spec, racks_in
from esnode.power.admin.peaks import check_peak, check_peak_margin
from esnode.power.admin.quantities import watts_text
from esnode.sdk._budgets import BudgetChangePlan, FirstBudgetPlan, plan_budget, plan_custom_budget
from esnode.sdk._context import PowerContext, fetch_context
from esnode.sdk._domain_growth import DomainGrowthPlan, plan_growth
from esnode.sdk._errors import InvalidRequest, Rejected
from esnode.sdk._session import Session
from esnode.sdk._slots import fetch_domain
from esnode.sdk._text import sentence_list


def plan_domain(
    session: Session,
    domain: str,
    racks: Sequence[str],
    watts: int,
    *,
    peak_watts: int | None,
    if_changed: bool,
    keep_cut: bool,
) -> FirstBudgetPlan | BudgetChangePlan | DomainGrowthPlan:
    """Plan a domain over these racks, or the racks and the budget that it lacks."""
    check_domain_name(domain)
    texts = (fold_name(name) for text in racks for name in text.split(","))
    names = sorted({domain_argument(text) for text in texts if text})
    if not names or any(":" in name for name in names):
        raise InvalidRequest(f"name the racks of {domain}, such as r01,r02, and no other domains")
    if watts >= WATTS_MAX:
        raise InvalidRequest(f"a budget must be below {watts_text(WATTS_MAX)}")
    context = fetch_context(session)
    configs = [find_domain_config(name, context.domain_configs, context.racks) for name in names]
    if (existing := context.all_domain_configs.get(PowerDomainId(domain))) is not None:
        present = racks_in(existing, context.machines)
        if not present or not present.issubset(names):
            held = sentence_list(sorted(present.difference(names))) or "a list of nodes"
            raise Rejected(
                f"{domain} contains {held}, and nothing can leave a domain. Create a domain under "
                f"another name, then run `esnode power budget remove {domain}`"
            )
        added = [one for one in configs if domain_argument(one.domain_id) not in present]
        _check_agents(session, context, added)
        budget = plan_budget(
            session, domain, watts, peak_watts=peak_watts, if_changed=if_changed or bool(added),
            keep_cut=keep_cut, min_nodes=0,
        )  # fmt: skip
        assert isinstance(budget, BudgetChangePlan)
        return plan_growth(session, budget, configs)
    spec = nested_spec(domain, watts, configs)
    notes: list[str] = []
    _check_agents(session, context, configs)
    if peak_watts is not None:
        check_peak_margin(names[0], spec.margin_ppm)
        notes += check_peak(domain, watts, peak_watts, config=None, machines=(), support={})
    if watts >= (total := sum(config.limit_watts for config in configs)):
        notes.append(f"the racks allow only {watts_text(total)} together, so {domain} never binds")
    return plan_custom_budget(context, spec, peak_watts, notes=notes)


def _check_agents(session: Session, context: PowerContext, racks: Sequence[DomainConfig]) -> None:
    older = [
        context.names.get(node_id, node_id.short)
        for config in racks
        for node_id, is_supported in (
            fetch_domain(session, context, config.domain_id).nesting_support
            or dict.fromkeys(config.holders, False)
        ).items()
        if not is_supported and node_id in config.holders
    ]
    if older:
        raise Rejected(
            f"upgrade {sentence_list(older)} first, or run this command on an upgraded node: an "
            "older esnode agent neither measures nor throttles a domain above its rack"
        )
