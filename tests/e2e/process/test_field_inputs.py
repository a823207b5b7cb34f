"""A real agent on inputs that are modelled on public bug reports."""

import os
from contextlib import ExitStack

import pytest

from tests.conftest import SHARED_FIXTURES
from tests.support.fakes.metrics_servers import answer_with, serve
from tests.support.harness.agents import running_agent, wait_until

INPUTS = SHARED_FIXTURES.parent / "cases/field"

FLAGS = {"sys": "--sysfs-path", "proc": "--procfs-path", "kernel.txt": "--kernel-log-path"}
EXPECTED = {
    "grace-module-meters": [
        ("node_power_watts", "model", 1424),
        ("node_power_estimated", "", 1),
        ("hwmon_power_watts", "Module Power Socket 1", 640),
    ],
    "raid-broken": [
        ("raid_disks", 'md1",state="failed', 2),
        ("raid_disks", 'md1",state="active', 1),
        ("raid_disks_required", "md1", 3),
        ("raid_state", "broken", 1),
    ],
    "amd-hotspot-bit": [("gpu_clocks_event_reason", "sw_thermal_slowdown", 0)],
    "ipmi-value-with-state": [("bmc_power_watts", "1", 615), ("bmc_power_watts", "2", 590)],
    "ipmi-whole-machine-sensor": [
        ("node_power_watts", "bmc", 1456),
        ("node_power_estimated", "", 0),
    ],
    "sglang-priorities": [("app_requests_running", "", 12), ("app_requests_waiting", "", 5)],
    "gpu-does-not-start": [
        ("kernel_events_total", "gpu_init_failed", 1),
        ("degradation_flag", "0000:5d:00", 1),
    ],
}
"""(metric, part of its labels, value) by input directory."""


def start_agent(stack, folder, case):
    if not case.is_dir():
        pytest.skip(f"the field input {case.name} is not beside this checkout")
    flags = [f"{flag}={case / name}" for name, flag in FLAGS.items() if (case / name).exists()]
    environment = {"PATH": f"{case}:{os.environ['PATH']}"}
    flags.append(f"--enable-ipmi={str((case / 'ipmitool').exists()).lower()}")
    if (case / "esnode.toml").exists():
        environment["ESNODE_CONFIG"] = str(case / "esnode.toml")
    if (case / "metrics").exists():
        url = stack.enter_context(serve(answer_with((case / "metrics").read_bytes())))
        flags += ["--enable-app=true", f"--app-metrics-url={url}/metrics"]
    return stack.enter_context(running_agent(folder, *flags, **environment))


@pytest.mark.parametrize("name", EXPECTED)
def test_the_agent_reports_the_right_values(tmp_path, name):
    def values(metric, labels):
        found = agent.samples(f"esnode_{metric}")
        return [round(value) for series, value in found.items() if labels in series]

    def wrong():
        return [row for row in EXPECTED[name] if values(*row[:2]) != [row[2]]]

    with ExitStack() as stack:
        agent = start_agent(stack, tmp_path, INPUTS / name)
        wait_until(lambda: not wrong(), seconds=30, why=str(EXPECTED[name]))
        assert 1 not in values("degradation_flag", "gpu_throttle")


def test_the_agent_starts_with_an_empty_token(tmp_path):
    with ExitStack() as stack:
        assert start_agent(stack, tmp_path, INPUTS / "empty-token").get("/status").status == 200
