"""A policy or an administrator may hold a GPU below its maximum power limit.

Tests how many watts the node then asks its rack for.
"""

from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from esnode._aliases._retired.forecast import DemandCurve
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.plan.split import NodePart
from esnode.readings.limits import LimitRange

BUSY = DemandCurve.saturated(200, 700)
RARELY_BUSY = replace(
    BUSY,
    probabilities=tuple(0.01 for _ in BUSY.probabilities),
    values=tuple(0.01 * value for value in BUSY.values),
    likely_watts=200.0,
)


@pytest.mark.parametrize(("curve", "wants_all"), [(BUSY, True), (RARELY_BUSY, False)])
def test_held_gpu_asks_for_its_whole_range_only_if_it_is_busy(curve, wants_all):
    held = LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=450)
    part = NodePart(
        range=held,
        enforced_watts=450,
        demand_watts=curve.likely_watts,
        is_settable=True,
        curve=curve,
    )
    chassis = PowerDevices(settle_seconds=2, rest_watts=300).chassis
    devices = SimpleNamespace(parts=lambda: (part,), chassis=chassis, lowest_watts=550)

    demand = NodeDemandEstimator().demand(devices, 550, now=0.0, fair_watts=400)

    assert demand.maximum_watts > 200
    assert demand.demand_watts == (demand.maximum_watts if wants_all else 0)
