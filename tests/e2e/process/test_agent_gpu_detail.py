"""A real agent serves NVLink, activity and MIG metrics, even while a device's calls hang."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import AgentProcess, wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, gpus, wait_for_ups

pytestmark = pytest.mark.process


@pytest.fixture
def library(tmp_path: Path) -> NvmlLibrary:
    library = NvmlLibrary(tmp_path, gpu_count=2)
    library.change({"gpu.gpm": 1, "gpu.gpm.1": 50.0, "gpu.gpm.2": 43.5, "gpu.gpm.20": 2.0})
    library.change({"gpu.gpm.21": 4.0, "gpu.field.138.3": 2**40})
    return library


@pytest.fixture
def agent(library: NvmlLibrary, tmp_path: Path) -> Iterator[AgentProcess]:
    flags = ("--gpu-detail-interval=300ms", "--metrics-per-link=true")
    with agent_over(library, tmp_path, *flags) as agent:
        wait_for_ups(agent, True, True)
        yield agent


def test_links_and_activity_are_served(agent: AgentProcess) -> None:
    wait_until(
        lambda: str(agent.samples("esnode_gpu_activity_ratio")).count('unit="sm"') == 2,
        seconds=30,
        why="two slow readings of each GPU",
    )

    activity = agent.samples("esnode_gpu_activity_ratio")
    sent = agent.samples("esnode_gpu_nvlink_tx_bytes_total")
    rates = agent.samples("esnode_gpu_pcie_tx_bytes_per_second")
    assert [value for name, value in activity.items() if 'unit="sm"' in name] == [0.435, 0.435]
    assert len(sent) == 36
    assert max(sent.values()) == 2**50
    assert set(rates.values()) == {2.0 * 2**20}


def test_mig_gpu_reports_its_instances(agent: AgentProcess, library: NvmlLibrary) -> None:
    library.switch_mig_on(0, 3, 1)

    wait_until(lambda: gpus(agent)["0"]["mig_tree"], seconds=30, why="its instances")

    tree = gpus(agent)["0"]["mig_tree"]
    assert isinstance(tree, list)
    assert [(one["profile"], one["placement"]) for one in tree] == [
        ("3g.40gb", "0:4"),
        ("1g.10gb", "4:1"),
    ]
    assert gpus(agent)["1"]["mig_tree"] is None
    assert len(agent.samples("esnode_gpu_mig_info")) == 2


def test_slow_mig_query_does_not_delay_gpu_startup(library: NvmlLibrary, tmp_path: Path) -> None:
    for gpu in (0, 1):
        library.switch_mig_on(gpu, *[1] * 7)
    slow = "hang.nvmlDeviceGetMigDeviceHandleByIndex"
    library.change({slow: 1})

    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True)
        assert not agent.samples("esnode_gpu_mig_info")

        library.change({slow: None})
        wait_until(
            lambda: len(agent.samples("esnode_gpu_mig_info")) == 14, seconds=20, why="instances"
        )


def test_hung_detail_read_does_not_block_other_metrics(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    wait_until(lambda: gpus(agent)["0"]["nvlink"], seconds=30, why="its links")

    library.hang(0, "nvmlGpmSampleGet")
    wait_until(lambda: gpus(agent)["0"]["nvlink"] is None, seconds=30, why="links that are old")

    library.change({"temperature.0": 71}, gpu=0)
    heat = "esnode_gpu_temperature_celsius"
    wait_until(lambda: 71 in agent.samples(heat).values(), seconds=30, why="its heat")
    assert gpus(agent)["1"]["nvlink"] is not None
    (stuck,) = (
        one
        for one in agent.status()["sources"]  # type: ignore[attr-defined]  # a list
        if one["collector"] == "gpu_detail" and one["target"] == uuid_of(0)
    )
    assert stuck["state"] == "stalled"

    library.resume(0, "nvmlGpmSampleGet")
    wait_until(lambda: gpus(agent)["0"]["nvlink"], seconds=30, why="its links again")
