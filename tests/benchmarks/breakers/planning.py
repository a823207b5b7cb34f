"""Runs a site file through esnode's parser, budget planner and wiring checks, without any agent."""

from dataclasses import dataclass

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.site.file import parse_site
from esnode.power.wiring.advice import check_fits
from esnode.power.wiring.conditions import WiredNode, WiringFacts, wiring_conditions
from esnode.power.wiring.signed import SignedBusway, SignedWiring
from esnode.power.wiring.steps import Present, plan_circuit
from esnode.power.wiring.wanted import Planned, PlannedSite
from esnode.sdk.power.site_wiring import final_layout

USABLE_RATIO = 1 - MARGIN_PPM_DEFAULT / 1e6
_EMPTY_CLUSTER = Present(configs={}, is_in_shadow_mode=lambda config: False)


@dataclass(frozen=True, kw_only=True)
class Domain:
    """The budget of one rack, row or circuit.

    It also holds the peak, the sum of the nodes' lowest draws, and the fraction of each node's draw
    that counts against this budget.
    """

    budget_watts: int
    limit_watts: int
    floors_watts: int
    portions: dict[str, float]
    is_merged: bool = False


@dataclass(frozen=True, kw_only=True)
class SitePlan:
    domains: dict[str, Domain]
    faults: dict[str, list[str]]
    """By rack, the kinds of wiring problem that esnode would report as a fault."""


def plan_site(text, racks):
    """Plan a file for these racks' loads. Raises `PowerCommandError` if esnode refuses it."""
    tables = parse_site(text, "site.toml")
    names = {}
    planned = {}
    for rack in racks:
        table = tables[f"rack:{rack.name}"]
        layout = Layout(margin_ppm=MARGIN_PPM_DEFAULT, slots=tuple(_slots(rack, names)))
        planned[table.domain_id] = _planned(table, final_layout(table, layout))
    above = {}
    for domain_id, table in tables.items():
        if not is_rack_domain(domain_id):
            slots = (slot for rack in table.racks for slot in planned[f"rack:{rack}"].layout.slots)
            # The planner reads only those static loads of a domain that are in none of its racks.
            above[domain_id] = _planned(table, Layout(margin_ppm=MARGIN_PPM_DEFAULT, slots=()))
            planned[domain_id] = _planned(table, Layout(margin_ppm=0, slots=tuple(slots)))
    site = PlannedSite(lambda rack: planned[f"rack:{rack}"], above, (), names)

    domains = {}
    for domain_id, table in tables.items():
        total = _domain(planned[domain_id].layout, table.budget_watts, table.peak_watts, names)
        if total.floors_watts > USABLE_RATIO * total.budget_watts:
            raise PowerCommandError(f"{domain_id} cannot hold its loads at the lowest limits")
        domains[domain_id] = total
        domains |= _circuit_domains(site, domain_id, names)
    faults = {rack.name: _faults(site, tables, rack.name, names) for rack in racks}
    return SitePlan(domains=domains, faults=faults)


def _slots(rack, names):
    """Yield the entry in the rack's budget for each of its servers, and add each
    node to `names`.
    """
    for load in rack.loads:
        node_id = None
        if load.kind == "node":
            node_id = NodeId(len(names).to_bytes(16, "big"))
            names[node_id] = load.name
        if load.kind != "static":
            yield Slot(name=f"u-{load.name}", floor_watts=load.floor_watts, node_id=node_id)


def _planned(table, layout):
    return Planned(wiring=table.wiring.wiring, layout=layout, is_strict=False, racks=table.racks)


def _domain(layout, budget_watts, peak_watts, names, *, is_merged=False):
    node_ids = (slot.node_id for slot in layout.slots if slot.node_id)
    return Domain(
        budget_watts=budget_watts,
        limit_watts=peak_watts or budget_watts,
        floors_watts=sum(slot.floor_watts for slot in layout.slots),
        portions={names[node_id]: layout.portions.of(node_id).ratio for node_id in node_ids},
        is_merged=is_merged,
    )


def _circuit_domains(site, domain_id, names):
    owner = domain_argument(domain_id)
    domains = {}
    is_rack = is_rack_domain(domain_id)
    for wanted in site.rack_domains(owner) if is_rack else site.line_domains(domain_id):
        plan = plan_circuit(owner, wanted, _EMPTY_CLUSTER)
        check_fits(site, owner, plan, wanted.budget[0])
        if plan.has_nodes:
            domain = _domain(plan.layout, *wanted.budget, names, is_merged=wanted.is_merged)
            domains[plan.domain_id] = domain
    return domains


def _faults(site, tables, rack, names):
    planned = site.rack_of(rack)
    table = tables[f"rack:{rack}"]
    busways = tuple(
        SignedBusway(site.busway(key), tables[key].budget_watts, tables[key].peak_watts, {})
        for key, above in site.domains.items()
        if rack in above.racks
    )
    node_ids = (slot.node_id for slot in planned.layout.slots if slot.node_id)
    facts = WiringFacts(
        rack=rack,
        signed=SignedWiring(wiring=planned.wiring, busways=busways),
        layout=planned.layout,
        budget_watts=table.budget_watts,
        peak_watts=table.peak_watts,
        nodes={node_id: WiredNode(names[node_id], None) for node_id in node_ids},
        is_planned=True,
    )
    return [condition.kind.value for condition in wiring_conditions(facts) if condition.is_fault]
