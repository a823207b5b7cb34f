"""Tests simulated racks in which inference servers have sudden bursts of power demand.

An idle server keeps high GPU limits for its next burst, while other nodes borrow the watts that it
leaves unused.
"""

import random
from functools import partial
from itertools import product

import pytest

from cluster.base.structs import replace
from cluster.power.rebalancing import DEADBAND_WATTS_MIN
from esnode.drivers.simulated.sensors import parse_sensors
from esnode.model.readings.app import AppReading
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.snapshot import AppState
from simulations.power.node import RowGossip
from simulations.power.trace_node import TraceGpus
from simulations.power.trace_rack import TraceRack
from simulations.replay import demand_score
from tests.support.builders.demand_traces import GPUS, activity, budget_for, trace_of

APP = AppReading(endpoint="http://127.0.0.1:8000/metrics", engine="vllm")
WORKER = GpuProcess(pid=1, kind="compute", name="VLLM::Worker", memory_used_bytes=None)
WAKE_SECONDS = 62
METERS = (
    "ideal",
    "realistic,gpu-mean=1,flicker=0.2,fans=20",
    "period=5,mean=5,lag=2",
    "period=60,mean=60",
    "noise=0.17",
)


class ServerGpus(TraceGpus):
    def snapshot(self, now):
        snapshot = super().snapshot(now)
        gpus = (replace(g, reading=replace(g.reading, processes=(WORKER,))) for g in snapshot.gpus)
        return replace(snapshot, gpus=tuple(gpus), app=AppState(endpoints=(APP,)))


class ServerRack(TraceRack):
    """A rack whose first `servers` nodes serve models.

    For a network message, `delays(message)` returns the delay of each copy that is delivered.
    """

    def __init__(self, trace, budget, servers, delays=lambda message: (0,), **options):
        self._servers, self._delays = list(trace.nodes)[:servers], delays
        self.has_borrowed = False
        super().__init__(trace, budget, **options)

    def _make_gpus(self, name, sensors, rng):
        kind = ServerGpus if name in self._servers else TraceGpus
        return kind(self.world, GPUS, partial(self._demand, self._columns[name]), sensors, rng)

    def send(self, sender, to, datagram):
        message = datagram[1] if isinstance(datagram, tuple) else datagram
        self.has_borrowed |= self.nodes[sender].power.regulation.pooled_excess_watts > 0
        for delay in self._delays(message):
            self.world.after(delay, super().send, sender, to, datagram)


def test_idle_server_keeps_its_reserve_without_transfers_or_writes():
    trace = trace_of(90, 120, 120, 680)
    rack, before = ServerRack(trace, budget_for(trace, 340), servers=1), []
    rack.at(60, lambda: before.append(activity(rack)))

    server, idle, training = rack.play()[-1][::GPUS]

    assert server == pytest.approx(training, abs=10)
    assert idle <= 210
    assert training > 400
    assert [activity(rack)] == before
    assert not rack.has_borrowed


def test_reserve_never_gets_more_than_a_busy_gpu():
    trace = trace_of(25, 120, 680)

    server, training = ServerRack(trace, budget_for(trace, 240), servers=1).play()[-1][::GPUS]

    assert 230 <= server <= training + 2 * DEADBAND_WATTS_MIN / GPUS


def waking(at, gpu):
    return 700 if at > WAKE_SECONDS else 120


def pulsing(period):
    return lambda at, gpu: 700 if at > 30 and at % period < period / 2 else 120


def network(fault, rack_of):
    rng = random.Random(1)

    def delays(message):
        has_draws = isinstance(message, RowGossip)
        if fault == "half of all messages lost":
            return (0,) * (rng.random() < 0.5)
        if fault == "draws late and repeated" and has_draws:
            return 4 + rng.random(), 6 + 20 * rng.random()
        is_cut = fault == "partition at the wake" and rack_of().world.now > WAKE_SECONDS + 7
        return () if is_cut else (0,)

    return delays


def run_under_a_peak(load, servers, fault, meter, seconds=130, peak_ratio=1.25):
    trace = trace_of(seconds, *[load] * servers, *[700] * (4 - servers))
    budget, sensors = budget_for(trace, 330), parse_sensors(meter)
    rack = ServerRack(
        trace, budget, servers, network(fault, lambda: rack),
        peak_watts=int(peak_ratio * budget), sensors=sensors,
    )  # fmt: skip
    limits = rack.play()
    assert rack.has_borrowed
    assert max(map(sum, limits)) <= demand_score.pool_watts(trace, int(peak_ratio * budget))
    return limits, demand_score.highest_minute_watts(trace, limits, sensors) / budget


def test_neighbours_borrow_while_idle_servers_keep_their_limits():
    limits, minute_ratio = run_under_a_peak(waking, 2, "half of all messages lost", "realistic")

    trace = trace_of(20, *[700] * 4)
    (tuned, *_) = next(iter(demand_score.tuned_static_limits(trace, budget_for(trace, 330))))
    before, after = limits[10 * WAKE_SECONDS], limits[-1]
    assert min(before[: 2 * GPUS]) >= tuned
    assert min(before[2 * GPUS :]) >= tuned + 45
    assert max(after) <= tuned + 30
    assert minute_ratio <= 1


@pytest.mark.slow
@pytest.mark.parametrize("meter", METERS)
@pytest.mark.parametrize(
    "fault",
    ["none", "half of all messages lost", "draws late and repeated", "partition at the wake"],
)
def test_every_minute_stays_within_the_budget_when_all_servers_wake(fault, meter):
    ratios = [run_under_a_peak(waking, servers, fault, meter)[1] for servers in (1, 3)]
    assert max(ratios) <= 1


@pytest.mark.slow
@pytest.mark.parametrize(("period", "peak_ratio"), list(product((4, 14, 40), (1.25, 2.0))))
def test_every_minute_stays_within_the_budget_when_servers_wake_repeatedly(period, peak_ratio):
    load, fault = pulsing(period), "draws late and repeated"
    ratio = run_under_a_peak(load, 2, fault, METERS[1], 160, peak_ratio)[1]
    assert ratio <= 1


@pytest.mark.slow
@pytest.mark.parametrize("meter", METERS)
@pytest.mark.parametrize("peak_ratio", [1.25, 2.0])
def test_every_minute_stays_within_the_budget_when_the_first_load_ends(peak_ratio, meter):
    """Every minute's mean draw stays within the budget when a node goes idle for the first time.

    An agent that has only seen full load can underestimate its node's idle draw, and lend too many
    watts to its peers.
    """

    def ending(at, gpu):
        return 700 if at < 40 else 120

    ratio = run_under_a_peak(ending, 1, "none", meter, peak_ratio=peak_ratio)[1]
    assert ratio <= 1
