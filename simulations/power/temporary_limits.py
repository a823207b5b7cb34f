"""Scenarios for temporary limits, judged by the limits in the simulated hardware."""

from cluster.gossip.settings import GossipSettings
from cluster.identity.limit_records import Period
from cluster.power.limit_schedule import RackLimit
from simulations.fleet import Fleet
from simulations.harness import rack_size
from simulations.power.node import PowerNode
from simulations.power.operator import rack_limit
from simulations.power.runs import Played, Run
from simulations.power.site import Site

_WARM_SECONDS = 6.0
_START = 50
_SECONDS = 25
_RAMPS = (0, 0, 20)
_CLOCK_ERRORS = (2.0, 30.0, 86_400.0)
_CUT_RATIO = 0.4
_RECORD_BYTES = 450
"""A signed limit for 25 racks."""
_STEP_SECONDS = 0.02
_WATCH_SECONDS = 20.0


def limit_over_floors(
    site: Site, dynamic_watts: int, period: Period, ramp_seconds: int = 0
) -> RackLimit:
    """Build a temporary limit that leaves these watts above the floors."""
    watts = dynamic_watts + site.operator.floors_watts
    return rack_limit(watts, period, site.world.now, ramp_seconds=ramp_seconds)


def load_fully(site: Site) -> None:
    """Make every node demand its maximum."""
    for node in site.nodes.values():
        node.machine.demand_watts = node.machine.maximum_watts
        node.push_wants()


def run_announced_limit(run: Run) -> Played:
    """Announce a limit under crashes, partitions and clock errors; it is met, or reported unmet."""
    site = run.calm_site()
    chance = site.chance
    nodes = list(site.nodes.values())
    end = _START + _SECONDS
    load_fully(site)
    site.run_for(_WARM_SECONDS)
    watts = int(site.dynamic_watts * chance.uniform(0.4, 0.9))
    limit = limit_over_floors(site, watts, Period(_START, _SECONDS), chance.choice(_RAMPS))
    nodes[0].receive_limits((limit,))
    for node in nodes[1:]:
        node.misses_limits = chance.random() < 0.1
        if chance.random() < 0.2:
            node.clock_error_seconds = chance.uniform(-1, 1) * chance.choice(_CLOCK_ERRORS)
    for _ in range(chance.randint(0, 3)):
        fault = chance.choice((site.crash, site.crash, site.reboot))
        site.world.at(chance.uniform(_WARM_SECONDS, end), fault, chance.choice(nodes))
    if chance.random() < 0.5:
        site.world.at(chance.uniform(_WARM_SECONDS, _START), site.partition)
    site.world.at(chance.uniform(_WARM_SECONDS, end), site.shift)
    site.run_until(_START)
    is_met = site.checker.bound_watts <= watts
    verdicts = [
        verdict for node in nodes if (verdict := reports_limit_met(node, watts)) is not None
    ]
    if not is_met and any(verdicts):
        site.checker.accuse("limit", f"{site.checker.bound_watts} W of {watts} W reported as met")
    over_seconds = 0.0
    while site.world.now < end:
        site.run_for(0.25)
        over_seconds += 0.25 * (is_met and site.checker.bound_watts > watts)
    return site, {
        "met_total": int(is_met),
        "met_but_unproven_total": int(is_met and not any(verdicts)),
        "unmet_with_nodes_named_total": int(not is_met and bool(verdicts)),
        "unmet_without_a_record_total": int(not is_met and not verdicts),
        "over_after_the_start_seconds": over_seconds,
    }


def reports_limit_met(node: PowerNode, watts: int) -> bool | None:
    """Whether the node reports the limit as met; None if a report would not use its record."""
    compliance = None if node.power is None else node.power.limit_compliance
    if compliance is None or abs(node.clock_error_seconds) > _CLOCK_ERRORS[0]:
        return None
    return compliance.is_within(watts)


def run_immediate_limit(run: Run) -> Played:
    """Cut 40 % at once: real gossip carries the record to all nodes, then each rack applies it."""
    arrivals = _arrival_seconds(run)
    size = rack_size(run.nodes)
    sites: list[tuple[float, Site]] = []
    for first in range(0, run.nodes, size):
        delays = arrivals[first : first + size]
        site = run.make(len(delays), run.seed * run.nodes + first, loss_ratio=run.loss_ratio)
        sites.append((_cut(site, delays), site))
    # Report a rack with a violation if there is one, and otherwise the slowest.
    seconds, site = max(sites, key=lambda pair: (pair[1].checker.violations_total, pair[0]))
    return site, {
        "last_node_informed_seconds": round(max(arrivals), 2),
        "all_racks_in_force_seconds": round(seconds, 2),
    }


def _arrival_seconds(run: Run) -> list[float]:
    """Return when each node of a SWIM fleet receives a record; late if gossip never brings it."""
    fleet = Fleet(
        run.nodes,
        seed=run.seed,
        rack_size=rack_size(run.nodes),
        has_states=False,
        has_records=False,
        settings=GossipSettings(expected_members_count=run.nodes),
    )
    fleet.begin_old()
    fleet.run_for(1.0)
    fleet.network.change(loss_ratio=run.loss_ratio)
    record = bytes(_RECORD_BYTES)
    began = fleet.now
    fleet.broadcast(fleet.nodes[0], record)
    arrivals = {0: 0.0}
    while len(arrivals) < run.nodes and fleet.now - began < _WATCH_SECONDS:
        fleet.run_for(_STEP_SECONDS)
        for index, node in enumerate(fleet.nodes):
            if record in node.effect_log.records:
                arrivals.setdefault(index, fleet.now - began)
    return [arrivals.get(index, _WATCH_SECONDS) for index in range(run.nodes)]


def _cut(site: Site, delays: list[float]) -> float:
    """Return the seconds until a busy rack's caps are within a cut of its whole budget."""
    load_fully(site)
    site.run_for(_WARM_SECONDS)
    floors = site.operator.floors_watts
    began = site.world.now
    watts = int((1 - _CUT_RATIO) * (site.dynamic_watts + floors)) - floors
    limits = (limit_over_floors(site, watts, Period(int(began), 3600)),)
    for node, delay in zip(site.nodes.values(), delays, strict=True):
        node.relays_limits = False
        site.world.after(delay, node.receive_limits, limits)
    while site.checker.bound_watts > watts and site.world.now - began < _WATCH_SECONDS:
        site.run_for(_STEP_SECONDS)
    return site.world.now - began
