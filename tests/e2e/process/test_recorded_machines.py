"""A real agent on each recorded machine, checked as the machine's owner would check it."""

import gzip
import json
import os
import re
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.builders.drm_trees import write_amd
from tests.support.harness.agent.agents import eventually, run_esnode, running_agent
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.hardware.nvml_agents import wait_for_ups
from tests.support.machines.captures import OWN, RECORDED, load, name_of
from tests.support.machines.expectations import check_values, is_healthy, is_working

pytestmark = pytest.mark.process

AMPLE_BUDGET = "30kW"
HOST_COLLECTORS = ("cpu", "memory", "disk", "network", "ipmi", "units")
"""The collectors to disable. The test's host is not the recorded one, and may be overloaded."""


class Owner:
    """The owner of a recorded machine, who runs an agent and commands on it."""

    def __init__(self, folder, machine):
        self.folder, self.library = folder, machine.install(folder)
        for entry in Path("/proc").glob("[a-z]*"):
            if entry.name != "sys":  # tests write there, and must not reach the host's
                (folder / "proc" / entry.name).symlink_to(entry)
        self.environment = self.library.environment | {
            "ESNODE_SYSFS_PATH": str(folder / "sys"),
            "ESNODE_PROCFS_PATH": str(folder / "proc"),
            "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
            **{f"ESNODE_ENABLE_{name.upper()}": "false" for name in HOST_COLLECTORS},
        }

    @contextmanager
    def running_agent(self):
        with running_agent(self.folder, "--scrape-interval=1s", **self.environment) as agent:
            self.agent = agent
            yield agent

    def run(self, line):
        state_dir = str(self.folder / "agent-state")
        done = run_esnode(
            self.folder, *line.split(), ESNODE_STATE_DIR=state_dir, timeout_seconds=90
        )
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    def read(self, line):
        return json.JSONDecoder().raw_decode(self.run(f"{line} --json")[1])[0]


def check_monitoring(owner, machine):
    status = owner.agent.status()
    for shown, gpu in zip(status["gpus"], machine.gpus, strict=False):
        check_values(shown, gpu, machine.missing_functions)
    code, text = owner.run("status")
    assert code == (0 if all(map(is_healthy, machine.gpus)) else 1), text
    for index, gpu in enumerate(machine.gpus):
        assert owner.library.read(f"gpu.{index}.locked_clock") is None
        assert owner.library.read(f"gpu.{index}.power_limit") == (
            str(gpu["power_limit"]) if "power_limit" in gpu else None
        )


def check_queue(owner, machine):
    rows = owner.read("gpus")["gpus"]
    for row, gpu in zip(rows, machine.gpus, strict=False):
        if is_healthy(gpu) and not gpu.get("mig_mode"):
            assert (row["state"] == "idle") != is_working(gpu), row
    if not all(map(is_healthy, machine.gpus)):
        return
    idle_count = sum(row["state"] == "idle" for row in rows)
    for name, count in (("too-many", idle_count + 1), ("fits", idle_count)):
        if 0 < count <= len(rows):
            assert owner.run(f"job submit --name {name} --gpus {count} -- true")[0] == 0
        if count > idle_count and count <= len(rows):

            def is_waiting():
                assert f"{idle_count} of {len(rows)}" in owner.run("jobs --wide")[1]

            eventually(is_waiting)
            assert owner.run("job cancel too-many")[0] == 0

    def has_run():
        assert "succeeded" in owner.run("jobs --all")[1]

    if idle_count:
        eventually(has_run)


def check_budget(owner, machine):
    assert owner.run("cluster init lab --rack r01 --name gpu-01")[0] == 0
    has_limits = ["power_limit_max" in gpu for gpu in machine.gpus]
    dry_run = f"power budget set r01 {AMPLE_BUDGET} --dry-run --wide"
    if has_limits and not any(has_limits):
        assert "no GPU power limits reported" in owner.run(dry_run)[1]
        return

    def has_preview():
        assert "FIRST CAP" in owner.run(dry_run)[1]

    eventually(has_preview)
    _, preview = owner.run(dry_run)
    if not all(has_limits):
        assert "NOT be enforced" in preview
        return
    assert re.search(r"all GPUs busy [\d,]+ W 0%", preview), preview
    assert "site's own" not in preview or any(
        gpu.get("power_limit", 0) not in (0, gpu["power_limit_default"]) for gpu in machine.gpus
    )
    assert ("cannot be set" in preview) == any("power_limit" not in gpu for gpu in machine.gpus)
    owner.run(f"power budget set r01 {AMPLE_BUDGET} --yes")

    def is_as_previewed():
        code, text = owner.run("power status")
        assert owner.read("power status")["state"] == "enforcing", text
        assert code == 0, text

    eventually(is_as_previewed)
    for index, gpu in enumerate(machine.gpus):
        limit = owner.library.read(f"gpu.{index}.enforced_power_limit")
        assert int(limit) == gpu["enforced_power_limit"]


@pytest.mark.parametrize(
    "path", [*OWN, *(pytest.param(path, marks=pytest.mark.slow) for path in RECORDED)], ids=name_of
)
@forked_commands()
def test_machine_is_right_for_its_owner(tmp_path, path):
    machine = load(path)
    owner = Owner(tmp_path, machine)
    drivers = "".join(text for name, text in machine.files.items() if name.endswith("e/uevent"))
    card_count = len(machine.gpus) or len(re.findall("DRIVER=(amdgpu|xe|i915)", drivers))

    with owner.running_agent() as agent:
        wait_for_ups(agent, *[True] * card_count)
        eventually(lambda: check_monitoring(owner, machine))
        check_queue(owner, machine)
        if os.geteuid() == 0:  # others cannot set limits
            check_budget(owner, machine)


@forked_commands()
def test_gpu_that_answers_nothing_is_down_until_it_recovers(tmp_path):
    owner = Owner(tmp_path, load(OWN[0]))
    sensors = ("UtilizationRates", "Temperature", "TemperatureV", "PowerUsage", "MemoryInfo_v2")

    def check(code, text):
        assert owner.run("gpus")[0] == code
        assert text in owner.run("status")[1]

    def check_alert(text):
        assert text in str(owner.agent.status()["conditions"])

    with owner.running_agent() as agent:
        wait_for_ups(agent, True)
        owner.library.change({f"code.nvmlDeviceGet{name}": 999 for name in sensors})
        eventually(lambda: check(1, "UNKNOWN (999)"))
        eventually(lambda: check_alert("UNKNOWN (999)"))
        owner.library.change({f"code.nvmlDeviceGet{name}": None for name in sensors})
        eventually(lambda: check(0, "healthy"))


def test_bundle_loads_as_the_machine_that_wrote_it(tmp_path):
    laptop = next(path for path in OWN if path.suffix == ".txt")
    machine = load(laptop)
    owner = Owner(tmp_path, machine)
    card = write_amd(tmp_path, 0)
    (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\ncat {laptop}\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"

    run_esnode(tmp_path, "diagnostics", "--bundle=my.tar.gz", PATH=path, **owner.environment)

    loaded = load(tmp_path / "my.tar.gz")
    assert loaded.driver_version == machine.driver_version
    assert loaded.gpus == [{k: v for k, v in machine.gpus[0].items() if "comm." not in k}]
    content = gzip.decompress((tmp_path / "my.tar.gz").read_bytes())
    assert b"private-viewer" not in content
    assert b"1320000000042" not in content
    copy = Owner(tmp_path / "copy", loaded)
    with copy.running_agent() as agent:
        wait_for_ups(agent, True, True)
        amd = agent.status()["gpus"][1]
    assert amd["power_watts"] == int((card / "hwmon/hwmon0/power1_input").read_text()) / 1e6
