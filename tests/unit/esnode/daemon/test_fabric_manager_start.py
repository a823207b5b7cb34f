"""A start of Fabric Manager's unit neither ends a real alarm nor raises a false one."""

import pytest

from esnode.telemetry.collectors.systemd import UnitsCollector
from tests.unit.esnode.daemon.test_fabric_manager import QUEUED, RUNNING, STARTING, systemctl, tick
from tests.unit.esnode.daemon.test_gpu_fault_effects import effects, fabric, make_agent

STOPPED = "loaded inactive dead"


@pytest.mark.parametrize("before", [RUNNING, STOPPED])
def test_restart_does_not_end_the_alarm_of_an_overdue_gpu(tmp_path, before):
    agent = make_agent(tmp_path)
    tick(agent, before, **fabric("in_progress"))

    for columns in (before, STARTING, STARTING, RUNNING):
        tick(agent, columns, seconds=100, **fabric("in_progress"))
        assert effects(agent)["alerts"] == {"fabric_not_ready"}

    tick(agent, RUNNING, **fabric("completed", "success"))
    assert not effects(agent)["alerts"]


@pytest.mark.parametrize(
    ("columns", "program", "state"),
    [
        (QUEUED, "nv-fabricmanage", None),
        (QUEUED, "bash", "starting"),
        (STARTING, "nv-fabricmanage", "starting"),
    ],
    ids=["another one runs", "none runs", "the unit's own runs"],
)
def test_fabric_manager_elsewhere_stands_in_for_a_queued_unit(tmp_path, columns, program, state):
    (tmp_path / "driver/nvidia-nvswitch/devices/0000:c4:00.0").mkdir(parents=True)
    (tmp_path / "42").mkdir()
    (tmp_path / "42/comm").write_text(f"{program}\n")
    collector = UnitsCollector(run=systemctl(lambda: columns), procfs=str(tmp_path))

    assert [collector.read().fabric_manager for _ in range(3)] == ["starting", state, state]
