"""Runs the page "One machine" on a simulated workstation. `e2e/deploy` tests its service."""

import os
import re
import shutil
import subprocess
import tomllib

import pytest

from esnode.config.meters import parse_meters
from tests.support.harness.agent.agents import REPOSITORY, wait_until
from tests.support.harness.agent.machine_agents import Machine, agent_on
from tests.support.harness.views.manual import bash_blocks, run_script

pytestmark = pytest.mark.process

PAGE = (REPOSITORY / "docs/one-machine.md").read_text(encoding="utf-8")
PRELUDE = """set -e
export ESNODE_STATE_DIR=$PWD/state ESNODE_HARDWARE=simulated:rtx4090x2 ESNODE_ENABLE_IPMI=false
sudo() { "$@"; }
eventually() { until "$@" > /dev/null 2>&1; do sleep 1; done; }
says() { local pattern=$1; shift; esnode "$@" | grep "$pattern"; }
echo 'print("trained")' > train.py
"""
ALWAYS = """apiVersion: v1
kind: EfficiencyProfile
metadata: {name: quiet}
policies:
  - {name: watts, action: {type: throttle_power, limit_watts: 250}}
  - {name: clock, action: {type: lock_clock, frequency_mhz: 2000}}
"""


def failure(machine, command):
    done = machine.attempt(*command.split())
    assert done.returncode == 1, done.stderr
    return " ".join((done.stdout + done.stderr).split())


@pytest.mark.slow
def test_page_gives_the_documented_results(tmp_path, capfd):
    *_, budget, queue = bash_blocks("one-machine.md")
    script = [
        PRELUDE,
        "esnode agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0 2> agent.log &",
        "eventually says 4090 gpus",
        budget.replace("1400W", "1400W --yes"),
        queue.replace("esnode job logs first", "eventually says trained job logs first"),
        "eventually says trained job logs second",
        "esnode power explain desk",
        re.search(r"sudo esnode config set power\S+", PAGE)[0] + " --config esnode.toml",
    ]

    code = run_script("\n".join(script), tmp_path, timeout_seconds=600)

    output = "".join(capfd.readouterr())
    print(output)
    assert code == 0
    row, floor = re.search(r"(all GPUs busy.*\n.*)\n +(desk needs.*)", PAGE).groups()
    shown = " ".join(output.split())
    assert " ".join(row.split()) in shown
    assert shown.count(floor) == 2


def test_smart_plug_of_the_page_is_a_valid_node_meter():
    tables = tomllib.loads(re.search(r"(?s)```toml\n(.*?)```", PAGE)[1])["drivers"]

    (plug,), invalid = parse_meters(tables)

    assert (plug.role, invalid) == ("node", [])


@pytest.mark.slow
@pytest.mark.parametrize("tool", ["pipx", "uv"])
def test_install_command_of_the_page_gives_the_command(tmp_path, tool):
    if not shutil.which(tool):
        pytest.skip(f"needs {tool}")
    command = re.search(rf"{tool} (tool )?install '\S+'", PAGE)[0]
    for name in (
        "cluster",
        "esnode",
        "simulations",
        "docs",
        "deploy",
        "pyproject.toml",
        "README.md",
        "LICENSE",
    ):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    folders = {"PIPX_HOME": "pipx", "UV_TOOL_DIR": "uv", "PIPX_MAN_DIR": "man"}
    folders |= {"PIPX_BIN_DIR": "bin", "UV_TOOL_BIN_DIR": "bin"}
    environment = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
    environment |= {key: str(tmp_path / name) for key, name in folders.items()}

    script = f"{command} && bin/esnode --version"
    subprocess.run(["sh", "-c", script], cwd=tmp_path, env=environment, check=True, timeout=900)


@pytest.mark.slow
def test_two_4090_keep_their_speed_and_each_obstacle_names_its_remedy(tmp_path):
    (tmp_path / "esnode.toml").write_text('power_limit_watts = 1400\ncontrol_mode = "enforce"\n')
    with agent_on(tmp_path, "rtx4090x2") as agent:
        machine = Machine(tmp_path, agent)
        machine.run("cluster", "init", "home", "--name=desk")
        budget = "power", "budget", "set", "r01"
        refusal = " ".join(machine.attempt(*budget, "800W", "--yes").stderr.split())
        assert "500 W for fans" in refusal
        assert "`power_rest_watts`" in refusal
        assert "must be at least 897 W" in refusal
        proposal = machine.attempt("power", "create", "--propose", "--budget=800W").stdout
        (tmp_path / "rack.toml").write_text(proposal)
        (tmp_path / "site.toml").write_text('[racks.r01]\nbudget = "800W"\n')
        assert "500 W for fans" in failure(machine, "power create --file=rack.toml --yes")
        assert "500 W for fans" in failure(machine, "power site apply site.toml --yes")
        assert "power_limit_watts = 1400 has no effect" in machine.attempt("power", "status").stdout

        machine.run("simulated", "load", "all", "1", "--kind=mixed")
        machine.run(*budget, "1400W", "--yes")
        machine.wait_for_mean_limit(375)
        assert min(gpu.performance_ratio for gpu in machine.truth().gpus) >= 0.9

        machine.run("simulated", "fault", "0", "persistence-off")
        wait_until(
            lambda: (
                "nvidia-smi -pm 1" in " ".join(machine.attempt("power", "status").stdout.split())
            ),
            seconds=60,
            why="the status warns of a mode that cannot be turned on",
        )
        machine.run("simulated", "fault", "0", "clear")

        machine.run("power", "slot", "set", "r01", "u01", "--floor=1200W", "--yes")
        refusal = " ".join(machine.attempt(*budget, "1000W", "--yes").stderr.split())
        assert "`esnode power slot set r01 u01 --floor 870W`" in refusal
        assert "500 W for fans" in failure(machine, "power site apply site.toml --yes")
        cut = "power limit add r01 --to=1000W --for=1h --reason=UPS --dry-run"
        assert "u01 --floor 870W`" in failure(machine, cut)

    with agent_on(tmp_path, "rtx4090x2") as agent:
        machine = Machine(tmp_path, agent)
        wait_until(
            lambda: "floor_parts" in agent.get("/v1/power").json()["cap"],
            seconds=60,
            why="the GPUs are found",
        )
        assert agent.get("/v1/power").json()["cap"]["floor_parts"]["reserve_watts"] == 500
        (tmp_path / "always.yaml").write_text(ALWAYS)
        machine.run("policy", "apply", "always.yaml", "--yes")
        machine.wait_for_mean_limit(250)
        wait_until(
            lambda: {gpu.clock_limit_megahertz for gpu in machine.store.read().gpus} == {2000},
            seconds=60,
            why="the clocks are locked",
        )
        machine.run("policy", "delete", "quiet", "--yes")

    (agent.state_dir / "power/reserves-v2").unlink()  # as an earlier release leaves the directory
    with agent_on(tmp_path, "rtx4090x2") as agent:
        machine = Machine(tmp_path, agent)
        machine.wait_for_mean_limit(225)
        assert "before 0.6.0" in " ".join(machine.run("power", "explain", "desk").split())

    (tmp_path / "esnode.toml").write_text("power_rest_watts = 425\n")
    with agent_on(tmp_path, "rtx4090x2") as agent:
        machine = Machine(tmp_path, agent)
        machine.run("simulated", "load", "all", "1", "--kind=compute", "--past-gate")
        wait_until(
            lambda: min(gpu.performance_ratio for gpu in machine.truth().gpus) >= 0.9,
            seconds=90,
            why="compute-bound work keeps its speed",
        )
        machine.wait_for_mean_limit(412)
        assert machine.truth(later_seconds=600).chassis_power_watts <= 1400
