"""The agent survives NVML faults that are reported to have stopped other exporters."""

import time
from functools import partial
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import AgentProcess, wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, gpus, source, ups, wait_for_ups
from tests.support.harness.programs import write_program

pytestmark = pytest.mark.process

DRIVER_NOT_LOADED = 9
NOT_SUPPORTED = 3


@pytest.fixture
def library(tmp_path: Path) -> NvmlLibrary:
    return NvmlLibrary(tmp_path, gpu_count=3)


def is_reported(agent: AgentProcess, heat: float) -> bool:
    return heat in agent.samples("esnode_gpu_temperature_celsius").values()


@pytest.mark.slow
def test_gpu_hung_at_startup_does_not_block_the_others(
    library: NvmlLibrary, tmp_path: Path
) -> None:
    library.hang(1)

    with agent_over(library, tmp_path) as agent:
        wait_until(lambda: ups(agent) == {"0": True, "2": True}, seconds=30, why="the others")
        wait_until(lambda: agent.value("esnode_gpus_found") == 3, seconds=30, why="all are counted")
        wait_until(
            lambda: agent.value("esnode_gpus_lost") == 1, seconds=30, why="the hung GPU is lost"
        )

        library.resume(1)
        wait_for_ups(agent, True, True, True)


def test_hung_driver_init_affects_only_gpu_metrics(library: NvmlLibrary, tmp_path: Path) -> None:
    library.change({"hang.nvmlInit_v2": 1})

    with agent_over(library, tmp_path) as agent:
        wait_until(lambda: source(agent)["state"] == "stalled", seconds=30, why="it is said")
        assert agent.value("esnode_memory_available_bytes")
        assert agent.get("/healthz").status == 200
        agent.end()
        assert agent.process.returncode == 0


def test_driver_loaded_after_agent_start_is_detected(library: NvmlLibrary, tmp_path: Path) -> None:
    library.fail("nvmlInit_v2", DRIVER_NOT_LOADED)

    with agent_over(library, tmp_path) as agent:
        wait_until(lambda: "modprobe nvidia" in str(source(agent)["reason"]), seconds=30, why="why")

        library.fail("nvmlInit_v2", None)
        wait_for_ups(agent, True, True, True)


def test_a_driver_is_opened_once_and_not_for_each_reading(
    library: NvmlLibrary, tmp_path: Path
) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        library.fail("nvmlInit_v2", 999)  # a second initialization would now fail

        for heat in (50, 60, 70):
            library.change({"temperature.0": heat}, gpu=0)
            wait_until(partial(is_reported, agent, heat), seconds=30, why="a fresh reading")
        wait_for_ups(agent, True, True, True)


def test_slow_gpu_delays_only_itself_and_reports_errors(
    library: NvmlLibrary, tmp_path: Path
) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        library.change({"delay.nvmlDeviceGetUtilizationRates": 0.6, "ecc.1.0": 7}, gpu=1)

        def errors() -> list[float]:
            series = agent.samples("esnode_gpu_ecc_errors_total").items()
            return [v for k, v in series if uuid_of(1) in k and "uncorrected" in k and v]

        wait_until(lambda: errors() == [7], seconds=30, why="what it says late is served")

        def are_others_fresh():
            ages = agent.samples("esnode_gpu_reading_age_seconds")
            return all(age < 1.5 for labels, age in ages.items() if uuid_of(1) not in labels)

        wait_until(are_others_fresh, seconds=30, why="the other GPUs are fresh")


def test_an_agent_ends_at_once_while_gpus_hang(library: NvmlLibrary, tmp_path: Path) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        library.hang(0)
        library.hang(2)
        wait_for_ups(agent, False, True, False)

        agent.end()
        assert agent.process.returncode == 0


def test_an_agent_that_ends_closes_the_driver_itself(library: NvmlLibrary, tmp_path: Path) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        assert library.read("closed_by") is None

        agent.end()

    # The agent must shut NVML down itself: leaving that to the kernel has left GPUs hanging.
    assert library.read("closed_by") == str(agent.pid)


def test_unresponsive_gpu_is_logged_once(library: NvmlLibrary, tmp_path: Path) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        library.hang(1)
        wait_for_ups(agent, True, False, True)
        time.sleep(2)

        reported = [e for e in agent.events("state_changed") if uuid_of(1) in str(e["subject"])]
        assert [(e["after"], e["level"]) for e in reported] == [("stalled", "warning")]


def test_no_program_is_run_to_read_a_gpu(library: NvmlLibrary, tmp_path: Path) -> None:
    trace = tmp_path / "was-run"
    programs = tmp_path / "bin"
    programs.mkdir()
    write_program(programs, f"touch {trace}", "nvidia-smi")

    with agent_over(library, tmp_path, PATH=f"{programs}:/usr/bin:/bin") as agent:
        wait_for_ups(agent, True, True, True)
        time.sleep(1)

    assert not trace.exists()


def test_newly_supported_value_starts_being_served(library: NvmlLibrary, tmp_path: Path) -> None:
    library.fail("nvmlDeviceGetPcieReplayCounter", NOT_SUPPORTED, gpu=0)

    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)

        def is_served() -> bool:
            return uuid_of(0) in str(agent.samples("esnode_gpu_pcie_replays_total"))

        assert not is_served()
        library.fail("nvmlDeviceGetPcieReplayCounter", None, gpu=0)
        wait_until(is_served, seconds=40, why="it is asked for again")


def test_processes_that_an_old_driver_does_not_list_are_absent_with_the_reason(
    library: NvmlLibrary, tmp_path: Path
) -> None:
    for version in ("_v3", "_v2", ""):
        library.fail(f"nvmlDeviceGetComputeRunningProcesses{version}", 13, gpu=0)

    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        absent = gpus(agent)["0"]["absent"]
        assert isinstance(absent, list)
        reasons = {one["what"]: one["reason"] for one in absent}
        assert "FUNCTION_NOT_FOUND (13)" in reasons["processes.compute"]
        assert uuid_of(0) not in str(agent.samples("esnode_gpu_processes"))


def test_lost_and_hung_gpus_do_not_block_the_others(library: NvmlLibrary, tmp_path: Path) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True, True)
        library.hang(0)
        library.lose(1)
        wait_for_ups(agent, False, False, True)

        for heat in (50, 60, 70):
            library.change({"temperature.0": heat}, gpu=2)
            wait_until(partial(is_reported, agent, heat), seconds=30, why="a fresh reading")

        library.resume(0)
        library.find(1)
        wait_for_ups(agent, True, True, True, seconds=30)
