"""Real agents run recorded workloads under a budget with a peak.

The mean draw stays within the budget and bursts stay within the peak, even if a meter fails or an
agent is killed.
"""

import signal
from contextlib import ExitStack

import pytest

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn, write_demand_trace
from esnode.drivers.simulated.machine import LoadSet
from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.drivers.simulated.store import Store
from simulations.replay import demand_score
from tests.support.builders.demand_traces import demand_file
from tests.support.harness.agent.agents import run_esnode, samples, wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds
from tests.support.harness.power.trace_racks import TraceRack

pytestmark = pytest.mark.process


def domain(rack, name=NAMES[0]):
    return rack.power(name)["currencies"][0]


def controls(rack):
    return [slot["budget_control"] for slot in domain(rack)["slots"]]


@pytest.mark.slow
def test_peak_survives_a_lost_meter_and_a_kill_and_can_be_removed(tmp_path):
    with ExitStack() as stack:
        # A generous reserve for other parts, as by default, leaves slack for the meter to find.
        rack = PowerRack(tmp_path, stack, flags=("--power-rest-watts", "900"))
        rack.form()
        words = ("power", "budget", "set", "r01")
        refused = rack.run(*words, "5.6kW", "--peak", "5kW", "--yes", code=2, with_stderr=True)
        assert "must be above the budget" in refused
        rack.run(*words, "5.6kW", "--peak", "7kW", "--min-nodes", "3", "--yes")
        wait_until(lambda: controls(rack) == ["meter"] * 3, seconds=60, why="meters regulate")
        wait_until(lambda: domain(rack)["guarantee"] == "minute", seconds=60, why="it is enforced")
        rack.budget_watts, rack.since_seconds = 7000, boottime_seconds()
        assert "already" in rack.run(*words, "5.6kW", "--peak", "7kW", "--if-changed")

        for name in NAMES:
            rack.load(name, 1.0)
        wait_until(
            lambda: (domain(rack)["caps_watts"] or 0) > 5600 > domain(rack)["draw_watts"] > 5000,
            seconds=90,
            why="the caps exceed the budget, and the draw does not",
        )
        assert "each minute's mean within the budget" in rack.run("power", "status")
        page = rack.agents[NAMES[0]].get("/metrics").text
        assert samples(page, "esnode_rack_power_peak_watts") == {'{currency="rack:r01"}': 7000}

        def source(name):
            return domain(rack)["slots"][NAMES.index(name)]["feedback_source"]

        def is_strict(name):
            cap = rack.power(name)["cap"]
            return (cap["in_force_watts"] or 1e9) <= cap["allowance_watts"]

        def fits_at_its_whole_cap(name):
            cap = rack.power(name)["cap"]
            peers = (Store(rack.machine_path(peer)).read() for peer in NAMES if peer != name)
            watts = (cap["in_force_watts"] or 1e9) + sum(map(chassis_power_watts, peers))
            return watts <= len(NAMES) * cap["allowance_watts"]

        rack.run("simulated", "fault", "all", "meter-lost", on=NAMES[1])
        wait_until(
            lambda: source(NAMES[1]) == "reserve" and fits_at_its_whole_cap(NAMES[1]),
            seconds=60,
            why="the busy node without a meter takes only what its peers leave unused",
        )
        wait_until(
            lambda: "no meter on 1" in rack.run("power", "status"),
            seconds=30,
            why="a peer knows the reason",
        )
        # Without any meter, no node can show that it leaves a part of its allowance unused.
        for name in (NAMES[0], NAMES[2]):
            rack.run("simulated", "fault", "all", "meter-lost", on=name)
        wait_until(
            lambda: all(source(name) == "reserve" and is_strict(name) for name in NAMES),
            seconds=60,
            why="the busy nodes without a meter fall back to their strict shares",
        )

        for name in NAMES:
            rack.run("simulated", "fault", "all", "clear", on=name)
        allowance = rack.power(NAMES[0])["cap"]["allowance_watts"]
        # The two peers make up for the silent node's recent cap above its allowance.
        wait_until(
            lambda: (
                (domain(rack)["slots"][2]["cap_watts"] or 0)
                > rack.power(NAMES[2])["cap"]["allowance_watts"] + 2 * 105
            ),
            seconds=90,
            why="the node to be killed has a cap well above its allowance",
        )
        rack.agents.pop(NAMES[2]).end(signal.SIGKILL)
        wait_until(
            lambda: rack.power(NAMES[0])["cap"]["allowance_watts"] < allowance - 100,
            seconds=60,
            why="the others make up for the silent node's cap",
        )
        assert rack.check_budget().violation_count == 0

        rack.start(NAMES[2])
        assert "removes the peak of 7,000 W" in rack.run(*words, "5.6kW", "--yes", with_stderr=True)
        wait_until(
            lambda: (domain(rack)["caps_watts"] or 1e9) <= 5600 * 0.97,
            seconds=60,
            why="the caps are within the budget again",
        )
        assert (domain(rack)["peak_watts"], domain(rack)["guarantee"]) == (None, "budget")


def test_trace_sets_each_gpus_demand_and_leaves_it_idle(tmp_path):
    store, file = Store(tmp_path / "machine.json"), tmp_path / "demand.csv"
    store.create("h100x2")
    columns = (TraceColumn("a", 0, "j"), TraceColumn("b", 1, "k"))
    trace = DemandTrace(columns=columns, seconds=(0, 0.5, 1), rows=((100, 400),) * 3)
    write_demand_trace(file, trace, trace.rows)
    words = ("simulated", "load", "--trace", str(file), "--path", str(store.path), "--past-gate")

    ambiguous, played = run_esnode(tmp_path, *words), run_esnode(tmp_path, *words, "--node", "b")

    assert (ambiguous.returncode, played.returncode) == (2, 0)
    assert "choose a --node from a, b" in ambiguous.stderr
    loads = [line.event for line in store.history() if isinstance(line.event, LoadSet)]
    assert {load.gpu for load in loads} == {store.read().gpus[1].uuid}
    assert [load.load.ratio for load in loads] == [pytest.approx(0.53, abs=0.03), 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trace", "peak_watts"), [("training-and-idle", None), ("llm-and-training", 31_200)]
)
def test_agents_beat_static_caps_through_a_kill_and_a_lost_meter(tmp_path, trace, peak_watts):
    with ExitStack() as stack:
        rack = TraceRack(tmp_path, stack, demand_file(trace))
        rack.form()
        rack.set_budget(24_960, peak_watts)
        rack.start_trace()
        rack.inject_faults()
        played = rack.finish_trace()

        assert rack.check_budget().violation_count == 0
    static = demand_score.static_limits(rack.trace, 24_960)
    assert played.highest_minute_watts <= 24_960
    work = demand_score.work_percent(rack.trace, played.limits)
    assert work > demand_score.work_percent(rack.trace, static)
