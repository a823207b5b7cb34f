"""The racks of a row lend each other unused watts, in simulations with generated demand."""

import random

import pytest

from cluster.base.structs import replace
from cluster.identity.limit_records import DAY_SECONDS, Period
from cluster.power.ledger.rack_report import RackReport
from cluster.power.units import PowerDomainId
from esnode.drivers.simulated.sensors import parse_sensors
from simulations.power.operator import rack_limit
from simulations.power.site_operator import Domain, rack_domain, rack_name
from simulations.power.trace_rack import TraceSite
from simulations.replay import demand_score, site
from simulations.replay.site_file import SiteLayout
from tests.support.builders.demand_traces import GPUS, budget_for, trace_of

ROW = PowerDomainId("row:a")
WAKE_SECONDS = 50
PEAK_RATIO = 1.25
RACK_NODES = 2


def waking(at, gpu):
    return 700 if at > WAKE_SECONDS else 120


def pulsing(at, gpu):
    return 700 if at > 30 and at % 14 < 7 else 120


def layout_of(trace, *, rack_ratio=1.25, peak_ratio=PEAK_RATIO, feed_ratio=None):
    """Return the budgets of a row of racks.

    Each rack may draw `rack_ratio` times an equal share of the row's budget. With `feed_ratio`, all
    racks but the first are also limited by a shared power feed.
    """
    names = list(trace.nodes)
    starts = range(0, len(names), RACK_NODES)
    nodes = {rack_name(at // RACK_NODES): names[at : at + RACK_NODES] for at in starts}
    racks = tuple(nodes)
    part_watts = budget_for(trace, 330) / len(racks)

    def bounds(parts):
        return round(parts * part_watts), round(parts * part_watts * peak_ratio)

    domains = {rack: rack_domain(rack, *bounds(rack_ratio)) for rack in racks}
    domains["row"] = Domain(ROW, racks, *bounds(len(racks)))
    if feed_ratio:
        feed = PowerDomainId("feed:a")
        domains["feed"] = Domain(feed, racks[1:], *bounds(feed_ratio * (len(racks) - 1)))
    return SiteLayout(domains, nodes)


class FaultyRow(TraceSite):
    def __init__(self, trace, layout, fault="none", meter="ideal"):
        self._fault, self._rng = fault, random.Random(1)
        self.has_borrowed = False
        self._layout = layout
        domains = list(layout.domains.values())
        super().__init__(trace, domains, layout.nodes, sensors=parse_sensors(meter))

    def send(self, sender, to, datagram):
        message = datagram[1] if isinstance(datagram, tuple) else datagram
        has_draws = isinstance(message, RackReport)
        racks = {self._racks[sender], self._racks[to]}
        self.has_borrowed = (
            self.has_borrowed or self.nodes[sender].power.regulation.pooled_excess_watts > 0
        )
        for delay in self._delays(has_draws, racks):
            self.world.after(delay, super().send, sender, to, datagram)

    def _delays(self, has_draws, racks):
        if self._fault == "half of all messages lost":
            return (0,) * (self._rng.random() < 0.5)
        if self._fault == "draws late and repeated" and has_draws:
            return 4 + self._rng.random(), 6 + 20 * self._rng.random()
        is_cut = self._fault == "the idle rack cut off" and self.world.now > WAKE_SECONDS + 7
        return () if is_cut and len(racks) > 1 and rack_name(0) in racks else (0,)

    def checked_limits(self):
        """Play the demand trace and return the GPU limits.

        Assert that the caps and each minute's mean draw fit every budget of the row.
        """
        limits = self.play()
        for name, domain in self._layout.domains.items():
            caps_ratio, minute_ratio = site.domain_ratios(self._trace, limits, self._layout, domain)
            assert caps_ratio <= 1, name
            assert minute_ratio <= 1, name
        return limits


def tuned_watts(trace):
    return next(iter(demand_score.tuned_static_limits(trace, budget_for(trace, 330))))[0]


def test_training_borrows_from_another_rack_whose_jobs_keep_their_limits():
    trace = trace_of(105, waking, waking, 700, 700)

    limits = FaultyRow(trace, layout_of(trace)).checked_limits()

    paused, training = (limits[10 * WAKE_SECONDS][at : at + 2 * GPUS] for at in (0, 2 * GPUS))
    assert min(paused) >= tuned_watts(trace)
    assert min(training) >= tuned_watts(trace) + 45
    assert max(limits[-1]) <= tuned_watts(trace) + 30


@pytest.mark.slow
@pytest.mark.parametrize("bounds", [{"rack_ratio": 1.03}, {"feed_ratio": 1.02}], ids=str)
def test_idle_rack_raises_no_budget_that_it_is_not_part_of(bounds):
    trace = trace_of(110, 120, 120, 700, 700, 700, 700)
    row = FaultyRow(trace, layout_of(trace, peak_ratio=1.6, **bounds))

    limits = row.checked_limits()

    assert row.has_borrowed
    assert min(limits[-1][2 * GPUS :]) >= tuned_watts(trace) - 10


@pytest.mark.slow
@pytest.mark.parametrize("meter", ["realistic,gpu-mean=1,flicker=0.2,fans=20", "noise=0.17"])
@pytest.mark.parametrize("load", [waking, pulsing])
@pytest.mark.parametrize(
    "fault",
    ["none", "half of all messages lost", "draws late and repeated", "the idle rack cut off"],
)
def test_every_minute_holds_at_every_level_when_all_idle_nodes_wake(fault, load, meter):
    trace = trace_of(120, load, load, load, 700, 700, 700)
    row = FaultyRow(trace, layout_of(trace, feed_ratio=1.1), fault, meter)

    row.checked_limits()

    assert row.has_borrowed


@pytest.mark.slow
@pytest.mark.parametrize("is_mean", [False, True])
def test_limit_on_the_borrowers_rack_holds_while_other_racks_have_room(is_mean):
    """A rack stays within its own temporary power limit, although other racks of its row have spare
    watts.
    """
    trace = trace_of(130, 700, 700, 120, 120, 120, 120)
    layout = layout_of(trace)
    row = FaultyRow(trace, layout)
    rack = layout.domains[rack_name(0)]
    watts = round(0.75 * rack.budget_watts)

    def limit():
        period = Period(int(row.world.now), DAY_SECONDS)
        for node in list(row.nodes.values())[:RACK_NODES]:
            node.relays_limits = False
            node.receive_limits((rack_limit(watts, period, row.world.now, is_mean=is_mean),))

    row.at(WAKE_SECONDS, limit)
    limits = row.checked_limits()

    first = 10 * (WAKE_SECONDS + 5)
    later = replace(trace, seconds=trace.seconds[first:], rows=trace.rows[first:])
    limited = rack._replace(budget_watts=watts, peak_watts=rack.peak_watts if is_mean else None)
    assert max(site.domain_ratios(later, limits[first:], layout, limited)) <= 1


@pytest.mark.slow
def test_every_busy_node_of_a_large_row_gains_from_an_idle_rack():
    trace = trace_of(70, 120, 120, *[700] * 12)
    row = FaultyRow(trace, layout_of(trace))

    limits = row.checked_limits()

    assert min(limits[-1][2 * GPUS :]) > tuned_watts(trace)
