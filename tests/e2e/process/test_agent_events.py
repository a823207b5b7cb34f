"""Real agents count each event from the GPU driver or the kernel log once, even across restarts."""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import XID_EVENT, NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import AgentProcess, run_esnode, running_agent, wait_until
from tests.support.harness.hardware.nvml_agents import agent_over, wait_for_ups

SIMULATED = ("--hardware", "simulated:h100x2", "--scrape-interval", "200ms")
ADDRESS = "0000:f1:00"
"""The PCI address of a GPU that the driver does not list."""

pytestmark = pytest.mark.process


def xid_line(code: int, seconds: float) -> str:
    return f"[{seconds:12.6f}] NVRM: Xid (PCI:{ADDRESS}): {code}, pid=7, name=train, it failed\n"


def events(agent: AgentProcess) -> list[dict[str, object]]:
    listed = agent.get("/v1/events").json()["events"]
    assert isinstance(listed, list)
    return listed


def xids(agent: AgentProcess) -> dict[tuple[str, str], float]:
    """Return the Xid counters, by GPU UUID and Xid number."""
    found = {}
    for line in agent.get("/metrics").text.splitlines():
        if line.startswith("esnode_gpu_xid_errors_total{"):
            labels, value = line.removeprefix("esnode_gpu_xid_errors_total{").split("} ")
            uuid, xid = (part.split('"')[1] for part in labels.split(","))
            found[uuid, xid] = float(value)
    return found


@contextmanager
def simulated_agent(folder: Path, log: Path) -> Iterator[AgentProcess]:
    with running_agent(folder, *SIMULATED, "--kernel-log-path", str(log)) as agent:
        yield agent


@pytest.mark.slow
def test_kernel_events_logged_while_agent_was_down_are_counted_once(tmp_path: Path) -> None:
    log = tmp_path / "kern.log"
    log.write_text(xid_line(31, 5.0))
    first, again = (ADDRESS, "31"), (ADDRESS, "119")

    with simulated_agent(tmp_path, log) as agent:
        wait_until(lambda: xids(agent) == {first: 1}, seconds=30, why="the first is counted")
        agent.process.send_signal(signal.SIGKILL)
        agent.process.wait()
    with log.open("a") as file:
        file.write(
            xid_line(119, 60.0) + "junk \x00\xff\n" + xid_line(119, 61.0) + xid_line(31, 90.0)
        )
    for _ in range(2):
        with simulated_agent(tmp_path, log) as agent:
            wait_until(lambda: xids(agent).get(again) == 2, seconds=30, why="the others as well")
            assert xids(agent) == {first: 2, again: 2}
            assert [event["id"] for event in events(agent)] == [1, 2, 3]


def test_driver_and_kernel_reports_merge_into_one_fault(tmp_path: Path) -> None:
    log = tmp_path / "kern.log"
    log.touch()
    library = NvmlLibrary(tmp_path)
    with agent_over(library, tmp_path, "--kernel-log-path", str(log)) as agent:
        wait_for_ups(agent, True, True)
        wait_until(lambda: is_listening(agent), seconds=30, why="the driver is listened to")

        library.happen(0, XID_EVENT, 119)
        log.write_text("NVRM: Xid (PCI:0000:01:00): 119, pid=7, name=train, Timeout after 6s\n")
        wait_until(lambda: len(sources(agent)) == 2, seconds=30, why="both have told")

        (event,) = events(agent)
        assert (event["gpu"], event["count"]) == (uuid_of(0), 1)
        assert (event["process"], event["severity"]) == ("train (pid 7)", "fatal")
        wait_until(lambda: xids(agent) == {(uuid_of(0), "119"): 1}, seconds=30, why="once")
        wait_until(lambda: flags(agent) == [("gpu_fault", uuid_of(0))], seconds=30, why="a flag")


def is_listening(agent: AgentProcess) -> bool:
    listed = agent.status()["sources"]
    assert isinstance(listed, list)
    return any(one["collector"] == "gpu_events" and one["state"] == "ok" for one in listed)


def flags(agent: AgentProcess) -> list[tuple[str, str]]:
    listed = agent.status()["degradation_flags"]
    assert isinstance(listed, list)
    return [(flag["kind"], flag["subject"]) for flag in listed]


def sources(agent: AgentProcess) -> list[str]:
    return [source for event in events(agent) for source in event["sources"]]  # type: ignore[attr-defined]


@pytest.mark.slow
def test_injected_fault_is_reported_with_advice(tmp_path: Path) -> None:
    log = tmp_path / "kern.log"
    log.touch()
    with simulated_agent(tmp_path, log) as agent:
        wait_until(lambda: is_listening(agent), seconds=30, why="the machine is listened to")
        machine = str(agent.state_dir / "simulated-hardware.json")

        run_esnode(tmp_path, "simulated", "fault", "--path", machine, "1", "xid", "79")
        wait_until(lambda: events(agent), seconds=30, why="it is told")

        shown = run_esnode(tmp_path, "events", "--agent", agent.address)
        assert "Xid 79 (GPU has fallen off the bus)" in shown.stdout
        assert "reboot" in shown.stdout
        by_index = run_esnode(tmp_path, "events", "--gpu", "1", "--agent", agent.address)
        assert by_index.stdout == shown.stdout
        nobody = run_esnode(tmp_path, "events", "--gpu", "4", "--agent", agent.address)
        assert (nobody.returncode, "no GPU has this index" in nobody.stderr) == (2, True)
        one = run_esnode(tmp_path, "events", "show", "1", "--json", "--agent", agent.address)
        document = json.loads(one.stdout)
        assert document["event"]["gpu"] == document["flight"]["gpu"]
        assert document["flight"]["samples"], "what it did before"
        (flight,) = (agent.state_dir / "events" / "flights").iterdir()
        assert flight.stat().st_mode & 0o777 == 0o600

        folder = f"--state-dir={agent.state_dir}"
        run_esnode(tmp_path, "simulated", "fault", "--path", machine, "0", "xid", "119")
        wait_until(lambda: len(flags(agent)) == 2, seconds=30, why="the other as well")
        vague = run_esnode(tmp_path, "events", "resolve", "G", folder)
        assert (vague.returncode, "matches 2 GPUs" in vague.stderr) == (2, True)
        assert len(flags(agent)) == 2
        gpu = str(events(agent)[-1]["gpu"])
        assert run_esnode(tmp_path, "events", "resolve", gpu, folder).returncode == 0
        again = run_esnode(tmp_path, "events", "resolve", gpu, folder)
        assert (again.returncode, "has no unresolved fault" in again.stderr) == (2, True)
        run_esnode(tmp_path, "simulated", "fault", "--path", machine, "1", "clear")
        wait_until(lambda: not flags(agent), seconds=30, why="it is well")


def test_missing_kernel_log_is_logged_once_and_not_a_fault(tmp_path: Path) -> None:
    with simulated_agent(tmp_path, tmp_path / "none") as agent:
        wait_until(lambda: is_listening(agent), seconds=30, why="the driver is listened to")

        wait_until(
            lambda: "kernel_log" in str(agent.status()["absent"]),
            seconds=30,
            why="the log is tried",
        )
        absent = agent.status()["absent"]
        assert isinstance(absent, dict)
        assert "kernel_log_path" in absent["kernel_log"][0]["reason"]
        assert agent.status()["healthy"] is True


@pytest.mark.parametrize("what", ["79", "Xid 79", "NVRM: Xid (PCI:0000:18:00): 79, GPU has"])
def test_xid_is_explained_without_an_agent(tmp_path: Path, what: str) -> None:
    shown = run_esnode(tmp_path, "xid", what)

    assert shown.returncode == 0
    assert "fallen off the bus" in shown.stdout
    assert "reboot" in shown.stdout
