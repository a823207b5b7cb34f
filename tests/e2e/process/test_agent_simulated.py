"""A broken simulated GPU is reported as down, and delays no other reading."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import AgentProcess, run_esnode, running_agent, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.control import policy_agents

pytestmark = pytest.mark.process

FLAGS = ("--hardware=simulated:h100x8", "--scrape-interval=200ms", "--collect-deadline=400ms")
ALL_UP = dict.fromkeys(range(8), 1.0)
FRESH_SECONDS = 1.5
"""The highest expected age of a reading: the agent reads once a second, and a read takes 200 ms."""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[AgentProcess]:
    with running_agent(tmp_path, *FLAGS) as agent:
        wait_until(lambda: up(agent) == ALL_UP, seconds=30, why="eight GPUs")
        yield agent


def by_index(agent: AgentProcess, name: str) -> dict[int, float]:
    """Return a GPU metric's values by index, for the GPUs in both `/status` and `/metrics`."""
    status = agent.status()["gpus"]
    assert isinstance(status, list)
    index = {gpu["uuid"]: int(gpu["gpu"]) for gpu in status}
    uuids = {
        labels.partition('uuid="')[2].partition('"')[0]: value
        for labels, value in agent.samples(name).items()
    }
    return {index[uuid]: value for uuid, value in uuids.items() if uuid in index}


def up(agent: AgentProcess) -> dict[int, float]:
    return by_index(agent, "esnode_gpu_up")


@forked_commands()
def simulate(agent: AgentProcess, *arguments: str) -> None:
    done = run_esnode(agent.state_dir, f"--state-dir={agent.state_dir}", "simulated", *arguments)
    assert done.returncode == 0, done.stderr


def reason(agent: AgentProcess, index: int) -> str:
    gpus = agent.status()["gpus"]
    assert isinstance(gpus, list)
    return next(str(gpu["reason"]) for gpu in gpus if gpu["gpu"] == str(index))


def test_eight_gpus_are_served(agent: AgentProcess) -> None:
    assert up(agent) == ALL_UP
    assert agent.value("esnode_gpus_found") == 8
    assert agent.value("esnode_gpus_lost") == 0
    assert len(agent.samples("esnode_gpu_info")) == 8
    idle = agent.samples("esnode_gpu_power_watts")
    assert all(40 <= watts <= 120 for watts in idle.values())

    simulate(agent, "load", "all", "1.0")

    wait_until(
        lambda: min(agent.samples("esnode_gpu_power_watts").values()) > 500,
        seconds=30,
        why="the load shows",
    )
    assert max(agent.samples("esnode_gpu_power_watts").values()) <= 700


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        pytest.param("lost", "has fallen off the bus", id="lost"),
        pytest.param("hang", "no response within 0.4 s", id="hang"),
    ],
)
def test_one_broken_gpu_is_down_and_the_others_stay_fresh(
    agent: AgentProcess, fault: str, why: str
) -> None:
    simulate(agent, "fault", "3", fault)

    wait_until(lambda: up(agent)[3] == 0, seconds=30, why="the broken GPU is down")
    assert up(agent) == ALL_UP | {3: 0.0}
    assert 3 not in by_index(agent, "esnode_gpu_power_watts")
    assert why in reason(agent, 3)

    def are_others_fresh():
        ages = by_index(agent, "esnode_gpu_reading_age_seconds")
        return all(ages[index] < FRESH_SECONDS for index in (0, 1, 2, 4, 5, 6, 7))

    time.sleep(FRESH_SECONDS)  # so that a reading from before the fault cannot count as fresh
    wait_until(are_others_fresh, seconds=30, why="the other GPUs are still read")
    assert agent.get("/healthz").json()["status"] == "ok"
    assert agent.get("/readyz").status == 200

    simulate(agent, "fault", "3", "clear")

    wait_until(lambda: up(agent)[3] == 1, seconds=30, why="the mended GPU is up")
    assert set(up(agent).values()) == {1.0}
    wait_until(lambda: agent.status()["healthy"] is True, seconds=30, why="the node is healthy")


def thread_count(agent: AgentProcess) -> int:
    return len(list(Path(f"/proc/{agent.pid}/task").iterdir()))


def stalled_count(agent: AgentProcess) -> int:
    """Count the collectors that have been stuck for over 11 s, which is longer than any polling
    interval.
    """
    stalls = agent.samples("esnode_agent_collector_stalled_seconds")
    return sum(seconds > 11 for seconds in stalls.values())


def test_agent_stays_responsive_when_all_gpus_hang(agent: AgentProcess) -> None:
    hung_calls = 3 * len(ALL_UP)  # telemetry, slow queries and the limit poll each read every GPU
    simulate(agent, "fault", "all", "hang")

    wait_until(lambda: set(up(agent).values()) == {0.0}, seconds=30, why="all GPUs are down")
    wait_until(lambda: stalled_count(agent) >= 16, seconds=60, why="both collectors hang")
    wait_until(lambda: thread_count(agent) > hung_calls, seconds=60, why="every reader hangs")
    assert agent.get("/healthz").json()["status"] == "ok"
    assert agent.value("esnode_cpu_load1") is not None
    # One thread waits in each hung call, and no second call is ever made. Idle threads exit
    # after 10 s; a second call to each GPU would keep eight more.
    wait_until(lambda: thread_count(agent) < hung_calls + 8, seconds=60, why="few other threads")
    agent.end()
    assert agent.process.returncode == 0


def test_gpu_faults_are_reported_by_kind(agent: AgentProcess) -> None:
    simulate(agent, "fault", "1", "ecc", "uncorrected", "2")
    simulate(agent, "fault", "2", "refuse-limit")
    simulate(agent, "fault", "4", "sensor-stuck")

    def errors() -> float:
        series = agent.samples("esnode_gpu_ecc_errors_total")
        return sum(v for k, v in series.items() if "uncorrected" in k and "volatile" in k)

    wait_until(lambda: errors() == 2, seconds=30, why="the errors are counted")
    assert up(agent) == ALL_UP
    wait_until(
        lambda: (agent.value("esnode_degradation_score") or 0) >= 1,
        seconds=30,
        why="the score rises",
    )
    assert any("ecc" in labels for labels in agent.samples("esnode_degradation_flag"))


def test_status_exit_code_reports_a_broken_gpu(agent: AgentProcess) -> None:
    where = f"--state-dir={agent.state_dir}"
    assert run_esnode(agent.state_dir, where, "status").returncode == 0

    simulate(agent, "fault", "0", "lost")
    wait_until(lambda: up(agent)[0] == 0, seconds=30, why="the broken GPU is down")
    done = run_esnode(agent.state_dir, where, "status", "--json")

    assert done.returncode == 1
    document = json.loads(done.stdout)
    assert [gpu["gpu"] for gpu in document["gpus"] if not gpu["up"]] == ["0"]


def test_simulated_faults_raise_only_their_own_conditions_until_cleared(tmp_path: Path) -> None:
    expected = {"supply_fault", "gpu_fault", "power_brake"}
    with running_agent(tmp_path, "--hardware=simulated:h100x2", "--scrape-interval=500ms") as agent:

        def flags() -> set[str]:
            return {one["flag"] for one in agent.get("/status").json()["conditions"]}

        for fault in ("power-brake", "supply-failed", "needs-reset"):
            policy_agents.esnode(agent, "simulated", "fault", "0", fault)
        wait_until(lambda: expected <= flags(), seconds=60, why="the conditions")
        assert not flags() & {"overheating", "observe:thermal"}
        policy_agents.esnode(agent, "simulated", "fault", "all", "clear")
        wait_until(lambda: not expected & flags(), seconds=60, why="no condition")
