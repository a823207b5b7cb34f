"""Follows the manual's pages "One machine" and "Jobs" with real sudo and two ordinary users.

Each user can run and read only their own jobs.
"""

import json
import re
import shutil

import pytest

from tests.support.harness.agent.agents import REPOSITORY, needs_root, wait_until
from tests.support.harness.machines.shared_machine import shared_machine
from tests.support.harness.views.manual import bash_blocks

pytestmark = [
    pytest.mark.process,
    needs_root,
    pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip"),
]

ADMIN, OTHER = "first-user", "second-user"
HARDWARE = "simulated:rtx4090x2"
JOBS_PAGE = (REPOSITORY / "docs/jobs/running.md").read_text(encoding="utf-8")
TRAINING = """import getpass, os, time
print("trained by", getpass.getuser(), "with", os.environ.get("DATA_ID"))
while os.path.exists("hold"):
    time.sleep(0.1)
"""


@pytest.fixture
def machine():
    with shared_machine(ADMIN, OTHER, hardware=HARDWARE) as made:
        for user in ADMIN, OTHER:
            made.run(user, f"cat > train.py <<'END'\n{TRAINING}END")
        yield made


def start_agent(machine):
    loopback = "--listen-address 127.0.0.1:9100 --cluster-bind 127.0.0.1:7947"
    machine.run(ADMIN, f"sudo esnode agent {loopback} > agent.log 2>&1 &")
    wait_for(machine, "root", "esnode gpus", "4090")


def wait_for(machine, user, command, text):
    wait_until(
        lambda: text in machine.attempt(user, command).stdout, seconds=90, why=f"{command}: {text}"
    )


def denial(machine, user, command):
    done = machine.attempt(user, command)
    assert done.returncode == 4, f"{command}\n{done.stdout}"
    return " ".join(done.stdout.split())


@pytest.mark.slow
def test_each_user_runs_and_reads_only_their_own_jobs(machine):
    *_, budget, queue = bash_blocks("one-machine.md")
    machine.run(ADMIN, "sudo mkdir -p /etc/esnode\nsudo esnode config set power_rest_watts=350")
    machine.run(ADMIN, 'sudo groupadd esnode-users\nsudo usermod -aG esnode-users "$USER"')
    start_agent(machine)
    assert "run this as root" in denial(machine, ADMIN, "esnode cluster init mine")
    machine.run(ADMIN, budget.replace("1400W", "1400W --yes"))

    assert "ignored" not in machine.run(ADMIN, queue)
    wait_for(machine, ADMIN, "esnode job logs second", f"trained by {ADMIN}")
    for command in "gpus", "power status", "power explain desk":
        assert "ignored" not in machine.run(ADMIN, f"esnode {command}")

    (remedy,) = re.findall(r"`(sudo .*?)`", denial(machine, OTHER, "esnode job submit -- true"))
    machine.run(ADMIN, remedy)
    submit = re.search(r"esnode job submit --gpus 1 --name train -- .*", JOBS_PAGE)[0]
    for user in ADMIN, OTHER:
        command = submit.replace("--name train -- python", f"--name {user} -- python3")
        output = machine.run(user, f"touch hold\nDATA_ID=private-{user} {command}")
        assert "private-" not in output
    for user, other in (ADMIN, OTHER), (OTHER, ADMIN):
        wait_for(machine, user, f"esnode job logs {user}", f"trained by {user} with private-{user}")
        for view in "job show", "job show --json", "job explain", "job explain --json":
            assert "private-" not in machine.run(user, f"esnode {view} {user}")
        assert machine.attempt(user, f"esnode why {user}").returncode in (0, 1)
        shown = machine.run(user, f"esnode job show --json --with-values {user}")
        assert f"private-{user}" in shown

        assert other in machine.run(user, "esnode jobs")
        for action in "logs", "show", "explain", "stop", "cancel", "resume":
            assert f"belongs to {other}" in denial(machine, user, f"esnode job {action} {other}")
        found = machine.attempt(user, f"esnode why {other} --json; grep -rs private- /var/lib")
        assert f"private-{other}" not in found.stdout
    jobs = json.loads(machine.run("root", "esnode job list --json"))["jobs"]
    assert [job["state"] for job in jobs if job["name"] in (ADMIN, OTHER)] == ["running"] * 2
    for user in ADMIN, OTHER:
        machine.run(user, f"esnode job cancel {user}")


@pytest.mark.slow
def test_permission_error_gives_each_missing_step(machine):
    start_agent(machine)
    submit = "esnode job submit --wait -- true"

    steps = re.findall(r"`(sudo .*?)`", denial(machine, ADMIN, submit))
    in_same_login = denial(machine, ADMIN, "\n".join([*steps, submit]))
    in_new_login = denial(machine, ADMIN, submit)
    machine.run("root", "pkill -f 'python.* -m esnode agen[t]'")
    wait_for(machine, "root", "pgrep -f 'esnode agen[t]' || echo gone", "gone")
    start_agent(machine)

    assert re.search("To get access, restart the agent.*, then log out and in again", in_same_login)
    assert re.search(r"To get access, restart the agent[^,]*\.$", in_new_login)
    assert "succeeded" in machine.run(ADMIN, submit)


@pytest.mark.slow
def test_leftovers_of_a_user_do_not_hide_the_system_agent(machine):
    machine.run(ADMIN, 'sudo groupadd esnode\nsudo usermod -aG esnode "$USER"')
    machine.run(ADMIN, "sudo install -d /etc/esnode; umask 077; sudo esnode config set tags=a=b")
    assert "ignored" not in machine.attempt(ADMIN, "esnode jobs").stdout
    start_agent(machine)

    checks = json.loads(machine.attempt(ADMIN, "esnode diagnostics --json").stdout)["checks"]
    (state_dir,) = (check for check in checks if check["subject"] == "state_dir")
    assert state_dir["state"] == "note"
    assert state_dir["detail"].startswith("/var/lib/esnode belongs to another user's agent")
    machine.run(ADMIN, "test ! -e .local")

    own_agent = "esnode agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0"
    machine.run(
        ADMIN,
        f"""{own_agent} > own.log 2>&1 &
        until test -S .local/state/esnode/agent.sock; do sleep 0.1; done
        esnode jobs; kill $!; wait""",
    )
    assert "succeeded" in machine.run(ADMIN, "esnode job submit --wait -- true")

    machine.run(ADMIN, "esnode --state-dir .local/state/esnode cluster init mine --name own")
    refusal = machine.attempt(ADMIN, "esnode job submit -- true")
    assert refusal.returncode == 3
    (option,) = re.findall(r"`(--state-dir .*?)`", " ".join(refusal.stdout.split()))
    assert "succeeded" in machine.run(ADMIN, f"esnode {option} job submit --wait -- true")

    output = machine.run(ADMIN, f"sudo esnode config set orchestrator.token={'t' * 32}")
    assert "other users can no longer read it" in output
