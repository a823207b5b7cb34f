"""With a peak, power bursts run as long as each minute's mean stays within the budget, even through
faults.
"""

from statistics import fmean

import pytest

from esnode.drivers.simulated.sensors import parse_sensors
from esnode.power.wiring.ratings import Rating
from simulations.power.trace_node import TraceNode
from simulations.power.trace_pdu import set_meters
from simulations.power.trace_rack import TraceRack
from simulations.replay import demand_score
from tests.benchmarks import second_feed
from tests.support.builders.demand_traces import budget_for, trace_of
from tests.support.harness.slow_cases import slow_cases

RISE_SECONDS = 30
FAULT_SECONDS = RISE_SECONDS + 9
"""The time at which the fault is injected.

By then, the rack has used about the most energy above its budget that it ever will.
"""
LAGGING = "realistic,gpu-mean=1,flicker=0.2,fans=20"


def rising(at, gpu):
    return 700 if at > RISE_SECONDS else 120


def wave(off_seconds, on_seconds):
    return lambda at, gpu: 700 if at % (off_seconds + on_seconds) >= off_seconds else 120


class BurstRack(TraceRack):
    def __init__(self, load, nodes=4, *, meter="realistic", meters="node", peak=1.25, seconds=100):
        trace = trace_of(seconds, *[load] * nodes)
        self.budget_watts = budget_for(trace, 400)
        self.tuned_watts = next(iter(demand_score.tuned_static_limits(trace, self.budget_watts)))[0]
        self.isolated = set()
        self.was_throttled = False
        self._sensors = parse_sensors(meter)
        peak_watts = int(peak * self.budget_watts)
        super().__init__(trace, self.budget_watts, peak_watts=peak_watts, sensors=self._sensors)
        set_meters(self, meters, self._sensors)

    def send(self, sender, to, datagram):
        self.was_throttled |= self.nodes[sender].power.is_throttled
        if not {sender, to} & self.isolated:
            super().send(sender, to, datagram)

    def checked_limits(self):
        """Play the demand trace, assert that every minute's mean is within the budget, and return
        the GPU limits of each second.
        """
        limits = self.play()
        watts = demand_score.highest_minute_watts(self._trace, limits, self._sensors)
        print(f"highest minute: {watts / self.budget_watts:.1%}")
        assert watts <= self.budget_watts
        assert not self.was_throttled
        return limits[::10]


def kill(rack, node):
    node.stop()


def restart(rack, node, stop=TraceNode.stop):
    stop(node)
    rack.world.after(3, node.start)


def upgrade_all(rack, node):
    """Restart every agent in turn, as in a rolling upgrade.

    Afterwards, no running agent saw the whole of the rack's earlier burst, although the rack must
    still draw less to make up for it.
    """
    for turn, each in enumerate(rack.nodes.values()):
        rack.world.after(4 * turn, restart, rack, each, TraceNode.stop_cleanly)


def isolate(rack, node):
    rack.isolated.add(node.node_id)


def lose_readings(rack, node):
    node.gpus.has_meter = False


def test_bursts_of_all_gpus_keep_their_limits():
    rack = BurstRack(wave(10, 10), seconds=80)

    limits = rack.checked_limits()

    assert min(map(min, limits[30:])) > rack.tuned_watts + 60


def test_lasting_rise_is_repaid_gently_and_then_stays_at_the_tuned_caps():
    rack = BurstRack(rising, seconds=150)

    limits = rack.checked_limits()

    assert min(limits[FAULT_SECONDS]) > rack.tuned_watts + 60
    means = list(map(fmean, limits[FAULT_SECONDS:]))
    assert min(fmean(means[at : at + 15]) for at in range(60)) > 0.88 * rack.tuned_watts
    assert all(abs(watts - rack.tuned_watts) < 25 for row in limits[100:] for watts in row)


def test_lasting_rise_is_blamed_on_the_budget_and_its_repayment_is_named():
    rack = BurstRack(rising, meter="ideal", seconds=55)
    node = next(iter(rack.nodes.values()))
    blames_peak = []
    rack.at(FAULT_SECONDS, lambda: blames_peak.append(node.power.is_peak_binding(node.now)))

    rack.play()

    assert blames_peak == [False]
    assert node.power.view(node.now).reason.endswith("to repay a burst")


def test_repaying_a_debt_is_not_taken_for_a_fall_of_demand():
    """After a burst, a node lowers its GPU limits to keep the minute's mean within the budget.

    It must not mistake its lower draw for lower demand. Otherwise, its limits would swing up and
    down while its only peer's agent is dead.
    """
    rack = BurstRack(rising, 2, meter="ideal")
    rack.at(RISE_SECONDS, next(iter(rack.nodes.values())).stop)

    limits = [row[-1] for row in rack.checked_limits()[RISE_SECONDS + 12 :]]

    assert max(limits) < limits[-1] + 20


def test_bursts_keep_their_limits_beside_a_dead_agent():
    rack = BurstRack(wave(14, 6), 8, seconds=80)
    rack.at(25, next(iter(rack.nodes.values())).stop)

    assert min(map(fmean, rack.checked_limits()[50:])) > rack.tuned_watts + 60


def test_limit_on_the_mean_allows_no_longer_excess():
    rack = BurstRack(rising, seconds=60)
    rack.add_limit(rack.budget_watts - 1, is_mean=True)

    # The pool bounds only its total. One node can raise its limits a second before its peers do.
    seconds = rack.checked_limits()[FAULT_SECONDS - 4 : FAULT_SECONDS + 12]
    assert max(map(fmean, seconds)) <= rack.tuned_watts
    assert max(map(max, seconds)) <= 1.02 * rack.tuned_watts


def test_second_feed_with_brief_overload_allows_no_longer_excess():
    trace = trace_of(45, *[rising] * 4)
    full_watts = budget_for(trace, 400)

    limits = second_feed.replay(trace, "overload", Rating(int(0.8 * full_watts), full_watts), 1)

    assert second_feed.draws_of(trace, limits)[10 * FAULT_SECONDS] < full_watts


@pytest.mark.parametrize(
    ("nodes", "options"),
    [
        (4, {}),
        pytest.param(2, {"meter": LAGGING}, marks=pytest.mark.slow),
        pytest.param(3, {"meter": "ideal", "peak": 1.6}, marks=pytest.mark.slow),
        pytest.param(4, {"meters": "rack"}, marks=pytest.mark.slow),
        pytest.param(3, {"meter": "period=60,mean=60"}, marks=pytest.mark.slow),
    ],
    ids=str,
)
@pytest.mark.parametrize("fault", [kill, restart, upgrade_all, isolate, lose_readings])
def test_fault_during_the_excess_keeps_every_minute(fault, nodes, options):
    rack = BurstRack(rising, nodes, **options)
    rack.at(FAULT_SECONDS, lambda: fault(rack, next(iter(rack.nodes.values()))))

    rack.checked_limits()


@pytest.mark.parametrize(
    "times", [(11, 4), *slow_cases([(-1, 15), (4, 4), (14, 15), (18, 4), (12, 40)])], ids=str
)
def test_clean_stop_of_all_agents_at_once_keeps_every_minute(times):
    after_seconds, down_seconds = times
    rack = BurstRack(rising)
    for node in rack.nodes.values():
        rack.at(RISE_SECONDS + after_seconds, node.stop_cleanly)
        rack.at(RISE_SECONDS + after_seconds + down_seconds, node.start)

    rack.checked_limits()


def test_node_without_a_meter_slows_no_other():
    rack = BurstRack(lambda at, gpu: 700, 3, seconds=200)
    lose_readings(rack, next(iter(rack.nodes.values())))

    limits = rack.checked_limits()[130:]

    assert min(row[-1] for row in limits) > 0.96 * rack.tuned_watts


def test_steady_load_writes_few_limits():
    rack = BurstRack(lambda at, gpu: 700, seconds=200)
    counts = []
    for at in (100, 199):
        rack.at(
            at, lambda: counts.append(sum(one.gpus.writes_total for one in rack.nodes.values()))
        )

    rack.checked_limits()

    assert (counts[1] - counts[0]) / len(rack._trace.columns) < 10


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"meter": LAGGING}, {"meters": "rack"}, {"peak": 2}], ids=str)
@pytest.mark.parametrize("pulse", [(2, 12), (4, 50), (8, 62)], ids=str)
def test_pulses_that_fill_the_budget_keep_every_minute(pulse, options):
    BurstRack(wave(*pulse), 3, seconds=145, **options).checked_limits()
