"""Rack power control in simulations with a slow disk, a slow or stalled driver, or misleading power
readings.
"""

import pytest

from simulations.power.defects import KINDS, STALL
from tests.support.harness.power.demand_racks import STATIC_WATTS, rack_of


@pytest.mark.parametrize("kind", KINDS)
def test_defective_node_regains_its_static_limits_without_alarms(tmp_path, kind):
    rack, node = rack_of(tmp_path, lambda at: [70 if at < 15 else 700, 700, 700, 700])
    node.machine.defects.active.add(kind)

    for at in range(11, 80):
        rack.world.run_until(at)
        assert node._link.actuator.view(node.now).is_gate_open

    assert min(node.gpus.limits_watts) >= STATIC_WATTS - 15
    assert not node.alarms


def test_stalled_driver_is_no_refusal_and_keeps_its_limits(tmp_path):
    rack, node = rack_of(tmp_path, lambda at: [700] * 4)
    rack.world.run_until(30)
    limits = list(node.gpus.limits_watts)
    node.machine.defects.active.add(STALL)
    rack.world.at(60, node.machine.defects.active.clear)

    for at in range(31, 66):
        rack.world.run_until(at)
        assert not node._link.actuator.is_refusing
        assert node.gpus.limits_watts == limits
        assert not (35 < at < 60 and node._link.actuator.view(node.now).is_gate_open)

    assert node._link.actuator.view(node.now).is_gate_open


def test_polls_slow_down_until_a_burst(tmp_path):
    rack, node = rack_of(tmp_path, lambda at: [70 if at < 40 else 700, 70, 700, 700])
    rack.world.run_until(35)
    assert node._link.poll_delay_seconds

    while node.gpus._demand()[0] == 70:
        rack.world.run_until(rack.world.now + 0.1)
    rack.world.run_until(rack.world.now + 1.1)

    assert not node._link.poll_delay_seconds


def test_very_slow_driver_gets_static_limits_until_it_recovers(tmp_path, monkeypatch):
    monkeypatch.setattr("simulations.power.defects._READ_SECONDS", 0.09)
    rack, node = rack_of(tmp_path, lambda at: [700, 70, 700, 700])
    node.machine.defects.active.add("slow-driver")
    rack.world.run_until(50)
    assert node.gpus.limits_watts == pytest.approx([STATIC_WATTS] * 2, abs=15)
    assert "too slowly" in node.alarms[-1]

    node.machine.defects.active.clear()
    rack.world.run_until(70)

    assert node.gpus.limits_watts[0] > STATIC_WATTS > node.gpus.limits_watts[1]


def test_very_slow_driver_keeps_the_gate_open_under_a_steady_load(tmp_path, monkeypatch):
    monkeypatch.setattr("simulations.power.defects._READ_SECONDS", 0.12)
    rack, node = rack_of(tmp_path, lambda at: [700] * 4)
    node.machine.defects.active.add("slow-driver")

    for tenths in range(300, 600):
        rack.world.run_until(tenths / 10)
        assert node._link.actuator.view(node.now).is_gate_open


def test_slow_polls_during_writes_start_the_fallback(tmp_path, monkeypatch):
    monkeypatch.setattr("simulations.power.defects._READ_SECONDS", 0.16)
    rack, node = rack_of(tmp_path, lambda at: [700 if at % 6 < 3 else 70, 70, 700, 700])
    node.machine.defects.active.add("slow-driver")
    rack.world.run_until(17)

    assert node._link.writer.devices.policy.is_static
