"""In a simulated rack, an operator's temporary power limit is either met or reported as unmet.

The tests read the limits from the simulated hardware.
"""

import pytest

from cluster.identity.limit_records import Period
from esnode.drivers.simulated.sensors import IDEAL
from simulations.power.node import SETTLE_SECONDS
from simulations.power.runner import RunRequest, play
from simulations.power.site import Site
from simulations.power.temporary_limits import limit_over_floors, load_fully, reports_limit_met
from tests.support.harness.slow_cases import seeds

START, END = 40, 60


def limited_site(ratio=0.7, **options):
    site = Site(4, 1, loss_ratio=0.0, **options)
    for machine in site.machines:  # a node that dies with a noisy meter leaves its share unused
        machine.set_sensors(IDEAL, machine.sensor_rng)
    load_fully(site)
    site.run_for(25.0)  # under a peak, the nodes first have to learn their meters
    watts = int(ratio * site.dynamic_watts)
    return (
        site,
        list(site.nodes.values()),
        watts,
        (limit_over_floors(site, watts, Period(START, END - START)),),
    )


def highest_watts(site):
    site.run_until(START)
    site.checker.max_bound_watts = site.checker.bound_watts
    site.run_until(END)
    return site.checker.max_bound_watts


@pytest.mark.parametrize("peak_ratio", [None, 1.25])
@pytest.mark.parametrize("fault", ["none", "missed", "dead", "clock behind", "clock ahead"])
def test_limit_holds_from_start_to_end_and_then_recovers(fault, peak_ratio):
    site, nodes, watts, limits = limited_site(peak_ratio=peak_ratio)
    faulty = min(nodes, key=lambda node: node.machine.limit_watts)
    faulty.misses_limits = fault == "missed"
    faulty.clock_error_seconds = {"clock behind": -600, "clock ahead": 12}.get(fault, 0)
    if fault == "dead":
        site.kill(faulty)
    next(node for node in nodes if node is not faulty).receive_limits(limits)

    assert 0.9 * watts < highest_watts(site) <= watts
    site.run_for(30.0)
    assert site.checker.bound_watts > 1.1 * watts
    assert not site.checker.violations


def test_limit_is_reported_unmet_if_the_nodes_that_missed_it_hold_too_much():
    site, (informed, *others), watts, limits = limited_site(0.3)
    for node in others:
        node.misses_limits = True
    informed.receive_limits(limits)

    site.run_until(START)

    assert informed.machine.limit_watts == 0
    assert reports_limit_met(informed, watts) is False
    assert informed.power.limit_compliance.unconfirmed == {node.node_id for node in others}


@pytest.mark.parametrize("seed", seeds(1, slow_count=3))
def test_announced_limit_under_faults_is_met_or_reported(seed):
    outcome = play(RunRequest(scenario="limit-announced", nodes=5, seed=seed, loss_ratio=0.2))
    assert outcome.violations == ()


def test_immediate_limit_is_in_force_within_the_settle_time_and_three_seconds():
    outcome = play(RunRequest(scenario="limit-immediate", nodes=20, seed=1, loss_ratio=0.2))
    assert outcome.violations == ()
    assert outcome.figures["all_racks_in_force_seconds"] <= SETTLE_SECONDS + 3
