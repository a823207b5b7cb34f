"""Tests efficiency profiles on one real agent.

An efficiency profile is an operator's file of rules, such as power limits for certain GPUs.
"""

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

from tests.support.builders.profiles import ALWAYS, BUSY, policy
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.control.policy_agents import (
    FLAGS,
    apply,
    esnode,
    limits,
    limits_once_read,
    policy_agent,
    wait_for_limits,
    wait_for_status,
    write_profile,
)
from tests.support.harness.hardware.nvml_agents import agent_over
from tests.support.harness.jobs.job_agents import end_all, submit, wait_for
from tests.support.programs import progress_job

pytestmark = pytest.mark.process


@pytest.fixture
def folder(tmp_path):
    yield tmp_path
    end_all(tmp_path / "agent-state")


@pytest.mark.slow
def test_limits_step_down_survive_a_crash_and_are_released(folder):
    with policy_agent(folder) as agent:
        esnode(agent, "simulated", "load", 0, 1)
        apply(
            agent,
            policy(BUSY, "throttle_power", step_watts=200, min_watts=400),
            policy(BUSY, "lock_clock", name="clock", frequency_mhz=900),
        )
        wait_for_limits(agent, 400, 700)
        wait_for_status(agent, "clock limit 900 MHz")
        assert "limit power to 500 W" in esnode(agent, "audit", "tail")
        assert 'target="GPU-GPU-' in next(iter(agent.samples("esnode_policy_enforced_total")))
        agent.end(signal.SIGKILL)
    with policy_agent(folder) as agent:
        wait_for_status(agent, '"power_watts":400,"clock_megahertz":900')
        assert "watts=700" not in esnode(agent, "simulated", "history")
        agent.end(signal.SIGKILL)
    esnode(agent, "simulated", "load", 0, 0)
    with policy_agent(folder) as agent:
        wait_for_limits(agent, 700, 700)
        assert "clock_limit" not in (agent.state_dir / "simulated-hardware.json").read_text()
        assert "intact" in esnode(agent, "audit", "verify")


@pytest.mark.slow
def test_policy_can_be_edited_rolled_back_paused_and_deleted(folder):
    with policy_agent(folder) as agent:
        apply(agent, policy(ALWAYS, "throttle_power", limit=500), matchTags={"gpu_index": 1})
        wait_for_limits(agent, 500, 700)
        assert "200 W is used instead" in apply(agent, policy(ALWAYS, "throttle_power", limit=150))
        wait_for_limits(agent, 200, 200)
        esnode(agent, "policy", "rollback", "test", "-y")
        wait_for_limits(agent, 500, 700)
        assert "limit: 150" in esnode(agent, "policy", "diff", folder / "profile.yaml", code=1)
        assert "--yes" in esnode(agent, "apply", "-f", folder / "profile.yaml", code=2)
        esnode(agent, "control", "pause", "policy")
        esnode(agent, "policy", "delete", "test", "-y")
        assert "deleted" in esnode(agent, "policy", "history")
        assert "500 W" in esnode(agent, "policy", "status")
        esnode(agent, "control", "resume", "policy")
        wait_for_limits(agent, 700, 700)


def test_monitor_mode_and_a_broken_policy_file_leave_limits_unchanged(folder):
    file = write_profile(folder, policy(ALWAYS, "throttle_power", limit=300))
    with policy_agent(
        folder, "--enforcement-mode=monitor", f"--efficiency-profile-path={file}"
    ) as agent:
        wait_for_status(agent, "not done: dry run")
        file.write_text(file.read_text().replace("> 1", "> hot"))
        wait_for_status(agent, "last good profile")
        status = esnode(agent, "policy", "status", code=1)
        assert f"{file}: line " in status
        assert "firing" in status
        assert limits_once_read(agent) == [700, 700]


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="starts a process as another user")
def test_killing_needs_an_opt_in_and_spares_system_users(folder, request):
    command = ["sh", "-c", "trap '' TERM; exec sleep 600"]
    victim, system = subprocess.Popen(command, user=12345, cwd="/"), subprocess.Popen(command)
    for process in (victim, system):
        request.addfinalizer(process.wait)
        request.addfinalizer(process.kill)
    with policy_agent(folder) as agent:
        esnode(agent, "simulated", "load", 0, 1, "--pid", victim.pid)
        esnode(agent, "simulated", "load", 1, 1, "--pid", system.pid)
        apply(
            agent,
            policy(BUSY, "kill_process", grace_period_seconds=1),
            policy(BUSY, "migrate_pod", name="move"),
            policy("", "optimize_power", name="tune", max_slowdown="5%"),
        )
        for reason in ("needs policy_allow_kill", "is not an esnode job", "no throughput signal"):
            wait_for_status(agent, reason)
        assert victim.poll() is None
    with policy_agent(folder, "--policy-allow-kill=true") as agent:
        assert victim.wait(60) == -signal.SIGKILL
        wait_for_status(agent, "belongs to the system user 0")
        assert system.poll() is None


def test_killing_a_job_stops_it_despite_its_restart_policy(folder):
    with policy_agent(folder, "--policy-allow-kill=true") as agent:
        job = submit(agent, "sleep 600", "devices: {gpu: 2}\nrestart: {policy: always}\n")
        apply(agent, policy(BUSY, "kill_process", duration="1s"), match_labels={"job": "work"})
        wait_for(agent, job, "stopped", seconds=60)
        assert "job ended" in esnode(agent, "efficiency")


@pytest.mark.slow
def test_clock_limits_are_set_and_removed_through_nvml(folder):
    library = NvmlLibrary(folder)
    library.fail("nvmlDeviceSetGpuLockedClocks", 4, gpu=1)
    with agent_over(library, folder, *FLAGS) as agent:
        apply(agent, policy(ALWAYS, "lock_clock", frequency_mhz=1200))
        wait_for_status(agent, "not done: cannot change the clock limit")
        wait_for_status(agent, "clock limit 1200 MHz")  # GPU 0 may be read and limited later
        assert library.read("gpu.0.locked_clock") == "1200"
        esnode(agent, "policy", "delete", "test", "-y")
        wait_for_status(agent, '"errors":[]')
        assert library.read("gpu.0.locked_clock") == "0"


def test_failure_risk_policy_fires_and_can_be_backtested(folder):
    with policy_agent(
        folder, "--enable-local-tsdb=true", f"--local-tsdb-path={folder}/db"
    ) as agent:
        targets = (
            "gpu_utilization",
            "gpu_power_watts",
            "memory_allocated_percent",
            "gpu_temp_celsius",
            "failure_risk",
            "tokens_per_watt",
        )
        esnode(agent, "simulated", "load", 0, 1)
        apply(
            agent,
            *(policy(f"{name} > 10", "alert", name=name) for name in targets),
            match_tags={"gpu_index": 0},
        )
        esnode(agent, "simulated", "fault", 0, "xid", 48)
        agent.wait_for_event("policy_alert", count=5, seconds=60)
        words = ("plan", folder / "profile.yaml", "--since", "24h")

        def activations():
            rows = json.loads(esnode(agent, *words, "--json"))["backtest"]
            return [row["result"] and row["result"]["activations"] for row in rows]

        wait_until(lambda: activations() == [1] * 5 + [None], seconds=60, why="recorded violations")
        assert "FIRED" in esnode(agent, *words)


@pytest.mark.slow
def test_a_policy_that_starts_during_a_thermal_limit_restores_the_original(folder):
    with policy_agent(folder, "--control-thermal=enforce") as agent:
        esnode(agent, "simulated", "load", 0, 1)
        esnode(agent, "simulated", "heat", 0, "--cooling-ratio", 0.5)
        wait_until(lambda: min(limits(agent), default=700) < 700, seconds=120, why="thermal limit")
        apply(agent, policy(ALWAYS, "throttle_power", limit=250))
        wait_for_limits(agent, 250, 250)
        esnode(agent, "simulated", "heat", 0, "--cooling-ratio", 1)
        wait_until(
            lambda: not agent.get("/v1/control/rules").json()["held_limits"],
            seconds=900,
            why="cool",
        )
        assert limits(agent) == [250, 250]
        esnode(agent, "policy", "delete", "test", "-y")
        wait_for_limits(agent, 700, 700)


@pytest.mark.slow
def test_a_job_is_tuned_on_a_replayed_sweep(folder):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    sweep = folder / "sweep.csv"
    sweep.write_text(
        "dataset,network,batch_size,optimizer,power_limit,time_per_epoch,average_power\n"
        "d,n,1,o,100,10,98\nd,n,1,o,90,10,80\nd,n,1,o,85,15,78\n"
    )
    with policy_agent(folder, "--hardware=simulated:h100x1") as agent:
        esnode(agent, "simulated", "replay", 0, sweep)
        machine = agent.state_dir / "simulated-hardware.json"
        job = submit(
            agent,
            f"exec {sys.executable} {progress_job.__file__} {machine} {port}",
            f"devices: {{gpu: 1}}\nmetrics_url: http://127.0.0.1:{port}/metrics\n",
        )
        apply(agent, policy("", "optimize_power", max_slowdown="10%", window="2s"))
        wait_for_status(agent, "settled at 630 W", seconds=240)
        (row,) = agent.get("/v1/efficiency").json()["jobs"]
        assert row["saved_ratio"]["basis"] == "measured"
        assert 0.05 < row["saved_ratio"]["value"] < 1 - 80 / 98  # less with the host's power
        assert row["saved_joules"]["basis"] == "estimated"
        wait_for_limits(agent, 630)
        assert "points" in (agent.state_dir / "policy" / "curves.json").read_text()
        esnode(agent, "job", "stop", job)
        wait_for_limits(agent, 700)


def test_released_limits_are_in_the_timeline(folder):
    with policy_agent(folder) as agent:
        esnode(agent, "simulated", "load", 0, 1)
        apply(
            agent,
            policy(BUSY, "throttle_power", limit_watts=400),
            policy(BUSY, "lock_clock", name="clock", frequency_mhz=900),
        )
        wait_for_limits(agent, 400, 700)
        wait_for_status(agent, "clock limit 900 MHz")
        esnode(agent, "simulated", "load", 0, 0)
        wait_until(
            lambda: agent.get("/v1/cluster/timeline").text.count("limit lifted") == 2,
            seconds=60,
            why="both releases",
        )
