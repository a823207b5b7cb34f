"""After an overload, a node works out what the rack's meter would show if the nodes were busy."""

import pytest

from cluster.power.lasting_load import AllowedDraw, LastingLoad

BUDGET = 10_000
ALLOWED = AllowedDraw(uncut_watts=9700, cuttable_watts=6000)


class Rack:
    """One node's view of a rack with one PDU."""

    def __init__(self, allowed=ALLOWED):
        self.load = LastingLoad()
        self._allowed = allowed
        self._now = 0

    def run(self, seconds, nodes_watts, surplus_watts, *, is_cut=True):
        """Report the same readings every second, and return the predicted draw of busy nodes."""
        for _ in range(seconds):
            self._now += 1
            readings = {"pdu": nodes_watts + surplus_watts}
            self.load.record_meters(readings, nodes_watts, self._now, is_cut=is_cut)
            self.load.record_gap(self._allowed.uncut_watts - nodes_watts, self._now)
        return self.load.busy_watts(self._allowed, BUDGET)

    def overload(self, nodes_watts, surplus_watts, *, is_mean=False):
        """Run the minute in which a cut is learned."""
        for _ in range(61):
            self.run(1, nodes_watts, surplus_watts)
            self.load.learn(self._allowed, BUDGET, is_mean=is_mean)
        return self.load.busy_watts(self._allowed, BUDGET)


def test_nothing_is_predicted_before_an_overload_or_after_its_end():
    rack = Rack()
    assert rack.run(100, 9000, 500, is_cut=False) is None
    assert rack.overload(9000, 2000) == 11_000

    rack.load.forget()

    assert rack.run(1, 9000, 500, is_cut=False) is None


def test_constant_error_of_a_meter_cancels():
    rack = Rack()
    rack.run(100, 9000, 450, is_cut=False)
    rack.overload(9000, 2450)

    assert rack.run(1, 9000, 1450) == 10_450
    assert rack.run(1, 9000, 450) is None


def test_idle_nodes_count_as_busy_as_during_the_overload():
    rack = Rack()
    rack.overload(9000, 2000)

    assert rack.run(300, 4000, 2000) == 11_000
    assert rack.overload(4000, 2000) == 11_000


def test_spikes_of_a_late_meter_are_no_load():
    rack = Rack()
    rack.overload(9700, 2000)
    rack.run(60, 9700, 0)
    rack.run(5, 9700, -2000)

    assert rack.run(5, 9700, 2000) == 9700


@pytest.mark.parametrize(("is_mean", "gap_watts"), [(False, 100), (True, 1100)])
def test_pauses_count_only_if_the_budget_bounds_the_mean(is_mean, gap_watts):
    rack = Rack()
    rack.run(20, 9600, 2000)
    rack.run(10, 6600, 2000)

    rack.load.learn(ALLOWED, BUDGET, is_mean=is_mean)

    assert rack.load.gap_watts == gap_watts


@pytest.mark.parametrize("static_watts", [0, 1500])
@pytest.mark.parametrize("calm_seconds", [0, 300])
def test_overload_that_the_nodes_caused_predicts_nothing(calm_seconds, static_watts):
    """The PDU shows 6% more than the nodes, as before one of them ignored its cap."""
    rack = Rack(ALLOWED._replace(static_watts=static_watts))
    rack.run(calm_seconds, 4000, static_watts + 240, is_cut=False)

    assert rack.overload(10_000, static_watts + 600) is None


@pytest.mark.parametrize(("before_watts", "later_watts"), [(0, 500), (1500, 1500)])
def test_new_or_large_surplus_is_a_load(before_watts, later_watts):
    rack = Rack()
    rack.run(1000, 4000, before_watts, is_cut=False)

    assert rack.overload(9700, later_watts) == 9700 + later_watts
