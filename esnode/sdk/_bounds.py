"""Refuses changes to the structure of a site that would lift a freeze, a limit or a cut."""

from collections.abc import Collection, Iterator, Sequence

from cluster.base.ids import NodeId
from cluster.identity.limit_records import TemporaryLimit
from cluster.rack.declarations import leaves_of
from cluster.rack.domain_ids import domain_argument, is_rack_domain
from cluster.rack.freeze import active_freezes, freeze_of
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import PowerDomainId
from esnode.power.admin._fallback import check_floors
from esnode.power.admin.errors import PowerCommandError
from esnode.power.site.names import name_in_file
from esnode.runtime.clock import unix_seconds
from esnode.sdk._context import PowerContext
from esnode.sdk._errors import Rejected
from esnode.sdk._rollout import SiteGoal, rollout
from esnode.sdk._session import Session


def pending_limits(
    context: PowerContext, config: DomainConfig
) -> Iterator[tuple[TemporaryLimit, int]]:
    """Yield the active and coming limits on a domain, with their watts."""
    for limit in context.log.limit_log.limits:
        for name, watts in limit.terms.rack_watts if limit.is_pending(unix_seconds()) else ():
            if name == domain_argument(config.domain_id):
                yield limit, watts


def check_racks_may_leave(context: PowerContext, config: DomainConfig, action: str) -> None:
    """Refuse an action that would take racks out of a freeze or a temporary limit."""
    check_not_frozen(context, config, action)
    for limit, _ in pending_limits(context, config):
        raise Rejected(
            f"{action} would lift temporary limit {limit.id} ({limit.terms.reason}). Wait until it "
            f"ends, or limit the racks themselves and run `esnode power limit cancel {limit.id}`"
        )


def check_limits_fit(context: PowerContext, config: DomainConfig, layout: Layout) -> None:
    """Refuse more racks if a temporary limit or the fallback could not hold their floors."""
    if config.fallback and layout.lowest_budget_watts > config.layout.lowest_budget_watts:
        check_floors(config.fallback, layout)
    for limit, watts in pending_limits(context, config):
        if layout.lowest_budget_watts > max(watts, config.layout.lowest_budget_watts):
            raise Rejected(
                f"{config.domain_id} would need {layout.lowest_budget_watts:,} W, more "
                f"than temporary limit {limit.id} allows ({watts:,} W). Wait until that limit ends"
            )


def is_majority(nodes: Sequence[NodeId], absent: Collection[NodeId]) -> bool:
    """Whether most nodes are present. Of two halves, the one with the first node counts."""
    return not absent or 2 * len(absent) + (nodes[0] in absent) <= len(nodes)


def minority_refusals(context: PowerContext) -> dict[PowerDomainId, str]:
    """Return why parts cannot be raised: a partition's other side could assign the same watts."""
    divided, configs = context.divided_domains, context.domain_configs
    reporting = {node.node_id for node in context.machines if node.is_reporting}
    refusals: dict[PowerDomainId, str] = {}
    for whole in divided:
        leaves = leaves_of(whole, divided)
        nodes = [node for key in leaves if key in configs for node in configs[key].holders]
        absent = set(nodes) - reporting
        for key in () if is_majority(nodes, absent) else leaves:
            refusals.setdefault(
                key,
                f"{name_in_file(key)} cannot be raised while this node reaches only "
                f"{len(nodes) - len(absent):,} of the {len(nodes):,} nodes of "
                f"{name_in_file(whole)}. Run this on a node that reaches most of them; see "
                "`esnode cluster status`",
            )
    return refusals


def check_division_holds(session: Session, context: PowerContext, config: DomainConfig) -> None:
    """Refuse to raise a part of a divided domain while another may still use a higher budget."""
    divided, configs = context.divided_domains, context.domain_configs
    for whole in divided:
        leaves = leaves_of(whole, divided)
        others = (configs[key] for key in leaves if key in configs and key != config.domain_id)
        lowered = [
            one.domain_id
            for one in others
            if any(version.watts > one.version.watts for version in one.budgets)
        ]
        if config.domain_id not in leaves or not lowered:
            continue
        if not (result := rollout(SiteGoal(lowered), session.status())).is_final:
            raise PowerCommandError(
                f"{name_in_file(config.domain_id)} cannot be raised until the lowered parts of "
                f"{name_in_file(whole)} hold ({result.reason}); see `esnode power site status`"
            )
    if refusal := minority_refusals(context).get(config.domain_id):
        raise PowerCommandError(refusal)


def check_not_frozen(context: PowerContext, config: DomainConfig, action: str = "") -> None:
    """Refuse to remove a budget, or to do `action`, if that would raise a frozen rack's limits."""
    holders, freezes = set(config.holders), active_freezes(context.log.log)
    racks = {node.rack for node in context.machines if node.node_id in holders}
    if is_rack_domain(config.domain_id):
        racks = {domain_argument(config.domain_id)}
    for rack in sorted(racks):
        if freeze_of(freezes, rack):
            whose = "its budget" if is_rack_domain(config.domain_id) else config.domain_id
            action = action or f"removing {whose}"
            raise Rejected(
                f"{rack} is frozen, and {action} would raise its GPU limits; "
                f"run `esnode cluster unfreeze --rack {rack}` first"
            )
