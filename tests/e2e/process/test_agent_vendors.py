"""A real agent on a machine with cards of AMD and Intel, laid out as files."""

from pathlib import Path

import pytest

from tests.support.builders.drm_trees import write_amd, write_xe
from tests.support.builders.host_trees import write_tree
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

pytestmark = pytest.mark.process


def test_amd_and_intel_gpus_are_served_and_unbound_gpu_is_reported(tmp_path: Path) -> None:
    device = write_amd(tmp_path, 0)
    write_amd(tmp_path, 1)
    write_xe(tmp_path, 2)
    flags = (f"--sysfs-path={tmp_path}/sys", "--scrape-interval=200ms")
    with running_agent(tmp_path / "agent", *flags) as agent:
        wait_until(
            lambda: len(agent.samples("esnode_gpu_power_limit_watts")) == 3, seconds=20, why="GPUs"
        )
        drivers = "".join(agent.samples("esnode_gpu_driver_info"))
        assert 'driver="amdgpu"' in drivers
        assert 'driver="intel"' in drivers

        write_tree(device, {"gpu_busy_percent": "90\n"})
        wait_until(
            lambda: 0.9 in agent.samples("esnode_gpu_utilization_ratio").values(),
            seconds=30,
            why="its load",
        )
        device.parent.rename(tmp_path / "unbound")
        wait_until(lambda: agent.value("esnode_gpus_lost") == 1, seconds=30, why="it is missed")

        assert sorted(agent.samples("esnode_gpu_up").values()) == [0, 1, 1]
        assert agent.value("esnode_gpus_found") == 3
        shown = run_esnode(
            agent.state_dir, f"--agent=http://{agent.address.split('//')[-1]}", "status"
        )
        assert "no longer has a driver" in shown.stdout
        assert shown.returncode == 1


def test_diagnostics_names_the_cards(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)

    done = run_esnode(tmp_path, f"--sysfs-path={tmp_path}/sys", "diagnostics")

    assert "amdgpu at 0000:10:00.0" in done.stdout
    assert "GPU-e0880c05003c3240" in done.stdout
