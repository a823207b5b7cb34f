"""Busy nodes lose little speed at the moments when their caps are set anew.

These are a rack's first budget, an agent's restart, a node's removal, and the end of shadow mode.
"""

from statistics import fmean

import pytest

from cluster.power.ledger.messages import AccountUpdate
from cluster.power.units import FIRST_EPOCH
from esnode.drivers.simulated.sensors import parse_sensors
from simulations.power.node import RowGossip
from simulations.power.trace_rack import TraceRack
from simulations.replay import demand_score
from tests.support.builders.demand_traces import GPUS, budget_for, trace_of

FIRST_LIMIT_WATTS = 330
"""Each GPU's first limit under a new budget, before meter readings let the agents raise it.

For comparison, tuned caps would be about 445 W.
"""


def busy_rack(seconds, node_count=2, meter="realistic", kind=TraceRack):
    trace = trace_of(seconds, *[690] * node_count)
    budget = budget_for(trace, FIRST_LIMIT_WATTS)
    rack = kind(trace, budget, peak_watts=int(1.25 * budget), sensors=parse_sensors(meter))
    return rack, trace, budget


def first_gpu(limits, start_seconds, end_seconds):
    return [row[0] for row in limits[10 * start_seconds : 10 * end_seconds]]


class BusyFromTheStart(TraceRack):
    def _demand(self, columns):
        return [690] * len(columns)


class RackWithLateReports(TraceRack):
    loses_reports = False

    def send(self, sender, to, datagram):
        is_report = isinstance(datagram, RowGossip) or isinstance(datagram[1], AccountUpdate)
        if not (is_report and self.loses_reports):
            super().send(sender, to, datagram)


def test_first_budget_takes_busy_gpus_no_lower_than_their_first_caps():
    rack, _, _ = busy_rack(40, kind=BusyFromTheStart)
    node = next(iter(rack.nodes.values()))
    seen = []
    for tenth in range(1, 400):
        rack.world.at(tenth / 10, lambda: seen.append(min(node.gpus.limits_watts)))

    rack.play()

    assert min(seen) >= FIRST_LIMIT_WATTS - 5


@pytest.mark.parametrize("meter", ["realistic", "mean=60"])
def test_restart_keeps_the_cap_that_feedback_has_found(meter):
    rack, trace, budget = busy_rack(160, meter=meter)
    for node in rack.nodes.values():
        rack.at(100, node.stop_cleanly)
        rack.at(104, node.start)

    limits = rack.play()

    before = min(first_gpu(limits, 90, 100))
    assert before > 1.25 * FIRST_LIMIT_WATTS
    assert min(first_gpu(limits, 100, 160)) >= 0.96 * before
    assert demand_score.highest_minute_watts(trace, limits) <= budget


def test_retirement_does_not_lower_the_caps_of_the_remaining_nodes():
    rack, _, _ = busy_rack(110, node_count=4, kind=RackWithLateReports)
    *living, (dead_id, dead) = rack.nodes.items()
    rack.at(20, dead.stop)

    def retire():
        rack.operator.retire(FIRST_EPOCH, dead_id, None)
        for _, node in living:
            node.receive_records(rack.operator.count)

    rack.at(80, retire)
    rack.at(80, lambda: setattr(rack, "loses_reports", True))
    rack.at(83, lambda: setattr(rack, "loses_reports", False))

    limits = rack.play()

    before = min(first_gpu(limits, 75, 80))
    assert min(min(row[: 3 * GPUS]) for row in limits[800:835]) >= 0.9 * before
    assert fmean(first_gpu(limits, 80, 95)) >= before
    assert limits[-1][0] > 1.1 * before


def test_throttle_ends_with_the_shadow_mode_of_the_last_node():
    rack, _, budget = busy_rack(70)
    (_, capped), (observer_id, observer) = rack.nodes.items()
    observer.stop()
    observer.gpus.limits_watts[:] = [700] * GPUS
    rack.at(0, lambda: capped.power.add_observers([observer_id]))
    for second in range(20, 30):
        rack.at(second, lambda: capped.read_meter(1.4 * budget, 0.0))
    rack.at(30, observer.start)

    limits = rack.play()

    assert max(first_gpu(limits, 24, 30)) < 0.8 * first_gpu(limits, 20, 21)[0]
    assert min(first_gpu(limits, 40, 70)) > 1.25 * FIRST_LIMIT_WATTS
