"""A PDU's currents count as stuck if they stay constant while the nodes' draw changes.

The exception is a PDU that feeds only standby power supplies, which draw almost nothing.
"""

from types import SimpleNamespace

import pytest

from esnode.model.readings.currents import CircuitCurrent, MeterCurrents
from esnode.power.measure.external_meters.current_reports import CurrentReporter, decode_currents
from tests.support.builders.current_reports import meter_report


@pytest.mark.parametrize(("watts", "amperes", "is_stuck"), [(100, 0.8, False), (4000, 11, True)])
def test_constant_currents_while_the_draw_rises_fivefold(watts, amperes, is_stuck):
    reporter = CurrentReporter()
    currents = MeterCurrents(circuits=(CircuitCurrent(circuit="l1", amperes=amperes),))
    status = SimpleNamespace(id="b", role="rack", currents=currents)
    for now in range(60):
        nodes_watts = 8000 if now < 10 else 40_000
        rack = SimpleNamespace(nodes_watts=nodes_watts, nodes_missing_count=0, meters=("a", "b"))
        (report,) = reporter.add([meter_report("b", {}, watts=watts)], [status], rack, now)

    assert decode_currents(report.currents).is_stuck == is_stuck
