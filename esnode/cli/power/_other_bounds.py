"""Names the bounds that a preview's prediction, which is for one budget alone, leaves out."""

from collections.abc import Collection, Iterable

from cluster.rack.freeze import active_freezes, freeze_of
from cluster.rack.ledger.commands import GenesisCommand
from cluster.rack.ledger.domain_config import DomainConfig
from esnode.inputs.errors import shortened_list
from esnode.power.site.names import name_in_file
from esnode.sdk._bounds import pending_limits
from esnode.sdk._context import PowerContext


def with_other_bounds(
    prediction: str, context: PowerContext, domains: Collection[DomainConfig | GenesisCommand]
) -> str:
    """Append a warning if a freeze, a temporary limit or another budget covers the same nodes."""
    nodes = {slot.node_id for domain in domains for slot in domain.slots}
    configs = [one for one in context.domain_configs.values() if not nodes.isdisjoint(one.holders)]
    others = {one.domain_id for one in configs} - {one.domain_id for one in domains}
    racks = {node.rack for node in context.machines if node.node_id in nodes}
    freezes = active_freezes(context.log.log)
    bounds: dict[str, Iterable[str]] = {
        "the freeze of": (rack for rack in racks if freeze_of(freezes, rack)),
        "temporary limit": {one.id for key in configs for one, _ in pending_limits(context, key)},
        "the budget of": map(name_in_file, others),
    }
    found = [
        f"{kind} {shortened_list(names)}" for kind in bounds if (names := sorted(bounds[kind]))
    ]
    if not found:
        return prediction
    return f"{prediction}\n! Work may be slower than predicted. Not included: {'; '.join(found)}."
