"""Names what sets a rack's limits now besides its budget, so that a forecast can warn of it."""

from collections.abc import Iterable, Iterator

from cluster.power.domain_ids import domain_argument
from cluster.power.feeds import FALLBACK_ID
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.model.documents.power import NodePowerStatus

_HOLDERS = {"thermal": "Thermal control", "policy": "A policy"}


def restriction_warnings(
    documents: Iterable[NodePowerStatus], *, with_limits: bool = True
) -> Iterator[str]:
    """Yield a sentence for each restriction. `with_limits` adds temporary limits and fallbacks."""
    nodes = list(documents)
    if frozen := sorted({node["rack"] for node in nodes if node.get("freeze")}):
        yield (
            f"A freeze holds {shortened_list(frozen)} at static caps. The prediction applies once "
            "the freeze ends."
        )
    if with_limits and (limits := _limits_in_force(nodes, is_fallback=False)):
        yield f"A temporary limit holds {limits}. The prediction applies once that limit ends."
    if with_limits and (fallbacks := _limits_in_force(nodes, is_fallback=True)):
        yield (
            f"A fallback holds {fallbacks}. The prediction for all feeds applies once the "
            "fallback is lifted. `esnode cluster alerts` gives the cause."
        )
    yield from node_warnings(nodes)


def node_warnings(documents: Iterable[NodePowerStatus]) -> Iterator[str]:
    """Yield only what the operators' log does not show. Previews read the rest from there."""
    nodes = list(documents)
    for holder, subject in _HOLDERS.items():
        if names := [
            node["node"]
            for node in nodes
            if any(device.get("held_by") == holder for device in node["devices"])
        ]:
            yield (
                f"{subject} lowers power limits on {shortened_list(names)}. Until that ends, work "
                "there can run slower than predicted."
            )
    if names := _lowest_priority_nodes(nodes):
        yield (
            "The prediction assumes equal power priorities. If power is short, expect a lower "
            f"mean speed, at the cost of the lowest priority: {shortened_list(names)}."
        )


def _limits_in_force(nodes: list[NodePowerStatus], *, is_fallback: bool) -> str:
    """List the domains that a fallback holds, or else those that a temporary limit holds."""
    limits = {
        f"{domain_argument(domain['currency'])} to {watts_text(limit['watts'])}"
        for node in nodes
        for domain in node["currencies"]
        if (limit := domain.get("limit")) and (limit["id"] == FALLBACK_ID) == is_fallback
    }
    return shortened_list(sorted(limits)) if limits else ""


def _lowest_priority_nodes(nodes: list[NodePowerStatus]) -> list[str]:
    """Return no names if all priorities are equal. The highest priority is 0."""
    priorities = {
        node["node"]: priority
        for node in nodes
        for domain in node["currencies"]
        for slot in domain["slots"]
        if slot["node"] == node["node"] and (priority := slot["priority"]) is not None
    }
    lowest = max(priorities.values(), default=0)
    names = sorted(name for name, priority in priorities.items() if priority == lowest)
    return names if len(names) < len(priorities) else []
