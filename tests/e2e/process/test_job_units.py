"""Under a real systemd, jobs survive a restart of the agent's unit, which delegates its cgroup."""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, needs_root, wait_until

SCRIPT = REPOSITORY.parent / "shared" / "bench" / "systemd_local.sh"
FOLDER = "/run/jobs"
pytestmark = [
    pytest.mark.process,
    needs_root,
    pytest.mark.slow,
    pytest.mark.skipif(
        any(Path(one).stat().st_dev != Path("/").stat().st_dev for one in (sys.prefix, REPOSITORY)),
        reason="the machine copies only the root file system, which lacks this Python or checkout",
    ),
    pytest.mark.skipif(not SCRIPT.is_file(), reason="no private systemd is beside this checkout"),
    pytest.mark.skipif(
        not Path("/lib/systemd/systemd").exists() or shutil.which("unshare") is None,
        reason="systemd is not installed",
    ),
]


class Machine:
    """A private systemd instance on a disposable copy of this machine's files."""

    def __init__(self, folder: Path) -> None:
        self.environment = {**os.environ, "SYSTEMD_LOCAL_DIR": str(folder)}

    def call(self, *arguments: str) -> str:
        done = subprocess.run(
            [str(SCRIPT), *arguments],
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, (arguments, done.stdout)
        return done.stdout

    def run(self, *command: str) -> str:
        return self.call("exec", *command)

    def report(self) -> dict[str, object]:
        document = json.loads(self.run("/bin/cat", f"{FOLDER}/report.json"))
        assert isinstance(document, dict)
        return document


@pytest.fixture
def machine(tmp_path):
    made = Machine(tmp_path / "systemd")
    started = made.call("start")
    if not any(state in started for state in ("starting", "running", "degraded")):
        pytest.skip(f"systemd does not come up here: {started.strip()}")
    # Units of installed programs may wait for a network, which the machine lacks.
    made.run("/bin/systemctl", "start", "basic.target")
    made.run("/bin/systemctl", "cancel")
    made.run("/bin/systemctl", "mask", "--now", "systemd-networkd-wait-online.service")
    # The instance's empty /tmp would hide a Python or a checkout below the host's /tmp.
    made.run("/bin/umount", "--lazy", "/tmp")
    yield made
    with contextlib.suppress(AssertionError):
        made.run("/bin/systemctl", "kill", "--signal=KILL", "agent.service")
    made.call("stop")


def test_a_job_outlives_the_restart_of_its_agents_unit(machine):
    python = [sys.executable, "-m", "tests.support.programs.job_unit", FOLDER]
    unit = ["--unit=agent", "-p", "Delegate=yes", "-p", "KillMode=process", "-p", "Restart=always"]
    place = [f"--working-directory={REPOSITORY}", f"--setenv=PYTHONPATH={REPOSITORY}"]
    machine.run("/usr/bin/systemd-run", *unit, *place, *python)
    wait_until(lambda: _has_report(machine), seconds=20, why="the job's start")
    first = machine.report()
    assert first["is_new"] is True
    machine.run("/bin/rm", f"{FOLDER}/report.json")

    machine.run("/bin/systemctl", "restart", "agent.service")
    wait_until(lambda: _has_report(machine), seconds=20, why="the second start of the agent")
    second = machine.report()

    assert second == {**first, "is_new": False, "memory_bytes": second["memory_bytes"]}
    assert second["running"] is True
    assert second["swept"] == []
    assert "system.slice/agent.service/esnode-jobs" in str(second["parents"])
    assert [second["main_pid"]] == second["pids"]
    machine.run("/bin/systemctl", "is-active", "agent.service")


def test_a_job_outlives_the_restart_of_the_service_that_we_ship(machine):
    units = REPOSITORY / "deploy" / "systemd"
    place = "/run/systemd/system"
    esnode = [sys.executable, "-m", "esnode"]
    start = shlex.join([*esnode, "agent", "--hardware", "simulated:h100x2"])
    here = f"[Service]\nExecStart=\nExecStart={start}\nEnvironment=PYTHONPATH={REPOSITORY}\n"
    drop_ins = f"{place}/esnode.service.d"
    machine.run("/bin/mkdir", "-p", drop_ins)
    machine.run("/bin/cp", str(units / "esnode.service"), place)
    machine.run("/bin/cp", str(units / "control.conf"), drop_ins)
    machine.run("/bin/sh", "-c", f"printf %s {shlex.quote(here)} > {drop_ins}/here.conf")

    def ask(*words: str) -> str:
        command = shlex.join([*esnode, *words])
        return machine.run("/bin/sh", "-c", f"cd {REPOSITORY} && {command}")

    def jobs() -> list[tuple[str, str]] | None:
        with contextlib.suppress(AssertionError):
            found = json.loads(ask("job", "list", "--json"))["jobs"]
            return [(one["state"], one["started_at"]) for one in found]
        return None

    machine.run("/bin/systemctl", "start", "esnode")
    assert jobs() == []
    ask("job", "submit", "--gpus", "1", "--", "sleep", "600")
    wait_until(lambda: "running" in str(jobs()), seconds=20, why="the job's start")
    before = jobs()

    machine.run("/bin/systemctl", "restart", "esnode")

    assert jobs() == before


def _has_report(machine: Machine) -> bool:
    with contextlib.suppress(AssertionError):
        return bool(machine.report())
    return False
