"""An upgrade changes no limit and parks no node, although the default reserve has grown."""

import json
import re
import shlex
from contextlib import ExitStack

import pytest

from tests.compat.release import LAST_RELEASE, install
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import eventually, run_esnode, running_agent

pytestmark = [pytest.mark.process, pytest.mark.slow]

SMALL_RESERVE_RELEASE = "0.11.0"
"""The last release with the smaller default reserve. Its budgets keep their floors."""


class Machine:
    """Two busy GPUs without a meter, whose agent uses the default reserve."""

    def __init__(self, folder, stack, *, gpu_name, sockets, has_cpu_limits):
        self.folder, self.stack = folder, stack
        self.library = NvmlLibrary(folder)
        self.library.change({"gpu.name": gpu_name})
        self.sysfs = folder / "sys"
        for number in range(sockets):
            files = {f"devices/system/cpu/cpu{number}/topology/physical_package_id": number}
            if has_cpu_limits:
                zone = {
                    "name": f"package-{number}",
                    "enabled": 1,
                    "constraint_0_name": "long_term",
                    "constraint_0_max_power_uw": 350_000_000,
                    "constraint_0_power_limit_uw": 350_000_000,
                }
                files |= {f"class/powercap/intel-rapl:{number}/{key}": zone[key] for key in zone}
            for name, value in files.items():
                (self.sysfs / name).parent.mkdir(parents=True, exist_ok=True)
                (self.sysfs / name).write_text(f"{value}\n")

    def start(self, **release):
        self.release = release
        flags = ("--cluster-bind=127.0.0.1:0", "--enable-ipmi=false", f"--sysfs-path={self.sysfs}")
        environment = self.library.environment | release
        self.agent = self.stack.enter_context(
            running_agent(self.folder, *flags, name="n1", **environment)
        )

    def run(self, command, code=0):
        words = (f"--state-dir={self.folder / 'n1-state'}", *shlex.split(command))
        done = run_esnode(self.folder, *words, timeout_seconds=90, **self.release)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    def caps(self):
        """Return the node's cap, and what its devices get of that, once the gate is open."""
        self.run("power gate --timeout 60s")
        power = self.agent.get("/v1/power").json()
        return power["cap"]["in_force_watts"], power["cap"]["lowest_watts"]

    def upgrade_under(self, budget, version, tmp_path_factory):
        """Set a budget with a release, upgrade, and return the caps from before the upgrade."""
        self.start(**install(tmp_path_factory.mktemp("release"), version).environment)
        self.run("cluster init lab --name n1")
        eventually(lambda: self.run(f"power budget set r01 {budget} --yes"))
        caps = self.caps()
        self.agent.end()
        self.start()
        return caps


@pytest.mark.parametrize(
    "machine",
    [
        {"gpu_name": "NVIDIA H100 80GB HBM3", "sockets": 2, "has_cpu_limits": True},
        {"gpu_name": "NVIDIA GeForce RTX 5090", "sockets": 1, "has_cpu_limits": False},
    ],
    ids=["server_with_cpu_limits", "workstation"],
)
@pytest.mark.parametrize("version", [SMALL_RESERVE_RELEASE, LAST_RELEASE])
def test_healthy_machine_keeps_its_caps(tmp_path, tmp_path_factory, machine, version):
    with ExitStack() as stack:
        machine = Machine(tmp_path, stack, **machine)
        caps = machine.upgrade_under("1.9kW", version, tmp_path_factory)

        assert machine.caps() == caps
        eventually(lambda: machine.run("power status"))


def test_server_without_cpu_limits_keeps_working_until_its_floor_is_raised(
    tmp_path, tmp_path_factory
):
    with ExitStack() as stack:
        machine = Machine(
            tmp_path, stack, gpu_name="NVIDIA H100 80GB HBM3", sockets=2, has_cpu_limits=False
        )
        caps = machine.upgrade_under("2.4kW", SMALL_RESERVE_RELEASE, tmp_path_factory)

        assert machine.caps() == caps
        assert "cpus_uncapped" in json.dumps(machine.run("power status --json", code=1))

        explanation = " ".join(machine.run("power explain n1").split())
        repair = re.search(r"esnode (power slot [^`]+)", explanation)
        machine.run(f"{repair[1]} --yes")
        eventually(lambda: machine.run("power status"))
        assert machine.caps()[1] > caps[1] + 800
