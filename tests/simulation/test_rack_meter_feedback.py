"""Nodes that have no power meter of their own keep a budget by reading the rack's PDU.

If the PDU's reading is missing or wrong, they assume that their fans and CPUs draw the configured
maximum.
"""

from functools import partial
from itertools import accumulate

import pytest

from cluster.power.units import PowerDomainId
from esnode.drivers.simulated.sensors import REALISTIC, parse_sensors
from simulations.power.operator import SimulatedOperator
from simulations.power.site_operator import Domain, rack_domain
from simulations.power.trace_pdu import TracePdu
from simulations.power.trace_rack import TraceRack, TraceSite
from simulations.replay import demand, demand_score
from tests.support.builders.demand_traces import GPUS, SHARED, budget_for, trace_of

BUSY, IDLE = 690, 70
STRICT_WATTS = 330
"""The limit that every GPU would have under this budget if it had no peak."""
MINUTE_RATIO_MAX = 0.98


class Replay:
    """A simulated rack behind one PDU, whose budget has a peak.

    Only its first `metered` nodes have their own meters.
    """

    def __init__(self, seconds, *loads, metered=0, sensors=REALISTIC, static_watts=0):
        self.trace = trace_of(seconds, *loads)
        self.budget_watts = budget_for(self.trace, STRICT_WATTS) + static_watts

        class Rack(TraceRack):
            def _make_operator(self, budget_watts, slots, floor_watts):
                return SimulatedOperator(
                    budget_watts,
                    slots,
                    floor_watts=floor_watts,
                    margin_ppm=30_000,
                    static_watts=static_watts,
                )

        peak_watts = int(1.25 * self.budget_watts)
        self.rack = Rack(self.trace, self.budget_watts, peak_watts=peak_watts, sensors=REALISTIC)
        self.nodes = list(self.rack.nodes.values())
        for node in self.nodes[metered:]:
            node.gpus.has_meter = False
        self.pdu = TracePdu(self.rack, sensors)
        self.draws, self.sources = [], []
        for second in range(seconds):
            self.rack.at(second, self._record)

    def _record(self):
        self.draws.append(self.pdu.draw_watts)
        self.sources.append([node.feedback_source for node in self.nodes])

    def at(self, second, **faults):
        self.rack.at(second, partial(vars(self.pdu).update, faults))

    def play(self, ratio_max=MINUTE_RATIO_MAX):
        """Play the demand trace, and assert that no minute's mean draw exceeds `ratio_max` times
        the budget.
        """
        self.limits = self.rack.play()
        assert highest_minute(self.draws) <= ratio_max * self.budget_watts

    @property
    def last_ratio(self):
        """The mean draw of the last 30 s, as a fraction of the budget."""
        return sum(self.draws[-30:]) / 30 / self.budget_watts

    def problem(self, index=0):
        return self.nodes[index]._link.estimator.tracker.rack_meter_problem


def highest_minute(draws):
    totals = list(accumulate(draws, initial=0.0))
    return max(end - start for start, end in zip(totals, totals[60:], strict=False)) / 60


def from_second(start):
    return lambda at, gpu: BUSY if at >= start else IDLE


@pytest.mark.parametrize(
    "sensors",
    [
        "realistic",
        pytest.param("ideal", marks=pytest.mark.slow),
        pytest.param("period=30,mean=30,lag=2,noise=0.01", marks=pytest.mark.slow),
        pytest.param("period=2,noise=0.03,step=100", marks=pytest.mark.slow),
    ],
)
def test_unequal_busy_nodes_use_the_budget(sensors):
    replay = Replay(180, BUSY, BUSY, BUSY, sensors=parse_sensors(sensors))
    replay.nodes[0].gpus.extra_watts, replay.nodes[1].gpus.extra_watts = 200, -200

    replay.play()

    assert replay.sources[-1] == ["rack_meter"] * 3
    assert replay.last_ratio > 0.94


@pytest.mark.parametrize("extra_watts", [250, pytest.param(-250, marks=pytest.mark.slow)])
def test_unmetered_node_covers_what_the_metered_nodes_leave(extra_watts):
    replay = Replay(150, BUSY, BUSY, BUSY, metered=2)
    replay.nodes[2].gpus.extra_watts = extra_watts

    replay.play()

    assert replay.sources[-1] == ["node_meter", "node_meter", "rack_meter"]
    assert replay.last_ratio > 0.94


@pytest.mark.parametrize(
    "scale", [0.5, pytest.param(0.67, marks=pytest.mark.slow)], ids=["of two", "of three"]
)
def test_total_without_one_feed_is_never_used(scale):
    replay = Replay(130, from_second(20), from_second(20), BUSY)
    replay.pdu.scale = scale

    replay.play()

    assert {source for sources in replay.sources for source in sources} == {"reserve"}


@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        ({"is_reachable": False}, {"is_reachable": True}),
        pytest.param({"scale": 0.5}, {"scale": 1.0}, marks=pytest.mark.slow),
    ],
    ids=["stops", "loses a feed"],
)
def test_nodes_count_their_reserves_until_the_pdu_is_repaired(fault, repair):
    replay = Replay(300 if "scale" in fault else 170, BUSY, BUSY)
    replay.at(60, **fault)
    replay.at(120, **repair)

    replay.play()

    assert replay.sources[115] == ["reserve"] * 2
    assert max(replay.limits[1150]) <= STRICT_WATTS + 5
    assert replay.sources[-1] == ["rack_meter"] * 2
    assert replay.last_ratio > 0.9


def test_pdu_that_sticks_before_the_load_rises_is_dropped():
    replay = Replay(170, from_second(40), from_second(40))
    replay.at(30, is_stuck=True)

    replay.play()

    assert replay.sources[-1] == ["reserve"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("second", [15, 30, 60, 90])
def test_pdu_that_sticks_under_load_raises_no_cap_further(second):
    replay = Replay(400, BUSY, BUSY)
    replay.at(second, is_stuck=True)

    replay.play()


def test_nodes_count_their_reserves_while_a_report_is_missing():
    replay = Replay(130, BUSY, BUSY, from_second(45))
    problems = []
    replay.at(40, silent={replay.nodes[2].node_id})
    replay.rack.at(79, lambda: problems.append(replay.problem()))
    replay.at(80, silent=set())

    replay.play()

    assert replay.sources[79][:2] == ["reserve"] * 2
    assert problems == ["cannot be divided while the GPU draw of n2 is unknown"]
    assert replay.sources[-1] == ["rack_meter"] * 3


def test_static_load_is_not_counted_twice():
    replay = Replay(150, BUSY, BUSY, BUSY, static_watts=280)
    replay.pdu.other_watts = 280

    replay.play()

    assert replay.last_ratio > 0.95


@pytest.mark.slow
@pytest.mark.parametrize("static_watts", [280, 3000])
def test_static_load_may_rise_to_its_maximum_at_once(static_watts):
    replay = Replay(260, BUSY, BUSY, BUSY, static_watts=static_watts)
    replay.at(130, other_watts=static_watts)

    replay.play(ratio_max=1)  # the margin covers the time that the PDU takes to show it


@pytest.mark.slow
def test_undeclared_load_is_taken_from_the_nodes():
    replay = Replay(150, BUSY, BUSY, BUSY)
    replay.pdu.other_watts = 600

    replay.play()

    assert replay.last_ratio > 0.94


def test_row_of_a_rack_with_a_pdu_and_a_rack_without_holds_its_budget():
    trace = trace_of(130, BUSY, BUSY, BUSY, BUSY)
    watts = budget_for(trace, STRICT_WATTS)
    domains = [
        rack_domain("r00", watts),
        rack_domain("r01", watts),
        Domain(PowerDomainId("row:a"), ("r00", "r01"), watts, int(1.25 * watts)),
    ]
    site = TraceSite(trace, domains, {"r00": ("n0", "n1"), "r01": ("n2", "n3")}, sensors=REALISTIC)
    for node in site.nodes.values():
        node.gpus.has_meter = False
    TracePdu(site, REALISTIC, list(site.nodes)[:2])

    limits = site.play()

    sources = [node.feedback_source for node in site.nodes.values()]
    assert sources == ["rack_meter", "rack_meter", "reserve", "reserve"]
    assert sum(limits[-1]) > 1.1 * STRICT_WATTS * len(trace.columns)
    assert demand_score.highest_minute_watts(trace, limits) <= MINUTE_RATIO_MAX * watts


def test_paused_job_lends_without_any_meter():
    trace = trace_of(100, BUSY, lambda at, gpu: BUSY if at % 35 < 10 else 120)
    watts = budget_for(trace, STRICT_WATTS)

    strict, _ = demand.evaluate(trace, watts, meters="none")
    peaked, _ = demand.evaluate(trace, watts, int(1.25 * watts), meters="none")

    assert peaked["work_percent"] > strict["work_percent"] + 5


def test_lost_node_meters_leave_the_draw_and_the_reserves_within_the_budget():
    trace = trace_of(70, BUSY, BUSY, IDLE)
    watts = budget_for(trace, 300)
    rack = TraceRack(trace, watts, peak_watts=int(1.25 * watts))
    for node in rack.nodes.values():
        rack.at(35, partial(setattr, node.gpus, "has_meter", False))

    limits = rack.play()

    draws = [sum(map(min, *row, strict=False)) for row in zip(trace.rows, limits, strict=True)]
    strict_watts = demand_score.pool_watts(trace, watts)
    assert draws[340] > 1.1 * strict_watts
    assert sum(draws[450:]) / len(draws[450:]) <= strict_watts
    assert min(limits[-1][: 2 * GPUS]) > 350


@pytest.mark.slow
@pytest.mark.parametrize("meters", ["node", "rack"])
@pytest.mark.parametrize("name", ["training", "llm-and-training", "llm-serving", "short-runs"])
def test_meter_and_a_small_peak_keep_up_with_tuned_caps(name, meters):
    file = SHARED / f"fixtures/demand/{name}.csv.gz"
    if not file.exists():
        pytest.skip("the recorded traces are not beside this checkout")
    trace = demand.read_demand_trace(file)

    result, _ = demand.evaluate(trace, 24_960, int(1.14 * 24_960), sensors=REALISTIC, meters=meters)

    assert result["work_percent"] >= result["tuned_static_work_percent"] - 1.5
    assert result["highest_minute_ratio"] <= MINUTE_RATIO_MAX
