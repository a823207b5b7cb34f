"""Measures the agent's cost on a driver. Times are only reported, since they depend on the host."""

import ctypes
import shutil
import socket
import statistics
import time
from collections import Counter, defaultdict
from contextlib import ExitStack

import psutil
import pytest

from tests.support.harness.agent.agents import ask, wait_until

INTERVAL_SECONDS = 5
"""The agent's default `scrape_interval`. The exporter collects, and all are scraped, as often."""


def cpu_seconds(pid):
    """Read a process's CPU clock, which is finer than the ticks in /proc."""
    clock = ctypes.c_int()
    assert ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) == 0
    children = psutil.Process(pid).cpu_times()
    return time.clock_gettime(clock.value) + children.children_user + children.children_system


def start_exporter(machine):
    program = shutil.which("nvitop-exporter", path=machine.environment["PATH"])
    if program is None:
        pytest.skip("nvitop-exporter is not installed: pip install nvitop-exporter")
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    options = ["--bind-address=127.0.0.1", f"--port={port}", f"--interval={INTERVAL_SECONDS}"]
    exporter = machine.start([program, *options], machine.folder / "exporter.log")
    wait_until(lambda: machine.uuid in ask(port, "/metrics").text, seconds=60, why="the exporter")
    assert exporter.pid in machine.guarded_pids()
    return exporter.pid, port


def set_shadow_budget(machine, agent):
    address = f"--state-dir={agent.state_dir}"
    machine.esnode(address, "cluster", "init", "lab", "--rack=r01", "--name=n1")
    machine.esnode(address, "power", "budget", "set", "r01", "3kW", "--yes")
    wait_until(
        lambda: "PREDICTED" in machine.esnode(address, "power", "status", codes=(0, 1)),
        seconds=30,
        why="shadow mode",
    )


def call_times(path):
    calls = defaultdict(list)
    for line in path.read_text().splitlines():
        name, code, wall, cpu = line.split()
        calls[name].append((code, 1000 * float(wall), 1000 * float(cpu)))
    return {
        name: {
            "calls_by_code": dict(Counter(codes)),
            "median_milliseconds": round(statistics.median(walls), 3),
            "longest_milliseconds": round(max(walls), 3),
            "total_cpu_milliseconds": round(sum(cpus), 3),
        }
        for name, rows in sorted(calls.items())
        for codes, walls, cpus in [zip(*rows, strict=True)]
    }


def test_cost_of_an_idle_gpu_beside_nvitop_exporter(machine, record):
    scrapes_count = 9 if machine.is_real else 2
    times = machine.folder / "nvml-times.txt"
    with ExitStack() as stack:
        measured = {"nvitop_exporter": start_exporter(machine)}
        for name in ("monitoring", "shadow"):
            agent = stack.enter_context(machine.agent(name))
            measured[name] = agent.pid, agent.port
        set_shadow_budget(machine, agent)
        # Timing a call costs CPU time, so another agent does that.
        stack.enter_context(machine.agent("timed", NVML_TIMES=str(times)))
        for _, port in measured.values():
            ask(port, "/metrics")
        time.sleep(INTERVAL_SECONDS)

        before = {name: cpu_seconds(pid) for name, (pid, _) in measured.items()}
        for _ in range(scrapes_count):
            time.sleep(INTERVAL_SECONDS)
            for _, port in measured.values():
                assert machine.uuid in ask(port, "/metrics").text
        used = {name: cpu_seconds(pid) - before[name] for name, (pid, _) in measured.items()}
        resident = {
            name: psutil.Process(pid).memory_info().rss for name, (pid, _) in measured.items()
        }

    calls = call_times(times)
    record(
        measured_seconds=scrapes_count * INTERVAL_SECONDS,
        cpu_seconds=used,
        resident_bytes=resident,
        monitoring_cpu_ratio=used["monitoring"] / used["nvitop_exporter"],
        shadow_cpu_ratio=used["shadow"] / used["nvitop_exporter"],
        nvml_calls=calls,
    )
    assert all(seconds > 0 for seconds in used.values())
    assert "0" in calls["nvmlDeviceGetFieldValues"]["calls_by_code"]
