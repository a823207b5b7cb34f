"""Reads the budgets of a site, and places a trace's nodes in its racks."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster.power.domain_ids import is_rack_domain
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import BadDocument, shortened
from esnode.base.inputs.files import read_file
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.site.changes import budget_of
from esnode.power.site.file import parse_site
from simulations.power.site_operator import Domain, rack_domain, rack_name


class SiteLayout(NamedTuple):
    """A site, with the simulator's names for its racks and domains."""

    domains: Mapping[str, Domain]
    """Racks and the domains above them, by their names in the file."""
    nodes: Mapping[str, Sequence[str]]
    """By simulated rack."""


def read_site(path: Path, trace_nodes: Sequence[str]) -> SiteLayout:
    """Read a site file whose racks list their nodes. Raises `BadDocument`."""
    try:
        site = parse_site(read_file(path), path)
    except PowerCommandError as error:
        raise BadDocument(error.lines[0].removeprefix(f"{path}: ")) from None
    racks = [domain for domain in site.values() if is_rack_domain(domain.domain_id)]
    if empty := [
        domain.name
        for domain in site.values()
        if not domain.racks or not (domain.parts or domain.nodes)
    ]:
        raise BadDocument(f"{shortened(empty[0])} needs a list of its nodes, or of its racks")
    names = {rack.racks[0]: rack_name(index) for index, rack in enumerate(racks)}
    nodes = {names[rack.racks[0]]: rack.nodes for rack in racks}
    placed = [node for rack_nodes in nodes.values() for node in rack_nodes]
    for node in (*trace_nodes, *placed):
        if node not in trace_nodes or placed.count(node) != 1:
            raise BadDocument(
                f"node {shortened(node)} must be in the trace, and in exactly one rack"
            )
    domains = {rack.name: rack_domain(names[rack.racks[0]], *budget_of(rack)) for rack in racks}
    above_racks = [domain for domain in site.values() if domain.parts]
    for index, domain in enumerate(above_racks):
        inside = tuple(sorted(names[rack] for rack in domain.racks))
        domains[domain.name] = Domain(PowerDomainId(f"domain:{index}"), inside, *budget_of(domain))
    return SiteLayout(domains, nodes)
