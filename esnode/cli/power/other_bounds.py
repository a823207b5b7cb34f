"""Adds the bounds that a preview's prediction, which is for one budget alone, leaves out."""

from collections.abc import Collection, Iterable, Iterator

from cluster.power.domain_ids import is_rack_domain
from cluster.power.freeze import active_freezes, freeze_of
from cluster.power.ledger.commands import GenesisCommand
from cluster.power.ledger.domain_config import DomainConfig
from esnode.base.inputs.errors import shortened_list
from esnode.client import AgentEndpoint
from esnode.power.forecast.domain_part import Setting
from esnode.power.site.names import name_in_file
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.context import PowerContext
from esnode.sdk.forecast.slowdown import (
    other_slowdowns,
    overlapping_domains,
)
from esnode.sdk.power.bounds import pending_limits
from esnode.views.text.text import table


def with_other_bounds(
    prediction: str,
    context: PowerContext,
    domains: Collection[DomainConfig | GenesisCommand],
    endpoint: AgentEndpoint | None = None,
    planned: Setting | None = None,
    *,
    includes_fallback: bool = False,
) -> str:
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
    # The names of what the prediction leaves out, by the words that introduce them.
    bounds: dict[str, Iterable[str]] = {
        "the freeze of": (rack for rack in racks if freeze_of(freezes, rack)),
        "temporary limit": {
            limit.id for config in configs for limit, _ in pending_limits(context, config)
        },
        "the fallback of": {
            name_in_file(config.domain_id)
            for config in configs
            if config.fallback and not (includes_fallback and config.domain_id in own_ids)
        },
        "the budget of": () if endpoint else others,
    }
    lines = [prediction]
    if endpoint and others:
        # The planned setting enters the other budgets' predictions only if it is that of a rack.
        rack = planned if all(map(is_rack_domain, own_ids)) else None
        rows = [
            [name, *_slowdowns(endpoint, context, others[name], rack)] for name in sorted(others)
        ]
        lines += [
            "",
            table(["SLOWDOWN UNDER", "PRESENT LOAD", "ALL GPUS BUSY"], rows),
            "These budgets also apply, so expect the largest slowdown.",
        ]
        if rack and not all(map(is_circuit_domain, others)):
            lines.append("Each figure is for this rack, with what the other racks' demand leaves.")
        if not rack:
            lines.append("Each figure is the mean over that budget's nodes.")
        elif any(map(is_circuit_domain, others)):
            lines.append("The figure of a phase, bank or line is the mean over its own nodes.")
    left_out = [
        f"{kind} {shortened_list(names)}" for kind in bounds if (names := sorted(bounds[kind]))
    ]
    if left_out:
        lines.append(f"! Work may be slower than predicted. Not included: {'; '.join(left_out)}.")
    return "\n".join(lines)


def _slowdowns(
    endpoint: AgentEndpoint, context: PowerContext, config: DomainConfig, rack: Setting | None
) -> Iterator[str]:
    """Yield the cells for the present load and for full load under another budget."""
    ratios, is_idle = other_slowdowns(endpoint, context, config, rack)
    for ratio, is_full in zip(ratios, (False, True), strict=True):
        if ratio is not None:
            yield f"{ratio:.0%}"
        else:
            yield "idle" if is_idle and not is_full else "unknown"
