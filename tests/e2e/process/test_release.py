"""`esnode release` closes the GPUs, reports whether that succeeded, and opens them again later.

The agent has a private /dev with NVIDIA's device names, so `/proc` lists its open files as it would
on a machine with GPUs.
"""

import re
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import (
    AgentProcess,
    clean_environment,
    esnode_command,
    needs_root,
    private_mounts,
    run_esnode,
    wait_until,
)
from tests.support.harness.hardware.nvml_agents import agent_over, gpus, source, wait_for_ups
from tests.support.harness.views.suggested_commands import printed_command

pytestmark = [pytest.mark.process, needs_root]


def own_devices(folder: Path) -> tuple[str, ...]:
    """Return a command prefix that provides a private /dev with NVIDIA's device files."""
    devices = folder / "dev"
    devices.mkdir()
    return private_mounts(
        f"mount -t tmpfs none {devices}"
        f" && cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom {devices}"
        f" && touch {devices}/nvidiactl {devices}/nvidia0 {devices}/nvidia1"
        f" && mount --move {devices} /dev"
    )


@pytest.fixture
def library(tmp_path: Path) -> NvmlLibrary:
    library = NvmlLibrary(tmp_path)
    library.change({"device_folder": "/dev"})
    return library


@pytest.fixture
def agent(library: NvmlLibrary, tmp_path: Path) -> Iterator[AgentProcess]:
    with agent_over(library, tmp_path, within=own_devices(tmp_path)) as agent:
        wait_for_ups(agent, True, True)
        wait_until(lambda: len(open_files(agent)) == 3, seconds=30, why="all are open")
        yield agent


def open_files(agent: AgentProcess) -> set[str]:
    """The GPUs' device files that the agent has open."""
    names = set()
    for link in Path(f"/proc/{agent.pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # collectors open and close files all the time
            names.add(link.readlink().name)
    return {name for name in names if name.startswith("nvidia")}


def in_agent_mounts(agent: AgentProcess, *command: str) -> list[str]:
    """Return a command line that runs `command` in the agent's mount namespace."""
    return ["nsenter", f"--target={agent.pid}", "--mount", *command]


def release(agent: AgentProcess, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        in_agent_mounts(
            agent, *esnode_command("release", f"--state-dir={agent.state_dir}", *arguments)
        ),
        cwd=agent.state_dir,
        env=clean_environment(agent.state_dir),
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )


def esnode(agent: AgentProcess, *arguments: str) -> str:
    done = run_esnode(agent.state_dir, f"--state-dir={agent.state_dir}", *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_release_closes_all_gpus_until_resume(agent: AgentProcess) -> None:
    done = release(agent)

    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(
        "released: the agent has no GPU open, until `esnode release --resume`\n"
    )
    assert open_files(agent) == set()
    wait_for_ups(agent, False, False)
    wait_until(lambda: source(agent)["state"] == "failed", seconds=30, why="the next discovery")
    assert "released by an operator;" in str(source(agent)["reason"])
    wait_until(
        lambda: "released by an operator;" in str(gpus(agent)["0"]["reason"]),
        seconds=30,
        why="the GPU's reason",
    )
    assert agent.value("esnode_memory_available_bytes")
    assert open_files(agent) == set()

    done = release(agent, *printed_command(done.stdout, "release").split()[1:])

    assert (done.returncode, done.stdout) == (0, "the agent is reopening the GPUs\n")
    wait_for_ups(agent, True, True)


def test_release_ends_automatically_after_its_duration(agent: AgentProcess) -> None:
    done = release(agent, "--for", "3s")

    # The output shows the remaining time, which is shorter on a slow machine.
    assert re.match("released: the agent has no GPU open, for [0-3] s\\n", done.stdout), done.stdout
    assert open_files(agent) == set()
    wait_for_ups(agent, True, True)


@pytest.mark.slow
def test_release_survives_an_agent_restart(library: NvmlLibrary, tmp_path: Path) -> None:
    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True)
        assert release(agent).returncode == 0
        agent.end()

    with agent_over(library, tmp_path) as agent:
        wait_until(lambda: source(agent)["state"] == "failed", seconds=30, why="it says why")
        assert "released by an operator;" in str(source(agent)["reason"])
        assert "libnvidia-ml" not in Path(f"/proc/{agent.pid}/maps").read_text()

        assert release(agent, "--resume").returncode == 0
        wait_for_ups(agent, True, True)
        agent.end()

    with agent_over(library, tmp_path) as agent:
        wait_for_ups(agent, True, True)


@pytest.mark.slow
def test_driver_upgrade_during_release_needs_no_restart(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    for version in ("595.10", "600.20"):
        assert release(agent).returncode == 0
        library.install(version)
        library.load_module(version)
        assert release(agent, "--resume").returncode == 0

        wait_for_ups(agent, True, True)
        both = f'driver_version="{version}",library_version="13.{version}"'
        wait_until(
            lambda both=both: both in str(agent.samples("esnode_gpu_driver_info")),
            seconds=30,
            why="the upgraded driver and its library",
        )


def test_release_reports_a_gpu_held_open_by_a_hung_call(
    agent: AgentProcess, library: NvmlLibrary
) -> None:
    library.hang(1, "nvmlDeviceGetUtilizationRates")
    wait_for_ups(agent, True, False)

    done = release(agent)

    assert done.returncode == 1
    assert done.stdout.startswith("NOT released yet: the agent still has /dev/nvidia0, ")
    assert open_files(agent)

    library.resume(1, "nvmlDeviceGetUtilizationRates")
    wait_until(lambda: not open_files(agent), seconds=30, why="the call is back, all is closed")


def test_release_lists_other_processes_with_gpus_open(agent: AgentProcess) -> None:
    holder = subprocess.Popen(in_agent_mounts(agent, "sh", "-c", "exec sleep 60 9</dev/nvidia0"))
    try:
        wait_until(
            lambda: b"sleep" in Path(f"/proc/{holder.pid}/comm").read_bytes(),
            seconds=30,
            why="somebody has a GPU open",
        )
        done = release(agent)
    finally:
        holder.kill()
        holder.wait()

    assert done.returncode == 0
    assert "other processes have GPUs open, so the driver cannot be unloaded yet:" in done.stdout
    assert f"  pid {holder.pid:<8} sleep\n" in done.stdout


def test_invalid_duration_gives_one_line_error(agent: AgentProcess) -> None:
    done = release(agent, "--for", "soon")

    assert done.returncode == 2
    assert done.stderr.count("\n") == 1
    assert "--for: 'soon'" in done.stderr
    assert len(open_files(agent)) == 3


def test_a_configuration_without_gpus_closes_them_all(library: NvmlLibrary, tmp_path: Path) -> None:
    import signal

    file = tmp_path / "esnode.toml"
    file.write_text("enable_gpu = true\n")
    flags = f"--config={file}"
    with agent_over(library, tmp_path, flags, within=own_devices(tmp_path)) as agent:
        wait_for_ups(agent, True, True)
        file.write_text("enable_gpu = false\n")
        agent.process.send_signal(signal.SIGHUP)

        agent.wait_for_event("reload_applied")
        wait_until(lambda: not open_files(agent), seconds=30, why="nothing is open")


@pytest.mark.slow
def test_job_waits_until_released_gpus_are_resumed(agent: AgentProcess) -> None:
    assert release(agent).returncode == 0
    wait_for_ups(agent, False, False)

    def jobs() -> str:
        return esnode(agent, "job", "list", "--all")

    esnode(agent, "job", "submit", "--name", "waits", "--gpus", "1", "--", "true")
    wait_until(
        lambda: "2 are not responding" in jobs(), seconds=30, why="it says what it waits for"
    )

    assert release(agent, "--resume").returncode == 0
    wait_until(lambda: "succeeded" in jobs(), seconds=20, why="it runs")
