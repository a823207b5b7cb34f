"""Finds the bounds that a preview's prediction, which is for one budget alone, leaves out."""

from collections.abc import Collection

from cluster.power.domain_ids import is_rack_domain
from cluster.power.freeze import active_freezes, freeze_of
from cluster.power.ledger.commands import GenesisCommand
from cluster.power.ledger.domain_config import DomainConfig
from esnode.client import AgentEndpoint
from esnode.power.forecast.domain_part import Setting
from esnode.power.site.names import name_in_file
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.context import PowerContext
from esnode.sdk.forecast.scenario import overlapping_domains, read_overlapping
from esnode.sdk.power.bounds import pending_limits
from esnode.sdk.previews.effects import Load, OtherBounds, OverlappingBudget, load_effect


def read_other_bounds(
    context: PowerContext,
    domains: Collection[DomainConfig | GenesisCommand],
    endpoint: AgentEndpoint | None = None,
    planned: Setting | None = None,
    *,
    includes_fallback: bool = False,
) -> OtherBounds:
    """Name each freeze, temporary limit and other budget that covers the same nodes.

    With `endpoint`, read the nodes of those budgets, and predict the slowdown under each.
    """
    nodes = {slot.node_id for domain in domains for slot in domain.slots}
    own_ids = {domain.domain_id for domain in domains}
    configs = overlapping_domains(context.domain_configs.values(), domains)
    others = {
        name_in_file(config.domain_id): config
        for config in configs
        if config.domain_id not in own_ids
    }
    racks = {node.rack for node in context.machines if node.node_id in nodes}
    freezes = active_freezes(context.log.log)
    limits = {limit.id for config in configs for limit, _ in pending_limits(context, config)}
    fallbacks = {
        name_in_file(config.domain_id)
        for config in configs
        if config.fallback and not (includes_fallback and config.domain_id in own_ids)
    }
    # The planned setting enters the other budgets' predictions only if it is that of a rack.
    rack = planned if all(map(is_rack_domain, own_ids)) else None
    budgets = []
    if endpoint:
        budgets = [_read_budget(endpoint, context, others[name], rack) for name in sorted(others)]
    return OtherBounds(
        budgets=tuple(budgets),
        is_for_rack=rack is not None,
        frozen_racks=tuple(sorted(name for name in racks if freeze_of(freezes, name))),
        limits=tuple(sorted(limits)),
        fallbacks=tuple(sorted(fallbacks)),
        unread_budgets=() if endpoint else tuple(sorted(others)),
    )


def _read_budget(
    endpoint: AgentEndpoint, context: PowerContext, config: DomainConfig, rack: Setting | None
) -> OverlappingBudget:
    name = name_in_file(config.domain_id)
    present, busy = read_overlapping(endpoint, context, config, rack)
    return OverlappingBudget(
        name=name,
        is_circuit=is_circuit_domain(name),
        present=load_effect(Load.PRESENT, present.expected),
        full=load_effect(Load.FULL, busy.expected.at_full_load()),
    )
