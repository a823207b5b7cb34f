"""Runs the agent's power allocation on a demand trace, under the budgets of a whole site."""

import argparse
import math
from collections.abc import Callable, Sequence
from pathlib import Path

from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.commands import slots_max
from esnode.base.inputs.errors import BadDocument, shortened
from esnode.drivers.simulated.demand_traces import DemandTrace, read_demand_trace
from esnode.drivers.simulated.sensors import IDEAL, Sensors
from simulations.driver import Progress
from simulations.power.site_operator import Domain
from simulations.power.trace_rack import TraceSite
from simulations.replay import demand
from simulations.replay import demand_score as score
from simulations.replay.demand import add_meter_argument
from simulations.replay.site_file import SiteLayout, read_site


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this replay."""
    option = parser.add_argument
    option("--site", type=Path, required=True, metavar="SITE.toml", help="racks and domains")
    option("--fixed-racks", action="store_true", help="give each rack its equal part instead")
    add_meter_argument(parser)
    demand.add_output_arguments(parser)


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Replay the file under the site's budgets."""
    trace = read_demand_trace(options.file)
    demand.check_output(options.limits, options.file, options.site)
    demand.check_trace(trace)
    try:
        site = read_site(options.site, list(trace.nodes))
        _check_budgets(trace, site)
    except BadDocument as error:
        raise BadDocument(f"with {options.site}: {error}") from None
    result, limits = evaluate(
        trace,
        site,
        options.seed,
        Progress("replay").show,
        has_fixed_racks=options.fixed_racks,
        sensors=getattr(options, "meter", IDEAL),
    )
    demand.write_limits(options.limits, trace, limits)
    return result


def evaluate(
    trace: DemandTrace,
    site: SiteLayout,
    seed: int = 1,
    progress: Callable[[float], None] = lambda seconds: None,
    *,
    has_fixed_racks: bool = False,
    sensors: Sensors = IDEAL,
) -> tuple[dict[str, object], list[list[int]]]:
    """Return the scores and the limits in force."""
    domains = _fixed_racks(site) if has_fixed_racks else list(site.domains.values())
    run = TraceSite(trace, domains, site.nodes, seed=seed, sensors=sensors)
    limits = run.play(progress)
    nodes = run.nodes.values()
    ratios = [domain_ratios(trace, limits, site, domain) for domain in site.domains.values()]
    minute_ratios = [ratio for _, ratio in ratios if ratio is not None]
    messages_per_node = sum(node.sent_total for node in nodes) / len(nodes)
    return {
        "work_percent": score.work_percent(trace, limits),
        "has_fixed_racks": has_fixed_racks,
        "highest_limits_ratio": max(caps for caps, _ in ratios),
        "highest_minute_ratio": max(minute_ratios, default=None),
        "transfers": sum(node.credited_total for node in nodes),
        "limit_writes": sum(node.gpus.writes_total for node in nodes),
        "messages_per_node_second": messages_per_node / run.world.now,
    }, limits


def _nodes_of(site: SiteLayout, domain: Domain) -> list[str]:
    return [node for rack in domain.racks for node in site.nodes[rack]]


def _fixed_racks(site: SiteLayout) -> list[Domain]:
    """Give each rack the smallest equal part, by nodes, of any budget that contains it."""
    fixed = []
    racks = [domain for domain in site.domains.values() if is_rack_domain(domain.domain_id)]
    for rack in racks:
        parts = [
            (domain, len(_nodes_of(site, rack)) / len(_nodes_of(site, domain)))
            for domain in site.domains.values()
            if rack.racks[0] in domain.racks
        ]
        budget = min(math.floor(part * domain.budget_watts) for domain, part in parts)
        peak = min(
            math.floor(part * (domain.peak_watts or domain.budget_watts)) for domain, part in parts
        )
        fixed.append(rack._replace(budget_watts=budget, peak_watts=peak if peak > budget else None))
    return fixed


def domain_ratios(
    trace: DemandTrace, limits: Sequence[Sequence[int]], site: SiteLayout, domain: Domain
) -> tuple[float, float | None]:
    """Return a domain's highest limits and highest minute, each relative to its bound."""
    by_node = trace.nodes
    numbers = [number for node in _nodes_of(site, domain) for number in by_node[node]]
    own = [[row[number] for number in numbers] for row in limits]
    part = DemandTrace(
        columns=tuple(trace.columns[number] for number in numbers),
        seconds=trace.seconds,
        rows=tuple(tuple(row[number] for number in numbers) for row in trace.rows),
    )
    minute_watts = score.highest_minute_watts(part, own)
    return (
        max(map(sum, own)) / score.pool_watts(part, domain.peak_watts or domain.budget_watts),
        None if minute_watts is None else minute_watts / domain.budget_watts,
    )


def _check_budgets(trace: DemandTrace, site: SiteLayout) -> None:
    for name, domain in site.domains.items():
        count = len(_nodes_of(site, domain))
        if count > (most := slots_max(domain.domain_id)):
            raise BadDocument(f"{shortened(name)} has {count} nodes, and can have {most}")
        if domain.budget_watts < (lowest := demand.lowest_budget_watts(trace, count)):
            raise BadDocument(f"{shortened(name)} needs a budget of at least {lowest} W")
