"""An agent's readings agree with nvidia-smi, and ordinary work raises no hardware alarm."""

import gzip
import time
from xml.etree import ElementTree

import pytest

from tests.conftest import SHARED_FIXTURES
from tests.support.harness.agent.agents import NotInTime, wait_until
from tests.support.harness.gpu_machines.counterparts import (
    COUNTERPARTS,
    disagreements,
    gpu_series,
    not_compared,
)
from tests.support.harness.gpu_machines.jobs import GpuJob
from tests.support.harness.gpu_machines.machine import GIB

INTERVAL_SECONDS = 5
"""The agent's default `scrape_interval`."""

ON_EVERY_GPU = (
    "utilization_ratio",
    "memory_used_bytes",
    "temperature_celsius",
    "power_limit_watts",
    "clock_hertz sm",
    "clocks_event_reason sw_power_cap",
    "pcie_link_width",
)

ALARMS = ("gpu_", "hardware_", "overheating", "thermal_", "power_brake", "fabric_", "driver_")
"""The prefixes of the conditions that blame the hardware."""


def compare_with_nvidia_smi(machine, agent, record):
    """Sample nvidia-smi for at least two intervals, until it has shown what the agent serves."""
    samples, series = [], {}
    began = time.perf_counter()

    def agree():
        series.clear()
        series.update(gpu_series(agent.get().text))
        samples.append(machine.gpu())
        is_long_enough = time.perf_counter() - began > 2 * INTERVAL_SECONDS
        return is_long_enough and not disagreements(series, samples)

    try:
        wait_until(agree, seconds=35, why="the agent agrees with nvidia-smi")
    except NotInTime:
        assert disagreements(series, samples) == {}
    finally:
        others = not_compared(series, samples[-1])
        record(
            compared_count=len(series) - len(others),
            not_compared=others,
            metrics=series,
            nvidia_smi=machine.query(),
        )
    assert [name for name, reason in others.items() if reason is None] == []
    # If nvidia-smi renames its elements, they would all count as values that the GPU lacks.
    assert others.keys().isdisjoint(ON_EVERY_GPU)
    assert series["processes"] == len(machine.processes())
    (identity,) = agent.samples("esnode_gpu_info")
    assert f'name="{samples[-1].findtext("product_name")}"' in identity
    return series


def alarms(agent):
    status = agent.status()
    (gpu,) = status["gpus"]
    (risk,) = status["risk_assessments"] or [{"level": "normal"}]
    found = [one for one in status["conditions"] if one["kind"].startswith(ALARMS)]
    return found + [gpu["reason"]] * (not gpu["up"]) + [risk] * (risk["level"] != "normal")


def wait_for_readings(agent, count):
    for _ in range(count):
        last = agent.status()["last_scrape_unix_ms"]
        wait_until(
            lambda last=last: agent.status()["last_scrape_unix_ms"] != last,
            seconds=30,
            why="a new reading",
        )


def test_idle_gpu_agrees_with_nvidia_smi(machine, agent, record):
    series = compare_with_nvidia_smi(machine, agent, record)

    record(status=agent.status(), gpus=machine.esnode("gpus", codes=(0, 1)))
    assert series["utilization_ratio"] == 0
    assert alarms(agent) == []


def test_full_load_agrees_raises_no_alarm_and_has_the_counters_energy(machine, agent, record):
    idle_watts = gpu_series(agent.get().text)["power_watts"]
    before_joules = machine.energy_joules()
    job = GpuJob(machine, agent, "load", "--gpus 1", "--bytes", GIB, "--busy", "--rest", 6)
    job.wait_until_ready()
    wait_until(
        lambda: gpu_series(agent.get().text)["utilization_ratio"] > 0.9,
        seconds=30,
        why="the agent sees the load",
    )

    series = compare_with_nvidia_smi(machine, agent, record)
    alarms_under_load = alarms(agent)
    record(status=agent.status(), gpus=machine.esnode("gpus", codes=(0, 1)))
    assert job.finish() == "succeeded"
    counted_joules = machine.energy_joules() - before_joules

    job_joules = job.document["energy_joules"]
    record(load_watts=series["power_watts"], job_energy_ratio=job_joules / counted_joules)
    assert alarms_under_load == alarms(agent) == []
    assert gpu_series(agent.get().text)["energy_source_info counter"] == 1
    # The job's energy runs from its first reading to its last. Around those, the GPU is not busy.
    edges_joules = 2 * INTERVAL_SECONDS * 2 * idle_watts + 0.03 * counted_joules
    assert job_joules == pytest.approx(counted_joules, abs=edges_joules)


def test_errors_of_a_program_raise_no_alarm(machine, agent, record):
    too_large = GpuJob(machine, agent, "too-large", "--gpus 1", "--bytes", 2 * machine.free_bytes())
    bad_index = GpuJob(machine, agent, "bad-index", "--gpus 1", "--fail-assertion")
    following = GpuJob(machine, agent, "following", "--gpus 1", "--bytes", GIB)

    assert (too_large.finish(), bad_index.finish()) == ("failed", "failed")
    assert following.finish() == "succeeded"
    wait_for_readings(agent, 1)

    record(
        events=machine.esnode("events", codes=(0, 1)),
        reasons=[job.document["reason"] for job in (too_large, bad_index)],
    )
    assert "out of memory" in too_large.output
    assert "device-side assert" in bad_index.output
    assert alarms(agent) == []


def test_comparison_finds_a_wrong_and_a_missing_value():
    gpus = [
        ElementTree.fromstring(
            f"<gpu><temperature><gpu_temp>{celsius} C</gpu_temp></temperature>"
            "<fb_memory_usage><used>2 MiB</used></fb_memory_usage><fan_speed>N/A</fan_speed></gpu>"
        )
        for celsius in (40, 44)
    ]

    assert disagreements({"temperature_celsius": 42, "memory_used_bytes": 2 << 20}, gpus) == {}
    assert set(disagreements({"temperature_celsius": 46}, gpus)) == {
        "temperature_celsius",
        "memory_used_bytes",
    }
    assert not_compared({"new_metric": 1}, gpus[0]) == {"new_metric": None}


def test_every_counterpart_is_in_the_output_of_a_recorded_machine():
    recordings = list((SHARED_FIXTURES / "machines").glob("*.xml.gz"))
    if not recordings:
        pytest.skip("the recorded machines are not beside this checkout")
    gpus = [
        ElementTree.fromstring(gzip.decompress(path.read_bytes())).find("gpu")
        for path in recordings
    ]

    unseen = [one.series for one in COUNTERPARTS if all(one.read(gpu) is None for gpu in gpus)]

    assert unseen == []
