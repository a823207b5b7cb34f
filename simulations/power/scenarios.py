"""Power scenarios. Each function's docstring is its summary in `list`."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from statistics import median

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from simulations.power.chaos import STEP_CRASH_RATIO, PowerChaos
from simulations.power.comparisons import CONTRASTS, TRACE_SECONDS, Meter, draw_trace
from simulations.power.machine import MAXIMUM_WATTS
from simulations.power.measure import (
    draw_watts,
    ideal_among,
    ideal_of_rack,
    missing_watts,
    unserved_watts,
)
from simulations.power.nested_site import NestedSite, play_nested_chaos
from simulations.power.node import SETTLE_SECONDS, PowerNode
from simulations.power.operator import FEED, FLOOR_WATTS
from simulations.power.outcome import Figure, Outcome
from simulations.power.partition import TwoOperators
from simulations.power.rollbacks import DiskRollbacks, is_held
from simulations.power.runs import PEAK_RATIO, Played, Run
from simulations.power.site import Site
from simulations.power.temporary_limits import run_announced_limit, run_immediate_limit

STEP_SECONDS = 0.05
WARM_SECONDS = 40.0
WATCH_SECONDS = 60.0
DEADBAND_WATTS = 40
IDEAL_CENTRAL_SECONDS = 0.03 + SETTLE_SECONDS + 0.03 + 0.01
"""Lower bound on reallocation: one decrease, settling, one increase and two network hops."""
METER_SECONDS = 1.0
METER_AGE_SECONDS = (0.1, 1.0)
MIXED_WATTS = (8 * (700 - 200), 8 * (1400 - 500), 8 * (700 - 200), 400)
"""Above the floors: eight GPUs of 200 to 700 W, of 500 to 1400 W, and processors alone."""
STATIC_WATTS = 6500
"""Maximum draw of a machine that cannot be capped."""
GANG_NODES = 4
FEED_RATIO = 0.9
PART_RATIO = 0.6
DEMAND_RATIOS = (0.6, 1.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A named power scenario."""

    name: str
    summary: str
    script: Callable[[Run], Played]

    def play(self, run: Run) -> Outcome:
        """Run one seed."""
        site, figures = self.script(run)
        checkers = site.checkers.values()
        return Outcome(
            scenario=self.name,
            nodes=run.nodes,
            seed=run.seed,
            loss_ratio=run.loss_ratio,
            violations=tuple(violation for checker in checkers for violation in checker.violations),
            violations_total=sum(checker.violations_total for checker in checkers),
            virtual_seconds=site.world.now,
            figures={**figures, "events_checked_total": site.checker.events_total},
        )


def run_chaos(run: Run, *, is_heavy: bool = False) -> Played:
    """Inject random crashes, reboots, partitions and budget changes, then recover."""
    site = run.make(
        run.nodes,
        run.seed,
        loss_ratio=run.loss_ratio,
        step_crash_ratio=STEP_CRASH_RATIO,
        empty_slots=1,
    )
    if isinstance(site, NestedSite):
        return site, play_nested_chaos(site)
    chaos = PowerChaos(site, is_heavy=is_heavy)
    chaos.play()
    budget = site.operator.rack_config.version.watts
    not_owned, not_in_force = unserved_watts(site)
    stranded = chaos.stranded_ratios
    largest = site.operator.largest_budget_watts() - site.operator.floors_watts
    counted = {f"{name.replace(' ', '_')}_total": count for name, count in site.counts.items()}
    return site, {
        **counted,
        "transfers_total": sum(node.credited_total for node in site.nodes.values()),
        "writes_checked_total": site.checker.writes_total,
        "one_epoch_total": int(site.epoch() is not None),
        "quarantined_total": sum(node.is_quarantined for node in site.nodes.values()),
        "largest_caps_ratio": round(site.checker.max_bound_watts / largest, 5),
        "excess_watts": round(site.checker.worst_excess_watts, 1),
        "stranded_mean_ratio": round(sum(stranded) / max(1, len(stranded)), 4),
        "unserved_ratio": round(not_owned / budget, 4),
        "not_in_force_ratio": round(not_in_force / budget, 4),
    }


def run_overlap(run: Run) -> Played:
    """Run chaos with three permanent failures whose retirements overlap."""
    return run_chaos(run, is_heavy=True)


def run_site_chaos(run: Run) -> Played:
    """Run chaos in racks under rows, overlapping feeds and a site, and check every level."""
    return run_chaos(replace(run, make=NestedSite) if run.make is Site else run)


def run_mixed(run: Run) -> Played:
    """Run chaos on mixed hardware, including a machine that cannot be capped."""
    make = partial(run.make, maximum_watts=MIXED_WATTS, static_watts=STATIC_WATTS)
    return run_chaos(replace(run, make=make))


def run_gpus(run: Run) -> Played:
    """Run chaos with the real per-GPU split, arbiter and setter, and imperfect sensors."""
    return run_chaos(replace(run, make=partial(run.make, has_gpus=True)))


def run_peak(run: Run) -> Played:
    """Run chaos with failing meters, under a continuous budget with a peak 25 % above it."""
    site, figures = run_chaos(replace(run, make=partial(run.make, peak_ratio=PEAK_RATIO)))
    assert site.minutes is not None
    del figures["not_in_force_ratio"], figures["unserved_ratio"]  # these assume strict shares
    return site, figures | {
        "highest_minute_ratio": round(site.minutes.highest_ratio, 4),
        "pooled_seconds": site.minutes.pooled_seconds,
        "burst_seconds": site.minutes.burst_seconds,
    }


def run_two_operators(run: Run) -> Played:
    """Sign conflicting budgets during a partition, then resolve the conflict."""
    site = run.calm_site()
    _want_all(site)
    site.run_for(30.0)
    operators = TwoOperators(site, partial(_until, site))
    operators.play()
    return site, {
        "to_the_lower_budget_seconds": operators.to_the_lower_seconds,
        "settled_seconds": operators.settled_seconds,
        "not_alarmed_total": run.nodes - operators.alarmed_count,
    }


def run_two_feeds(run: Run) -> Played:
    """Lower and restore one of two feed budgets; either feed must carry the rack alone."""
    site = run.make(run.nodes, run.seed, loss_ratio=run.loss_ratio, feed_ratio=FEED_RATIO)
    site.run_for(WARM_SECONDS)
    _want_all(site)
    site.run_for(WARM_SECONDS)
    low = int(PART_RATIO * site.dynamic_watts)
    site.set_budget(low, FEED)
    lowered_seconds = _until(site, lambda: site.checker.bound_watts <= low)
    site.shift()
    site.run_for(WARM_SECONDS)
    # Either feed must be able to carry the sum of all caps.
    least = min(site.operator.domain_config(domain_id).version.watts for domain_id in site.checkers)
    carried = site.checker.bound_watts / least
    site.set_budget(site.dynamic_watts, FEED)
    _want_all(site)
    restored = _until(site, lambda: site.checker.bound_watts >= 0.95 * site.dynamic_watts)
    return site, {
        "to_the_lower_feed_seconds": lowered_seconds,
        "carried_by_one_feed_ratio": round(carried, 4),
        "restored_seconds": restored,
    }


def run_gang(run: Run) -> Played:
    """Run four-node synchronous jobs and measure power wasted on faster members."""
    site = run.calm_site()
    gangs = form_gangs(site, GANG_NODES)
    site.run_for(WARM_SECONDS)
    spread, wasted = spread_of(gangs)
    return site, {
        "spread_in_a_gang_ratio": round(spread, 4),
        "wasted_ratio": round(wasted / site.dynamic_watts, 4),
    }


def run_shift(run: Run) -> Played:
    """Idle half the rack while the other half jumps to full demand."""
    site = run.calm_site()
    site.run_for(WARM_SECONDS)
    transfers = sum(node.credited_total for node in site.nodes.values())
    site.shift()
    ideal = ideal_of_rack(site)
    at_first = missing_watts(site, ideal)
    started_at = site.world.now
    after_90: float | None = None
    after_98: float | None = None
    missing_joules = 0.0
    while site.world.now < started_at + WATCH_SECONDS and after_98 is None:
        site.run_for(STEP_SECONDS)
        missing = missing_watts(site, ideal)
        missing_joules += missing * STEP_SECONDS
        passed = round(site.world.now - started_at, 3)
        if after_90 is None and missing <= 0.10 * at_first:
            after_90 = passed
        if missing <= 0.02 * at_first + DEADBAND_WATTS:
            after_98 = passed
    given = sum(node.credited_total for node in site.nodes.values()) - transfers
    datagrams = site.counts["datagrams"] / run.nodes / site.world.now
    return site, {
        "to_90_percent_seconds": after_90,
        "to_98_percent_seconds": after_98,
        "missing_joules_of_ideal_ratio": round(
            missing_joules / max(1.0, at_first * IDEAL_CENTRAL_SECONDS), 3
        ),
        "transfers_of_the_shift": given,
        "datagrams_per_node_and_second": round(datagrams, 2),
    }


def run_cut(run: Run, *, dead: int = 0) -> Played:
    """Cut the budget of a fully loaded rack by 30%."""
    site = run.calm_site()
    _want_all(site)
    site.run_for(30.0)
    for node in list(site.nodes.values())[:dead]:
        site.kill(node)
    site.set_budget(site.dynamic_watts * 0.7)
    low = site.operator.rack_config.version.watts
    return site, {
        "to_the_new_budget_seconds": _until(site, lambda: site.checker.bound_watts <= low)
    }


def run_cut_two_dead(run: Run) -> Played:
    """Cut the budget by 30% after two agents die; the others must compensate."""
    return run_cut(run, dead=2)


def run_retire(run: Run, *, is_one_absent: bool = False) -> Played:
    """Replace a failed, loaded node and redistribute its shares."""
    site = run.calm_site()
    for node in site.nodes.values():
        node.machine.demand_watts = int(site.chance.uniform(0.3, 1.0) * MAXIMUM_WATTS)
        node.push_wants()
    site.run_for(30.0)
    victim, other = site.chance.sample(list(site.nodes.values()), 2)
    site.kill(victim)
    account = site.checker.accounts[victim.node_id]
    stranded = account.own_shares + sum(shares for _, shares in account.outbox.values())
    site.run_until(38.0)
    site.replace(victim)
    if is_one_absent:
        site.world.after(1.9, site.crash, other, 30.0)
    site.run_until(40.001)

    def is_over() -> bool:
        epoch = site.epoch()
        return epoch is not None and epoch.number == 2

    seconds = _until(site, is_over, within=90.0)
    site.run_for(10.0)
    return site, {
        "all_in_the_new_epoch_seconds": seconds,
        "stranded_ratio": round(stranded / 10**9, 4),
    }


def run_retire_absent(run: Run) -> Played:
    """Replace a failed node while a required signer is down for 30 s."""
    return run_retire(run, is_one_absent=True)


def run_partition(run: Run) -> Played:
    """Split the rack in half, shift demand, then heal the partition."""
    site = run.calm_site()
    site.run_for(30.0)
    nodes = list(site.nodes.values())
    site.chance.shuffle(nodes)
    halves = nodes[: len(nodes) // 2], nodes[len(nodes) // 2 :]
    side = {node.node_id for node in halves[0]}
    site.cut(lambda sender, to: (sender in side) != (to in side))
    site.run_for(12.0)
    site.shift()

    def missing() -> int:
        return sum(missing_watts(site, _ideal(half)) for half in halves)

    def _ideal(half: list[PowerNode]) -> dict[NodeId, int]:
        return ideal_among(site, half)

    at_first = missing()
    each_side = _until(site, lambda: missing() <= 0.1 * at_first)
    site.cut(None)
    ideal = ideal_of_rack(site)
    healed = _until(site, lambda: missing_watts(site, ideal) <= 0.1 * at_first)
    return site, {"each_half_to_90_percent_seconds": each_side, "healed_to_90_seconds": healed}


def run_emergency(run: Run) -> Played:
    """Add uncapped load of 8% of the budget; two nodes poll the rack meter each second."""
    site = run.calm_site()
    _want_all(site)
    site.run_for(30.0)
    floors = FLOOR_WATTS * run.nodes
    budget = site.operator.rack_config.version.watts + floors
    for machine in site.chance.sample(site.machines, min(4, run.nodes)):
        machine.uncapped_watts = int(0.08 * budget / min(4, run.nodes))

    def poll(node: PowerNode) -> None:
        watts = draw_watts(site) + floors
        age = site.chance.uniform(*METER_AGE_SECONDS)
        site.world.after(age, node.read_meter, watts, age)
        site.world.after(METER_SECONDS, poll, node)

    for node in sorted(site.nodes.values(), key=lambda node: node.node_id)[:2]:
        site.world.after(site.chance.uniform(0, METER_SECONDS), poll, node)
    elapsed_seconds = _until(
        site, lambda: draw_watts(site) + floors <= budget, within=30.0, step=0.02
    )
    return site, {"below_the_budget_seconds": elapsed_seconds}


def run_rollback(run: Run) -> Played:
    """Roll back disks one at a time while a member broadcasts false data."""
    site = run.calm_site()
    setbacks = DiskRollbacks(site)
    setbacks.play()
    held = [node for node in site.living if is_held(node)]
    return site, {
        "set_back_total": len(setbacks.set_back),
        "forgotten_entries_total": setbacks.forgotten_total,
        "noticed_total": setbacks.noticed_total,
        "held_by_a_lie_total": sum(node.node_id not in setbacks.set_back for node in held),
        "one_epoch_total": int(site.epoch() is not None),
        "largest_caps_ratio": round(site.checker.max_bound_watts / site.dynamic_watts, 5),
        "excess_watts": round(site.checker.worst_excess_watts, 1),
    }


def run_comparisons(run: Run) -> Played:
    """Compare esnode with three other policies on two minutes of shifting demand."""
    trace = draw_trace(run.nodes, run.seed)
    site = run.calm_site()
    meter = Meter(trace, site.world, site.machines)
    nodes = list(site.nodes.values())
    for node in nodes:
        node.weight = 4

    def change(demands: Sequence[int], is_shift: bool) -> None:
        changed = [
            node
            for node, demand in zip(nodes, demands, strict=True)
            if node.machine.demand_watts != demand
        ]
        for machine, demand in zip(site.machines, demands, strict=True):
            machine.demand_watts = demand
        meter.demands_changed(demands, is_shift=is_shift)
        for node in changed:
            node.push_wants()

    change(trace.steps[0][1], False)
    for at, demands in trace.steps[1:]:
        site.world.at(at, change, demands, at in trace.shifts)
    site.run_until(TRACE_SECONDS)
    results = {"ours": meter.result()}
    results |= {name: play(trace, run.seed) for name, play in CONTRASTS.items()}
    figures: dict[str, Figure] = {}
    for name, result in results.items():
        times = [seconds for seconds in result.to_90_percent_seconds if seconds is not None]
        figures[f"{name}_goodput_ratio"] = result.goodput_ratio
        figures[f"{name}_to_90_percent_seconds"] = median(times) if times else None
        figures[f"{name}_never_total"] = len(result.to_90_percent_seconds) - len(times)
        figures[f"{name}_could_draw_too_much_seconds"] = result.over_seconds
        figures[f"{name}_drew_too_much_seconds"] = result.drew_over_seconds
        figures[f"{name}_worst_over_watts"] = result.worst_over_watts
    central = results["central"].goodput_ratio
    figures["ours_of_central_ratio"] = round(results["ours"].goodput_ratio / central, 4)
    return site, figures


def _want_all(site: Site) -> None:
    for node in site.nodes.values():
        node.machine.demand_watts = MAXIMUM_WATTS
        node.push_wants()


def _until(
    site: Site,
    condition: Callable[[], bool],
    *,
    within: float = WATCH_SECONDS,
    step: float = STEP_SECONDS,
) -> float | None:
    """Run until `condition` holds; return the elapsed seconds, or None on timeout."""
    started_at = site.world.now
    while site.world.now < started_at + within:
        site.run_for(step)
        if condition():
            return round(site.world.now - started_at, 3)
    return None


def _scenario(name: str, play: Callable[[Run], Played]) -> Scenario:
    summary = (play.__doc__ or "").strip().rstrip(".")
    return Scenario(name=name, summary=summary, script=play)


SCENARIOS: Mapping[str, Scenario] = {
    name: _scenario(name, play)
    for name, play in (
        ("chaos", run_chaos),
        ("chaos-gpus", run_gpus),
        ("chaos-peak", run_peak),
        ("overlap", run_overlap),
        ("shift", run_shift),
        ("cut", run_cut),
        ("cut-two-dead", run_cut_two_dead),
        ("retire", run_retire),
        ("retire-absent", run_retire_absent),
        ("partition", run_partition),
        ("emergency", run_emergency),
        ("set-back", run_rollback),
        ("chaos-site", run_site_chaos),
        ("mixed", run_mixed),
        ("two-operators", run_two_operators),
        ("two-feeds", run_two_feeds),
        ("limit-announced", run_announced_limit),
        ("limit-immediate", run_immediate_limit),
        ("gang", run_gang),
        ("contrasts", run_comparisons),
    )
}


def form_gangs(site: Site, size: int) -> list[list[PowerNode]]:
    """Group all nodes into gangs of `size`, with demand above their fair share."""
    nodes = list(site.nodes.values())
    for index, node in enumerate(nodes):
        node.gang = f"job {index // size}"
        node.weight = 4
        ratio = site.chance.uniform(*DEMAND_RATIOS)
        node.machine.demand_watts = int(ratio * node.machine.maximum_watts)
        node.push_wants()
    return [nodes[at : at + size] for at in range(0, len(nodes), size)]


def spread_of(gangs: list[list[PowerNode]]) -> tuple[float, float]:
    """Return the largest spread of cap/demand within a gang, and the total watts wasted."""
    worst = 0.0
    wasted = 0.0
    for gang in gangs:
        speeds = [min(1.0, node.machine.limit_watts / node.machine.demand_watts) for node in gang]
        slowest = min(speeds)
        worst = max(worst, max(speeds) - slowest)
        wasted += sum(
            (speed - slowest) * node.machine.demand_watts
            for node, speed in zip(gang, speeds, strict=True)
        )
    return worst, wasted
