"""Tests a budget that limits the mean draw, together with a higher peak for short bursts.

The tests cover the command that sets it, its division among the nodes, and the throttle that ends a
lasting excess.
"""

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.continuous_budget import OverloadWindow, allowance_ratio, scaled_demand
from cluster.power.ledger.commands import BudgetSet, decode_power_command, encode_power_command
from cluster.power.regulator import BudgetControl, MeanRegulator
from cluster.power.rows import PowerDemand
from cluster.power.units import SHARES_TOTAL
from simulations.power.operator import DOMAIN_ID, SimulatedOperator

A, B = NodeId(b"a" * 16), NodeId(b"b" * 16)


def operator(peak_watts=15_000):
    """Return a simulated operator who has set a budget of 12,000 W.

    It covers two nodes that need at least 2,000 W each, and a fixed load of 1,000 W.
    """
    desk = SimulatedOperator(12_000, {"u1": A, "u2": B}, static_watts=1000)
    desk.set_budget(12_000, peak_watts=peak_watts)
    return desk


def test_peak_has_its_own_record_kind_so_that_older_agents_skip_it():
    command = BudgetSet(domain_id=DOMAIN_ID, budget_watts=8, peak_watts=10)

    kind, body = encode_power_command(command)

    assert (kind, decode_power_command(kind, body)) == ("power-peak", command)
    with pytest.raises(Malformed, match="above the budget"):
        encode_power_command(BudgetSet(domain_id=DOMAIN_ID, budget_watts=8, peak_watts=8))


def test_ledger_runs_at_the_peak_until_a_plain_budget_follows():
    desk = operator()
    assert (desk.rack_config.budget_watts, desk.rack_config.version.watts) == (12_000, 10_000)

    desk.set_budget(12_000)

    assert (desk.rack_config.peak_watts, desk.rack_config.version.watts) == (None, 7000)


def test_fork_takes_the_lowest_budget_and_the_lowest_bound():
    desk = operator()
    desk._sign(BudgetSet(domain_id=DOMAIN_ID, budget_watts=13_000), behind=-2)

    assert (desk.rack_config.budget_watts, desk.rack_config.peak_watts) == (12_000, 13_000)


@pytest.mark.parametrize(
    ("regulating", "regulated_caps", "fixed_watts"),
    [
        ({A: SHARES_TOTAL // 4, B: 3 * SHARES_TOTAL // 4}, 14_000, 1000),
        ({B: 3 * SHARES_TOTAL // 4}, 9500, 5500),
    ],
)
def test_allowances_and_other_caps_total_the_budget(regulating, regulated_caps, fixed_watts):
    ratio = allowance_ratio(operator().rack_config, regulating)

    assert ratio * regulated_caps + fixed_watts == pytest.approx(12_000)


def test_repaying_debt_does_not_raise_the_minimum_that_parks_other_nodes():
    wants = PowerDemand(demand_watts=3000, minimum_watts=0, maximum_watts=3000)

    scaled = scaled_demand(
        wants, floor_watts=2400, slack_watts=-500, busy_slack_watts=-500, ratio=0.75
    )

    assert 0.75 * (2400 + scaled.minimum_watts) == 2400


def test_backstop_tolerates_bursts_but_not_a_lasting_overdraw():
    config, window = operator().rack_config, OverloadWindow()

    bursts = [window.compare(config, 14_000 if at % 4 == 0 else 10_000, at) for at in range(60)]
    lasting = [window.compare(config, 13_000, at) for at in range(60, 100)]

    assert all(watts < limit for watts, limit in bursts)
    assert lasting[-1][0] > lasting[-1][1] == 12_000
    assert window.compare(config, 15_500, 100) == (15_500, 15_000)


def test_slack_expires_when_readings_stop():
    regulator = MeanRegulator()
    for now in range(20):
        regulator.observe(3000, 5000, 5000, now)

    assert regulator.slack_watts(5000, 20) == 1500
    assert (regulator.slack_watts(5000, 25), regulator.control(25)) == (0, BudgetControl.CAP)


def test_node_that_cannot_lower_its_draw_reports_it():
    regulator = MeanRegulator()
    for now in range(20):
        regulator.observe(6000, 6000, 5000, now)

    assert regulator.control(20) is BudgetControl.EXCEEDED
    assert regulator.slack_watts(5000, 20) < 0
