"""In a large cluster, a rack gossips its readings only rarely, but a change in its protection at
once.
"""

import pytest

from cluster.status.model import RackBudgetSummary, RackState, Total
from cluster.status.summary_pace import SummaryPace


@pytest.mark.parametrize(("racks", "times"), [(3, list(range(0, 200, 5))), (800, [0, 100, 130])])
def test_large_cluster_gets_readings_seldom_and_a_new_grade_at_once(racks, times):
    def rack_at(now):
        power = RackBudgetSummary(budget_watts=9000, grade="A" if now < 130 else "C")
        return RackState(rack="r01", power=power, power_draw_watts=Total(value=5000 + now))

    pace = SummaryPace()

    assert [now for now in range(0, 200, 5) if pace.take_turn(rack_at(now), racks, now)] == times
