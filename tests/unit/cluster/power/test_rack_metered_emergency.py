"""A rack's meter reports an overload with a delay, and the nodes react with an emergency throttle.

They must throttle once, by the right amount, and end the throttle when the overload ends.
"""

from random import Random

import pytest

from cluster.base.ids import NodeId
from cluster.power.emergency import (
    MEASURED_RATIO_MAX,
    MILLION,
    BroadcastEmergency,
    EmergencyThrottle,
)
from cluster.power.meter import MeteredDraw

BUDGET, FLOORS, SHARED = 10_000, 3_700, 6_000


class Rack:
    """Two busy nodes, each of which can start an emergency throttle when the rack's meter shows an
    overload.
    """

    def __init__(self, period=2):
        self.nodes = [
            EmergencyThrottle(NodeId(bytes([n] * 16)), first_stamp=1, rng=Random(n)) for n in (1, 2)
        ]
        self.period = period
        self.draws = [FLOORS + SHARED] * 60

    def run(self, *, seconds, load_watts, is_lasting=True, **result):
        """Run the rack, and return the emergency throttle's reduction in watts at each second.

        A load that `is_lasting` is known to be outside the nodes.
        """
        cuts = []
        lasting_watts = FLOORS + SHARED + load_watts - MEASURED_RATIO_MAX * BUDGET
        lasting_ratio = lasting_watts / SHARED if is_lasting else 0.0
        for _ in range(seconds):
            now = len(self.draws)
            age = now % self.period
            draw = MeteredDraw(**{"watts": self.draws[-3 - age], "age_seconds": age} | result)
            for node, peer in (self.nodes, self.nodes[::-1]):
                for effect in node.handle_metered_draw(
                    draw,
                    BUDGET,
                    now,
                    budget_watts=SHARED,
                    lag_seconds=4,
                    lasting_ratio=lasting_ratio,
                ):
                    if isinstance(effect, BroadcastEmergency):
                        peer.receive(effect.message, now)
                node.advance(now)
            parts = sum(node.view(now).cut_parts_per_million for node in self.nodes)
            cuts.append(round(parts / 2 / MILLION * SHARED))
            self.draws.append(FLOORS + SHARED - cuts[-1] + load_watts)
        return cuts


@pytest.mark.parametrize("period", [1, 2, 30])
def test_sustained_overload_is_throttled_once_and_released_as_it_ends(period):
    rack = Rack(period)

    assert set(rack.run(seconds=1000, load_watts=2250)) == {0, 2300}
    assert min(rack.run(seconds=1000, load_watts=1250)) == pytest.approx(1150, rel=0.03)
    assert max(rack.draws[100:]) < BUDGET
    assert rack.run(seconds=240 if period < 30 else 600, load_watts=0)[-1] == 0


@pytest.mark.parametrize("period", [1, 2, 30])
def test_excess_of_a_node_that_ignores_its_cap_is_followed_by_the_reading_alone(period):
    rack = Rack(period)
    rack.run(seconds=300, load_watts=2250, is_lasting=False)

    assert 1000 <= rack.run(seconds=600, load_watts=1250, is_lasting=False)[-1] < 1100
    assert max(rack.draws[100:]) < BUDGET


def test_idle_nodes_keep_the_cut_that_the_lasting_load_needs():
    rack = Rack()
    rack.run(seconds=20, load_watts=2250)

    assert set(rack.run(seconds=600, load_watts=2250, watts=6000)) == {2300}


def test_meter_that_is_often_lost_for_a_moment_only_pauses_the_release():
    rack = Rack()
    rack.run(seconds=20, load_watts=2250)

    for _ in range(10):
        last = rack.run(seconds=20, load_watts=0)[-1]
        assert set(rack.run(seconds=10, load_watts=0, watts=None, is_lost=True)) == {last}

    assert last == 0


def test_cut_that_can_lower_no_limit_is_not_deepened():
    rack = Rack()
    first = rack.run(seconds=8, load_watts=1250)[-1]
    for node in rack.nodes:
        node.can_lower_limit = False

    assert set(rack.run(seconds=300, load_watts=4000)) == {first}


def test_a_lost_meter_holds_the_cut_until_it_is_disabled():
    rack = Rack()

    assert set(rack.run(seconds=100, load_watts=0, watts=None, is_lost=True)) == {0}
    rack.run(seconds=20, load_watts=2250)
    assert set(rack.run(seconds=1000, load_watts=0, watts=None, is_lost=True)) == {2300}
    assert set(rack.run(seconds=1000, load_watts=0, watts=4000, is_lost=True)) == {2300}
    assert rack.run(seconds=240, load_watts=0, watts=None)[-1] == 0


def test_one_feed_alone_over_the_budget_lowers_the_caps():
    assert Rack().run(seconds=1, load_watts=0, watts=10_950, is_lost=True) == [1150]


def test_one_reader_cuts_at_most_half():
    assert max(Rack().run(seconds=100, load_watts=9000)) == SHARED / 2
    assert max(Rack().run(seconds=100, load_watts=9000, is_corroborated=True)) == SHARED


def test_lost_meter_releases_a_cut_that_no_measured_load_needs():
    rack = Rack()
    rack.run(seconds=20, load_watts=2250)
    lost = {"load_watts": 0, "watts": None, "is_lost": True}

    assert set(rack.run(seconds=300, assumed_watts=9650, **lost)) == {2300}
    assert rack.run(seconds=240, assumed_watts=7400, **lost)[-1] == 0
