"""The agent needs no restart when the NVML driver hangs, loses GPUs, or is reloaded or upgraded.

The driver is `tests/support/fakes/nvml_library`, which the tests change while the agent runs.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import UNSUPPORTED, NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import AgentProcess, wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, gpus, source, ups, wait_for_ups

pytestmark = pytest.mark.process


@pytest.fixture
def library(tmp_path: Path) -> NvmlLibrary:
    return NvmlLibrary(tmp_path, gpu_count=3)


@pytest.fixture
def agent(library: NvmlLibrary, tmp_path: Path) -> Iterator[AgentProcess]:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        yield agent


def of_gpu(agent: AgentProcess, name: str, gpu: int) -> float | None:
    """Return the value of a metric that has one series per GPU."""
    found = [v for k, v in agent.samples(f"esnode_gpu_{name}").items() if uuid_of(gpu) in k]
    return found[0] if found else None


def test_driver_changes_are_served_promptly(agent: AgentProcess, library: NvmlLibrary) -> None:
    library.change({"field.186": 412_000, "field.185": 398_500, "temperature.0": 71}, gpu=1)

    wait_until(lambda: of_gpu(agent, "temperature_celsius", 1) == 71, seconds=30, why="its heat")
    wait_until(
        lambda: 398.5 in agent.samples("esnode_gpu_power_watts").values(),
        seconds=30,
        why="its draw",
    )
    assert of_gpu(agent, "temperature_celsius", 0) == 41


def test_a_gpu_that_hangs_is_down_and_the_others_stay_fresh(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    library.hang(1, "nvmlDeviceGetUtilizationRates")

    wait_for_ups(agent, True, False, True)
    library.change({"temperature.0": 55}, gpu=2)
    wait_until(
        lambda: of_gpu(agent, "temperature_celsius", 2) == 55, seconds=30, why="fresh values"
    )
    assert "no response" in str(gpus(agent)["1"]["reason"])
    assert agent.get("/healthz").status == 200
    assert of_gpu(agent, "temperature_celsius", 1) is None

    library.resume(1, "nvmlDeviceGetUtilizationRates")
    wait_for_ups(agent, True, True, True)


def test_a_gpu_off_the_bus_is_counted_and_found_again(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    library.lose(0)

    wait_for_ups(agent, False, True, True)
    wait_until(lambda: agent.value("esnode_gpus_lost") == 1, seconds=30, why="one is lost")
    assert agent.value("esnode_gpus_found") == 3
    assert "GPU_IS_LOST" in str(gpus(agent)["0"]["reason"])

    library.find(0)
    wait_for_ups(agent, True, True, True)
    wait_until(lambda: agent.value("esnode_gpus_lost") == 0, seconds=30, why="none is lost")


def test_a_reloaded_driver_is_reopened(agent: AgentProcess, library: NvmlLibrary) -> None:
    library.reload()
    library.change({"temperature.0": 33}, gpu=0)

    wait_until(lambda: of_gpu(agent, "temperature_celsius", 0) == 33, seconds=30, why="new handles")
    wait_for_ups(agent, True, True, True)


def test_a_driver_mismatch_shows_both_versions_until_the_module_is_loaded(
    library: NvmlLibrary, tmp_path: Path
) -> None:
    procfs = tmp_path / "proc"
    (procfs / "driver/nvidia").mkdir(parents=True)
    for entry in Path("/proc").iterdir():
        if not (procfs / entry.name).exists():
            (procfs / entry.name).symlink_to(entry)
    module = "NVRM version: NVIDIA UNIX x86_64 Kernel Module  590.48.01  Tue Jun  6 2026\n"
    (procfs / "driver/nvidia/version").write_text(module)
    library.install("595.10")

    with agent_over(library, tmp_path, f"--procfs-path={procfs}") as agent:
        wait_until(lambda: source(agent)["state"] == "failed", seconds=30, why="a mismatch")
        reason = str(source(agent)["reason"])
        assert reason.startswith("driver mismatch")
        assert "library 13.595.10, module 590.48.01" in reason
        assert agent.value("esnode_memory_available_bytes")

        library.load_module("595.10")
        wait_for_ups(agent, True, True, True)


def test_enabling_mig_is_reported_and_utilization_is_absent(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    library.switch_mig_on(1, 3, 2, 1)

    wait_until(lambda: of_gpu(agent, "mig_enabled", 1) == 1, seconds=30, why="MIG is on")
    wait_until(
        lambda: of_gpu(agent, "utilization_ratio", 1) is None, seconds=30, why="no utilization"
    )
    assert of_gpu(agent, "utilization_ratio", 0) == 0
    assert ups(agent) == {"0": True, "1": True, "2": True}

    library.switch_mig_off(1)
    wait_until(lambda: of_gpu(agent, "mig_enabled", 1) == 0, seconds=30, why="MIG is off")
    assert ups(agent) == {"0": True, "1": True, "2": True}


def test_an_unbound_gpu_is_no_longer_counted_and_one_bound_again_is(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    library.bind(0, 2)

    wait_for_ups(agent, True, True)
    wait_until(lambda: agent.value("esnode_gpus_found") == 2, seconds=30, why="two are left")
    assert of_gpu(agent, "temperature_celsius", 1) is None
    assert of_gpu(agent, "temperature_celsius", 2) == 41

    library.bind(0, 1, 2)
    wait_for_ups(agent, True, True, True)


def test_persistence_mode_off_is_warned_about_once(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    library.change({"persistence_mode": 0}, gpu=1)

    def warnings() -> list[dict[str, object]]:
        return [e for e in agent.events("state_changed") if "persistence" in str(e["subject"])]

    wait_until(warnings, seconds=30, why="a warning")
    assert warnings()[0]["level"] == "warning"
    assert uuid_of(1) in str(warnings()[0]["subject"])
    assert "nvidia-smi -pm 1" in str(warnings()[0]["detail"])
    assert of_gpu(agent, "persistence_enabled", 1) == 0
    assert len(warnings()) == 1


def test_failing_value_omits_only_its_own_series(agent: AgentProcess, library: NvmlLibrary) -> None:
    library.fail("nvmlDeviceGetPcieReplayCounter", 999, gpu=0)
    library.change({"clock.1": UNSUPPORTED}, gpu=0)

    wait_until(lambda: of_gpu(agent, "pcie_replays_total", 0) is None, seconds=30, why="no series")
    assert of_gpu(agent, "pcie_replays_total", 1) == 9
    assert of_gpu(agent, "temperature_celsius", 0) == 41
    absent = gpus(agent)["0"]["absent"]
    assert isinstance(absent, list)
    assert any("UNKNOWN (999)" in one["reason"] for one in absent)


def test_without_gpu_collection_the_library_is_not_even_loaded(
    library: NvmlLibrary, tmp_path: Path
) -> None:
    with agent_over(library, tmp_path, "--enable-gpu=false") as agent:
        assert agent.status()["gpus"] == []
        assert "libnvidia-ml" not in Path(f"/proc/{agent.pid}/maps").read_text()
