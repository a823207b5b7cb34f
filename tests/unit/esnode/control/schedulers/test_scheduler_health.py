"""A hot GPU that stops giving readings keeps its node drained in the scheduler until it is
replaced.
"""

from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from cluster.migration.causes import Cause
from esnode.config import Config
from esnode.control.conditions import ConditionMonitor
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.cooling.policy import SavedGpuThermalState
from esnode.control.schedulers.decisions import drain_reason
from esnode.control.schedulers.health import NodeHealth
from tests.support.builders.snapshots import rich_snapshot


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_hot_gpu_without_readings_keeps_the_node_drained_until_it_is_replaced(is_replaced):
    snapshot = rich_snapshot()
    first = snapshot.gpus[0]
    cool = replace(first, reading=replace(first.reading, throttle_reasons=()))
    silent = replace(cool, uuid="GPU-old", reading=None)
    snapshot = replace(snapshot, gpus=(cool,) if is_replaced else (cool, silent))
    saved = SavedGpuThermalState(
        gpu=silent.uuid, level="severe", ceiling_watts=300, flap_count=1, left_age_seconds=0,
        penalty_seconds=0,
    )  # fmt: skip
    heat = ThermalMonitor(str, print)
    heat.restore([saved])
    heat.tick(snapshot, 1.0)
    peers = SimpleNamespace(own=lambda: None, others=list, steady_seconds=float, why_not_now=str)
    monitor = ConditionMonitor(
        peers=peers,
        heat=heat,
        power=SimpleNamespace(governor=None, host=None, gate=SimpleNamespace(is_open=True)),
        work=SimpleNamespace(snapshot=None),
        clock=float,
    )
    executor = SimpleNamespace(now=1.0)
    health = NodeHealth(SimpleNamespace(config=Config(), monitor=monitor, executor=executor))

    health.observe(snapshot, Cause.HEAT)

    assert (drain_reason(health.conditions, Cause.HEAT) is None) is is_replaced
