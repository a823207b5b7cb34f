"""Starting the systemd unit of NVIDIA's Fabric Manager neither ends a real alarm nor raises a false
one.
"""

import pytest

from esnode.telemetry.collectors.systemd import UnitsCollector
from tests.unit.esnode.agent.test_fabric_manager import (
    FAILED,
    QUEUED,
    RUNNING,
    STARTING,
    systemctl,
    tick,
)
from tests.unit.esnode.agent.test_gpu_fault_effects import effects, fabric, make_agent

STOPPED = "loaded inactive dead"


def observe(agent, columns, seconds):
    """For `seconds`, give the agent readings of a GPU that has not yet registered with Fabric
    Manager.

    They come every 10 s, so that the agent's list of systemd units stays fresh.
    """
    for _ in range(seconds // 10):
        tick(agent, columns, seconds=10, has_nvswitches=False, **fabric("in_progress"))
        assert agent.snapshot.units is not None


@pytest.mark.parametrize("before", [RUNNING, STOPPED])
def test_restart_does_not_end_the_alarm_of_an_overdue_gpu(tmp_path, before):
    agent = make_agent(tmp_path)

    for columns in (before, STARTING, STARTING, RUNNING):
        observe(agent, columns, 100)
        assert effects(agent)["alerts"] == {"fabric_not_ready"}

    tick(agent, RUNNING, **fabric("completed", "success"))
    assert not effects(agent)["alerts"]


@pytest.mark.parametrize(
    "states", [(RUNNING, RUNNING), (FAILED, STARTING)], ids=["runs", "crashes"]
)
def test_grace_period_ends_after_a_slow_start(tmp_path, states):
    agent = make_agent(tmp_path)
    observe(agent, STARTING, 300)
    assert not effects(agent)["alerts"]

    for columns in states:
        observe(agent, columns, 50)

    assert effects(agent)["alerts"] == {"fabric_not_ready"}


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
