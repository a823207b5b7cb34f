"""Kept files on a machine with several users, and on nodes with their own home directories."""

import os
import shutil
from contextlib import ExitStack

import pytest

from tests.support.builders.projects import write_files
from tests.support.harness.agent.agents import (
    eventually,
    needs_root,
    private_mounts,
    run_esnode,
    wait_until,
)
from tests.support.harness.jobs.migration_racks import FAULTY, MovingRack
from tests.support.harness.machines.shared_machine import shared_machine

pytestmark = [pytest.mark.process, needs_root]
needs_users = pytest.mark.skipif(
    not all(map(shutil.which, ("sudo", "ip", "git"))), reason="needs sudo, ip and git"
)

USERS = ("first-user", "second-user", "third-user")
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"
AGENT = "esnode agent --listen-address 127.0.0.1:9100 --cluster-bind 127.0.0.1:7947"
"""These ports are in the machine's own network namespace."""
PROJECT = """
echo 'import model; print("result", model.WHO)' > train.py
echo "WHO = '$USER submitted'" > model.py
"""
SUBMIT_AND_EDIT = """
esnode job submit --gpus 1 --name $USER -- python3 train.py
echo "WHO = 'edited'" > model.py
echo '# edited' >> train.py
"""
UNCHANGED_AT_THE_END = "succeeded (ended with code 0)"
"""Outside the job's namespace, the last comparison would find the edited files."""


def start_agent(machine, user, prefix=""):
    """Start an agent whose GPUs are busy until /run/go exists."""
    machine.run(user, f"{prefix} {AGENT} > agent.log 2>&1 &")
    wait_for(machine, user, "esnode gpus", "4090")
    wait = "echo holding; until [ -e /run/go ]; do sleep 0.2; done"
    machine.run(user, f"esnode job submit --gpus 2 --name busy -- sh -c '{wait}'")
    wait_for(machine, user, "esnode job logs busy", "holding")


def wait_for(machine, user, command, text):
    def check():
        assert text in machine.attempt(user, command).stdout

    eventually(check, seconds=90)


@pytest.fixture
def machine():
    with shared_machine(*USERS, hardware="simulated:rtx4090x2") as made:
        made.run("root", f"groupadd esnode-users; gpasswd -M {','.join(USERS)} esnode-users")
        yield made


@needs_users
def test_a_root_agent_gives_each_user_the_submitted_files(machine):
    start_agent(machine, "root")
    machine.run("root", "install -d -m 1777 /run/common")
    places = (
        f"mkdir net; cd net; {PROJECT} git init -q; git add .",
        f"mkdir -m 700 net; cd net; {PROJECT}",
        f"cd /run/common; {PROJECT}",
    )
    for user, place in zip(USERS, places, strict=True):
        assert "only the" not in machine.run(user, place + SUBMIT_AND_EDIT)
    assert machine.attempt(USERS[0], "cat /run/common/.esnode-*/files/*").returncode
    machine.run("root", "touch /run/go")

    for user in USERS:
        wait_for(machine, user, f"esnode job logs {user}", f"result {user} submitted")
        wait_for(machine, user, f"esnode job show {user}", UNCHANGED_AT_THE_END)


@pytest.mark.slow
@needs_users
def test_a_list_of_another_users_files_discloses_nothing(machine):
    start_agent(machine, "root")
    link = "ln -sf /etc/shadow model.py; echo 'print(open(\"model.py\").read())' > train.py"
    machine.run(USERS[1], f"{PROJECT} {SUBMIT_AND_EDIT} {link}\nesnode job stop $USER")
    machine.run(USERS[1], "esnode job resume $USER")
    machine.run("root", "touch /run/go")

    wait_for(machine, USERS[1], "esnode job logs $USER", "Permission denied: 'model.py'")
    stored = "import glob, zlib; print([zlib.decompress(open(p, 'rb').read()) for p in glob.glob"
    assert "root:" not in machine.run(USERS[1], f"python3 -c \"{stored}('.esnode-*/files/*')])\"")


@pytest.mark.slow
@needs_users
@pytest.mark.skipif(
    not (shutil.which("bindfs") and os.access("/dev/fuse", os.W_OK)), reason="needs bindfs and FUSE"
)
def test_a_project_on_the_users_own_fuse_mount_runs_as_submitted(machine):
    user = USERS[1]
    start_agent(machine, "root")
    machine.run(user, "mkdir real net; bindfs --no-allow-other real net >/dev/null 2>&1")
    assert machine.attempt("root", f"ls /home/{user}/net/.").returncode

    machine.run(user, f"cd net; {PROJECT} esnode job submit --wait -- python3 train.py")
    machine.run(user, f"cd net; {SUBMIT_AND_EDIT}")
    machine.run("root", "touch /run/go")

    wait_for(machine, user, "esnode job logs $USER", f"result {user} submitted")
    wait_for(machine, user, "esnode job show $USER", UNCHANGED_AT_THE_END)


@pytest.mark.slow
@needs_users
def test_an_agent_without_root_names_the_user_namespace(machine):
    user = USERS[1]
    start_agent(machine, user)
    machine.run(user, PROJECT + SUBMIT_AND_EDIT)
    machine.run("root", "touch /run/go")

    wait_for(machine, user, "esnode job logs $USER", f"result {user} submitted")
    wait_for(machine, user, "esnode job show $USER", UNCHANGED_AT_THE_END)
    assert "so ssh may refuse its configuration" in machine.run(user, "esnode job logs $USER")


@pytest.mark.slow
@needs_users
def test_a_submission_says_that_the_agent_cannot_mount(machine):
    start_agent(machine, "root", prefix="setpriv --bounding-set=-sys_admin")

    output = machine.run(USERS[1], PROJECT + SUBMIT_AND_EDIT)
    machine.run("root", "touch /run/go")

    assert "warning: this node cannot keep the job's files as submitted" in output
    wait_for(machine, USERS[1], "esnode job show $USER", "cannot mount the submitted version")


class RackWithOwnMounts(MovingRack):
    def start(self, name, **more):
        return super().start(name, within=(*self.within.get(name, ()), *FAULTY), **more)


@pytest.mark.slow
def test_a_job_is_moved_and_recovered_only_to_its_very_folder(tmp_path):
    """The second node has its own copy of the project, and the other two share one."""
    home, own_home = tmp_path / "home", tmp_path / "home-of-two"
    files = {"run.sh": "cat config.yaml >> result; sleep 280", "config.yaml": "submitted "}
    for folder in home, own_home:
        write_files(folder, files)
    with ExitStack() as stack:
        rack = RackWithOwnMounts(tmp_path, stack)
        rack.within[TWO] = private_mounts(f"mount --bind {own_home} {home}")
        rack.form()

        def run(node, *words):
            done = run_esnode(home, f"--state-dir={rack.state_dir(node)}", *words)
            return done.stdout + done.stderr

        submit = ("job", "submit", "--parsable", "--preemptible", "--", "sh", "run.sh")
        job = run(THREE, *submit).split()[0]
        wait_until(lambda: rack.job(THREE, job)["backup_node"], seconds=60, why="the backup")
        wait_until((home / "result").read_text, seconds=60, why="the start")
        write_files(home, {"config.yaml": "edited"})
        assert "another folder of that name" in run(THREE, "migrate", job, "--to", TWO)
        assert rack.job(THREE, job)["backup_node"] == ONE

        rack.power_off(THREE)
        rack.run("cluster", "recover", THREE, "--powered-off", "--yes")

        expected = "submitted submitted "
        wait_until(lambda: (home / "result").read_text() == expected, seconds=60, why="recovery")
        output = run(ONE, *submit)
        assert f"keeps it from moving to {TWO}: it has another folder" in output
        assert "the job is unprotected" in output
        assert not (own_home / "result").exists()
