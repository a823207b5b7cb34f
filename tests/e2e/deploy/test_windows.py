"""The Windows zip under Wine, alone and against a Linux cluster."""

import re
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import REPOSITORY, samples, wait_until
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.machines.wine import windows_path, windows_with
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.third_party.peer_processes import find_program

pytestmark = [pytest.mark.slow, pytest.mark.process]

LIBRARY_SCRIPT = """
import subprocess, sys
from esnode.connection.sharing import shared_connection
from esnode.sdk import Agent
sys.stdout.reconfigure(encoding="utf-8")  # the table has a degree sign, and the test reads UTF-8
with Agent.connect("ssh://node") as agent:
    print("library:", sorted(node["name"] for node in agent.cluster()["nodes"]), flush=True)
    with shared_connection(agent.endpoint) as inherited:  # as the console runs a command
        command = [sys.executable, "-m", "esnode", "--socket=ssh://node", "racks"]
        print(subprocess.check_output(command, encoding="utf-8", **inherited))
"""


@pytest.fixture(scope="module")
def windows(packages, tmp_path_factory):
    archive = packages.folder / "esnode-core-windows-x86_64.zip"
    with windows_with(archive, tmp_path_factory.mktemp("windows")) as windows:
        yield windows


def test_agent_serves_host_and_gpu_metrics_that_promtool_accepts(windows, tmp_path):
    windows.install_nvml()
    nvml = NvmlLibrary(tmp_path).environment

    metrics = windows.run(
        windows.python, REPOSITORY / ".ci/smoke.py", windows_path(windows.esnode),
        EXPECTED_METRICS="esnode_gpu_power_watts",
        NVML_LIBRARY_STATE=f"Z:{nvml['NVML_LIBRARY_STATE']}",
        NVML_LIBRARY_FILE=f"Z:{nvml['LD_LIBRARY_PATH']}/nvml.dll",
    )  # fmt: skip

    assert run(find_program("promtool"), "check", "metrics", input=metrics) == ""
    assert samples(metrics, "esnode_memory_total_bytes")[""] > 1e8
    assert re.search(f"(?m)^esnode_gpu_power_watts.*({uuid_of(0)}|{uuid_of(1)})", metrics)
    assert not samples(metrics, "esnode_cpu_load1")


def test_keys_are_private_and_rejected_once_others_can_read_them(windows, tmp_path):
    keys = tmp_path / "keys"
    options = ("--operator-dir", windows_path(keys), "--state-dir", windows_path(tmp_path))
    invite = (windows.esnode, "cluster", "invite", "--rack=r01", "--founding", *options)

    windows.run(windows.esnode, "cluster", "init", "lab", "--keys-only", *options)

    # Wine maps ACL entries for Everyone to the mode bits for others, in both directions.
    assert {path.stat().st_mode & 0o7 for path in (keys, *keys.iterdir())} == {0}
    assert "esnode-invite-1." in windows.run(*invite)
    (keys / "authority.key").chmod(0o644)
    assert "is open to other users (S-1-1-0); run `icacls" in windows.run(*invite, code=None)


def test_linux_only_command_is_refused_in_one_line(windows):
    assert windows.run(windows.esnode, "demo", "--state-dir=state", code=2).splitlines() == [
        "esnode: `esnode demo` needs Linux, and this machine runs Windows; run it on a node"
    ]


def test_commands_console_and_library_operate_a_linux_cluster(windows):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        rack = PowerRack(folder, stack, ("gpu-01", "gpu-02"))
        rack.form()
        rack.create_budget(0.9)
        logins = stack.enter_context(windows.ssh_to(rack.state_dir("gpu-01")))
        over_http = (windows.esnode, "--agent", rack.agents["gpu-01"].address)
        over_ssh = (windows.esnode, "--socket=ssh://node")
        keys = ("--operator-dir", windows_path(folder / ".config/esnode/lab"))

        for command in (
            (*over_http, "nodes"),
            (*over_ssh, "cluster", "status"),
            (*over_ssh, "console", "--once", "--screen", "cluster"),
        ):
            wait_until(
                lambda command=command: "gpu-02" in windows.run(*command, code=None),
                seconds=240, why=f"{command} shows the second node",
            )  # fmt: skip
        watts = rack.budget_watts - 37
        windows.run(*over_ssh, "power", "budget", "set", "r01", watts, "--yes", *keys, code=None)
        wait_until(
            lambda: f"'budget_watts': {watts}" in str(rack.power("gpu-02")),
            seconds=120, why="the budget that Windows signed",
        )  # fmt: skip

        before = len(logins)
        output = windows.run(windows.python, "-c", LIBRARY_SCRIPT)
        assert "library: ['gpu-01', 'gpu-02']" in output
        assert "r01" in output
        assert len(logins) == before + 1
