"""A policy or an administrator may hold a GPU below its maximum power limit.

Tests how many watts the node then asks its rack for.
"""

from types import SimpleNamespace

import pytest

from esnode.model.readings.limits import LimitRange
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.plan.split import NodePart


@pytest.mark.parametrize(("demand_watts", "wants_all"), [(700, True), (200, False)])
def test_held_gpu_asks_for_its_whole_range_only_if_it_is_busy(demand_watts, wants_all):
    held = LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=450)
    part = NodePart(
        range=held,
        enforced_watts=450,
        demand_watts=demand_watts,
        is_settable=True,
    )
    chassis = PowerDevices(settle_seconds=2, rest_watts=300).chassis
    devices = SimpleNamespace(parts=lambda: (part,), chassis=chassis, lowest_watts=550)

    demand = NodeDemandEstimator().demand(devices, 550, now=0.0, fair_watts=400)

    assert demand.maximum_watts > 200
    assert demand.demand_watts == (demand.maximum_watts if wants_all else 0)
