"""The README's rack survives the loss of any one machine, including its home directory."""

import json
import os
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import REPOSITORY, run_esnode, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES
from tests.support.harness.programs import write_program
from tests.support.harness.views.manual import tutorial_site_file

pytestmark = [pytest.mark.process, pytest.mark.slow]
README = (REPOSITORY / "README.md").read_text(encoding="utf-8")


def readme_command(start):
    return re.search(rf"(?m)^    ({start}.*?) +# ", README)[1]


class SeparateHomes(MovingRack):
    def home(self, name):
        (home := self.folder / f"{name}-home").mkdir(exist_ok=True)
        return home

    def run(self, *words, on=NAMES[0], code=0, with_stderr=False):
        state = f"--state-dir={self.state_dir(on)}"
        done = run_esnode(self.home(on), state, *words, timeout_seconds=90)
        assert done.returncode == code, (words, done.stdout, done.stderr)
        return " ".join((done.stdout + done.stderr).split()) if with_stderr else done.stdout

    def shell(self, line):
        """Run a line on the first node. As with SSH, a remote command starts in its home folder."""
        write_program(self.folder, f'cd {self.folder}/$1-home && shift && exec sh -c "$*"', "ssh")
        variables = {"HOME": str(self.home(NAMES[0])), "PATH": f"{self.folder}:{os.defpath}"}
        subprocess.run(["sh", "-ec", line], env=variables, check=True)

    def join(self, machine, name, inviter):
        token = self.run("cluster", "invite", "--rack", "r01", on=inviter).strip()
        return self.run("cluster", "join", token, "--name", name, on=machine, with_stderr=True)


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack, forked_commands():
        yield SeparateHomes(tmp_path, stack)


@pytest.mark.parametrize("lost", NAMES)
def test_budget_is_cut_jobs_are_recovered_and_a_node_is_added(rack, lost):
    rack.form()
    rack.shell(readme_command("tar "))
    *words, name = shlex.split(readme_command("esnode power site apply"))[1:]
    site_file = rack.folder / name
    site_file.write_text(tutorial_site_file())
    rack.run(*words, str(site_file), "--yes")
    rack.run("power", "gate", on=lost)
    job = rack.submit(lost, "idempotent: true\n")
    assert rack.wait_for(job) == lost
    wait_until(
        lambda: any(
            re.search(rb'"running_unix_seconds":\d', path.read_bytes())
            for path in rack.folder.glob("*-state/jobs/backups/*")
        ),
        seconds=60,
        why="a peer knows that the job runs",
    )
    refusal = rack.run("cluster", "invite", "--rack=r01", on="gpu-03", code=2, with_stderr=True)
    assert "the one that has a copy of the keys" in refusal

    rack.power_off(lost)
    shutil.rmtree(rack.home(lost))
    shutil.rmtree(rack.state_dir(lost))
    survivors = [name for name in NAMES if name != lost]
    operator = survivors[0]
    wait_until(
        lambda: "node-failed" in rack.agents[operator].get("/v1/cluster").text,
        seconds=60,
        why="the loss",
    )

    rack.run(
        "power", "budget", "set", "r01", "5kW", "--peak=5.2kW", "--yes", "--wait=0s", on=operator
    )
    preview = rack.run(
        "cluster", "recover", lost, "--powered-off", "--yes", on=operator, with_stderr=True
    )
    assert "last known to run at 20" in preview
    rack.wait_for(job, *survivors)

    rack.start("gpu-04")
    advice = re.search(r"`esnode (power join .*?)`", rack.join("gpu-04", "gpu-04", operator))[1]
    wait_until(lambda: rack._sees_all_gpus("gpu-04"), seconds=60, why="the new node reports")
    rack.run(*advice.split(), "--yes", on=operator)
    rack.run("power", "gate", on="gpu-04")
    for name in (*survivors, "gpu-04"):
        rack.load(name, 1.0)
    wait_until(
        lambda: (
            rack.grade(operator) in ("A", "B")
            and sum(map(rack.cap, (*survivors, "gpu-04"))) <= 5200
        ),
        seconds=60,
        why="the cut holds on all three nodes",
    )


@pytest.mark.parametrize("options", [(), ("--operator-dir", "my keys")])
def test_backup_command_of_init_works_as_printed(rack, options, monkeypatch):
    monkeypatch.chdir(rack.home("gpu-01"))
    printed = rack.run("cluster", "init", "lab", "--keys-only", *options)
    rack.home("laptop")

    rack.shell(re.search(r"tar -C.*", printed)[0].replace("HOST", "laptop"))

    assert "nobody can change a budget" in printed
    assert rack.run("cluster", "invite", "--rack=r01", "--founding", on="laptop")


def test_second_machine_with_a_members_name_is_told_and_can_rename_itself(rack):
    rack.names = NAMES[:1]
    rack.form()
    rack.create_budget()
    rack.start("gpu-02")

    assert "also named gpu-01" in rack.join("gpu-02", "gpu-01", "gpu-01")
    rack.run("cluster", "leave", "--yes", on="gpu-02")
    assert "also named" not in rack.join("gpu-02", "gpu-02", "gpu-01")

    def is_repaired():
        status = rack.agents["gpu-01"].get("/v1/cluster").json()
        alive = sorted(node["name"] for node in status["nodes"] if node["state"] == "alive")
        return alive == ["gpu-01", "gpu-02"] and "name-conflict" not in json.dumps(status)

    wait_until(is_repaired, seconds=30, why="both machines are members")
    rack.run("power", "budget", "set", "r01", "5kW", "--yes", "--wait=0s")
    wait_until(lambda: rack._sees_all_gpus("gpu-02"), seconds=60, why="the new key reports")
    rack.run("power", "join", "gpu-02", "--yes")
    rack.run("power", "gate", on="gpu-02")
