"""The caps never exceed the budget or its peak, and no minute's mean exceeds the budget."""

from statistics import fmean

import pytest

from cluster.base.structs import replace
from cluster.power.effects import Constraint
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import read_domain_configs
from cluster.power.regulator import BudgetControl
from cluster.power.rows import PowerDemand
from cluster.power.units import SHARES_TOTAL
from tests.support.harness.power.rack_bench import MAXIMUM_WATTS, RackBench, Server
from tests.support.harness.power.stepped_ledgers import (
    BUDGET_WATTS,
    DOMAIN_ID,
    IDS,
    A,
    B,
    C,
    OperatorsLog,
    genesis,
)

PEAK_WATTS = 1625
TOLERANCE_RATIO = 1.03
"""The factor by which the draw may exceed the budget here, since this test rack has no safety
margin. In a real rack, the margin covers this error of the feedback.
"""


def highest_minute_watts(draws):
    return max(fmean(draws[start : start + 60]) for start in range(len(draws) - 59))


def with_peak(reserve_watts=0):
    rack = RackBench()
    for server in rack.servers.values():
        server.reserve_watts = reserve_watts
    rack.set_budget(BUDGET_WATTS, PEAK_WATTS)
    rack.load(0)
    rack.wait(10)
    return rack


def controls(rack):
    return {server.power.budget_control(rack.now) for server in rack.servers.values()}


def test_watts_follow_the_load_within_a_strict_budget():
    rack = RackBench()

    for busy in (C, A, B):
        rack.load(0)
        rack.load(MAXIMUM_WATTS, busy)
        rack.wait(15)
        assert rack.servers[busy].cap_watts > 800

    assert max(rack.caps) <= BUDGET_WATTS
    assert all(server.is_gate_open for server in rack.servers.values())
    assert rack.servers[A].power.limit_compliances == {}


@pytest.mark.parametrize("fault", ["is_refusing", "is_cut_off"])
def test_peers_make_up_for_a_node_that_misses_a_cut(fault):
    rack = RackBench()
    rack.load(MAXIMUM_WATTS)
    rack.wait(15)
    rack.servers[A].is_refusing = fault == "is_refusing"
    rack.servers[A].is_connected = fault != "is_cut_off"

    rack.set_budget(1000)
    rack.wait(30)

    assert rack.servers[A].cap_watts > 300
    assert rack.caps_watts <= 1000


def test_machine_without_a_slot_in_its_rack_is_parked():
    rack = RackBench()
    stranger = Server(IDS[3], rack.now)
    stranger.cap_watts = MAXIMUM_WATTS
    rack.servers[stranger.node_id] = stranger
    rack.perform(stranger, stranger.power.start(rack.now))

    rack.publish()
    rack.load(MAXIMUM_WATTS)
    rack.wait(10)

    assert (stranger.cap_watts, stranger.is_gate_open) == (0, False)
    # A renamed node that follows `power join` takes a second slot.
    assert "if it is new, run `esnode power join`" in stranger.gate_reason
    assert "`cluster recover --replace-with`" in stranger.gate_reason


def test_node_without_a_slot_in_a_feed_above_its_rack_is_parked():
    rack = RackBench()
    rack.load(MAXIMUM_WATTS)
    rack.wait(10)
    log = OperatorsLog()
    slot = Slot(name="r01/b", floor_watts=100, node_id=B)
    log.sign(replace(genesis({B: SHARES_TOTAL}), domain_id="feed:a", slots=(slot,)))
    configs = {DOMAIN_ID: rack.log.domain_config, **read_domain_configs(log.records)}
    server = rack.servers[A]

    rack.perform(server, server.power.apply_configs(configs, rack.now))
    rack.wait(5)

    assert (server.cap_watts, server.is_gate_open) == (0, False)


@pytest.mark.parametrize("reading_watts", [1.2 * BUDGET_WATTS, 0.9 * BUDGET_WATTS, None])
def test_only_a_metered_overload_lowers_every_cap(reading_watts):
    rack = RackBench()
    rack.load(MAXIMUM_WATTS)
    rack.wait(90)
    servers = rack.servers.values()
    before = [server.cap_watts for server in servers]
    readers = [server for server in servers if server.power.is_witness(DOMAIN_ID, rack.now)]
    assert len(readers) == 2

    for _ in range(10):
        for server in readers:
            effects = server.power.handle_summed_draw(DOMAIN_ID, reading_watts, 0.0, rack.now)
            rack.perform(server, effects)
        rack.wait(1)

    are_lower = [server.cap_watts < watts for server, watts in zip(servers, before, strict=True)]
    assert are_lower == [(reading_watts or 0) > BUDGET_WATTS] * 3


def test_constraint_lowers_the_cap_until_it_is_lifted():
    rack = RackBench()
    rack.load(MAXIMUM_WATTS)
    rack.wait(10)
    server = rack.servers[A]

    rack.perform(server, server.power.constrain(Constraint(watts=50, reason="heat"), rack.now))
    assert (server.cap_watts, server.power.view(rack.now).reason) == (50, "heat")

    rack.perform(server, server.power.constrain(None, rack.now))
    rack.wait(5)
    assert server.cap_watts > 300


@pytest.mark.parametrize("reserve_watts", [0, 60])
@pytest.mark.parametrize(("idle_seconds", "busy_seconds"), [(60, 120), (10, 10), (20, 45)])
def test_every_minute_keeps_the_budget_under_a_peak(reserve_watts, idle_seconds, busy_seconds):
    rack = with_peak(reserve_watts)

    while len(rack.draws) < 180:
        rack.load(0)
        rack.wait(idle_seconds)
        rack.load(MAXIMUM_WATTS)
        rack.wait(busy_seconds)

    assert max(rack.caps) <= PEAK_WATTS
    assert max(rack.draws) > BUDGET_WATTS
    assert highest_minute_watts(rack.draws) <= TOLERANCE_RATIO * BUDGET_WATTS
    assert controls(rack) == {BudgetControl.METER}


def test_burst_is_repaid_below_the_budget():
    rack = with_peak(reserve_watts=60)
    rack.load(300)
    rack.wait(60)

    rack.load(MAXIMUM_WATTS)
    rack.wait(120)

    assert max(rack.draws) > 1.05 * BUDGET_WATTS
    assert highest_minute_watts(rack.draws) <= 1.005 * BUDGET_WATTS


def test_feedback_recovers_the_reserve_and_no_more():
    rack = with_peak(reserve_watts=60)

    rack.load(MAXIMUM_WATTS)
    rack.wait(150)

    assert rack.caps_watts > BUDGET_WATTS + 100
    assert fmean(rack.draws[-30:]) == pytest.approx(BUDGET_WATTS, rel=0.02)
    allowances = [server.power.view(rack.now).allowance_watts for server in rack.servers.values()]
    assert 0.99 * BUDGET_WATTS < sum(allowances) <= BUDGET_WATTS


@pytest.mark.parametrize("reserve_watts", [0, 60])
def test_emergency_cut_under_a_peak_lowers_the_draw_at_once(reserve_watts):
    """Nodes that have left their allowances unused have slack, which must not absorb the cut."""
    rack = with_peak(reserve_watts)
    rack.load(280)
    rack.wait(90)
    servers = rack.servers.values()

    for server in servers:
        effects = server.power.handle_summed_draw(DOMAIN_ID, 1.2 * PEAK_WATTS, 0.0, rack.now)
        rack.perform(server, effects)
    rack.wait(1)

    allowed_watts = sum(server.power.view(rack.now).allowance_watts for server in servers)
    assert allowed_watts < 0.9 * rack.draws[-2]
    assert rack.draws[-1] == pytest.approx(allowed_watts, rel=0.02)


def test_caps_return_to_the_budget_when_the_meters_fail():
    rack = with_peak(reserve_watts=60)
    rack.load(MAXIMUM_WATTS)
    rack.wait(90)

    for server in rack.servers.values():
        server.has_meter = False
    rack.wait(10)

    assert rack.caps_watts <= BUDGET_WATTS
    assert controls(rack) == {BudgetControl.CAP}


def test_removal_of_the_peak_ends_all_excess():
    rack = with_peak(reserve_watts=60)
    rack.load(MAXIMUM_WATTS)
    rack.wait(90)

    rack.set_budget(BUDGET_WATTS)
    rack.wait(5)

    assert rack.caps_watts <= BUDGET_WATTS
    assert rack.servers[A].power.view(rack.now).allowance_watts is None


def test_node_that_cannot_repay_its_excess_says_so():
    rack = with_peak()
    rack.load(MAXIMUM_WATTS, A)
    rack.wait(30)
    server = rack.servers[A]
    server.is_refusing = True

    rack.set_budget(BUDGET_WATTS // 2, PEAK_WATTS)
    rack.wait(90)

    assert server.draw_watts > BUDGET_WATTS // 2
    assert server.power.budget_control(rack.now) is BudgetControl.EXCEEDED


def test_node_without_a_meter_says_that_its_floor_is_not_covered():
    rack = with_peak()
    rack.load(MAXIMUM_WATTS, A)
    rack.wait(15)
    server = rack.servers[B]
    server.has_meter = False
    small = PowerDemand(demand_watts=0, maximum_watts=100)  # the tolerance grows with the maximum
    rack.perform(server, server.power.set_demand(small, rack.now))
    rack.servers[A].is_connected = False  # it keeps the shares that the others now need

    rack.set_budget(BUDGET_WATTS // 2, PEAK_WATTS)
    rack.wait(5)
    assert server.power.budget_control(rack.now) is BudgetControl.CAP

    rack.wait(10)
    assert server.power.budget_control(rack.now) is BudgetControl.EXCEEDED


def test_partition_under_a_peak_keeps_every_minute():
    rack = with_peak(reserve_watts=60)
    rack.load(MAXIMUM_WATTS, A)
    rack.wait(60)

    rack.servers[A].is_connected = False
    rack.load(MAXIMUM_WATTS)
    rack.wait(120)

    assert max(rack.caps) <= PEAK_WATTS
    assert highest_minute_watts(rack.draws) <= TOLERANCE_RATIO * BUDGET_WATTS
