"""Where Slurm sets `PrivateData`, a search gives a user no names of other users or their jobs."""

import json
import shutil

import pytest

from tests.support.harness.agent.agents import needs_root, wait_until
from tests.support.harness.machines.shared_machine import shared_machine

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    needs_root,
    pytest.mark.skipif(
        not all(map(shutil.which, ("sudo", "ip", "curl"))), reason="needs sudo, ip and curl"
    ),
]

ADA, BOB = "ada", "bob"
STATE = "export ESNODE_STATE_DIR=/var/lib/n0\n"
SET_UP = f"""groupadd esnode-users; gpasswd -M {ADA},{BOB} esnode-users
printf '#!/bin/sh\\necho PrivateData = jobs,users\\n' > /usr/local/sbin/scontrol
chmod 755 /usr/local/sbin/scontrol
esnode agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0 --scheduler slurm > log 2>&1 &
until test -S $ESNODE_STATE_DIR/agent.sock; do sleep 0.1; done
esnode cluster init lab --name n0
"""


@pytest.fixture(scope="module")
def machine():
    with shared_machine(ADA, BOB, hardware="simulated:h100x1") as machine:
        machine.run("root", STATE + SET_UP)
        submit = "esnode job submit --force --name {} -- sleep 600"
        machine.run(ADA, STATE + submit.format("canary"))
        machine.run(BOB, STATE + submit.format("own"))
        wait_until(lambda: "notice" in read(machine, BOB, "/v1/jobs"), seconds=30, why="privacy")
        yield machine


def read(machine, user, target):
    return machine.run(user, f"curl -s --unix-socket /var/lib/n0/agent.sock 'http://n0{target}'")


def test_no_search_names_another_user_or_their_job(machine):
    jobs = json.loads(read(machine, "root", "/v1/control/jobs/find"))["jobs"]
    ids = {job["name"]: job["id"] for job in jobs}
    targets = (
        "/v1/control/jobs/find",
        "/v1/control/jobs/find?words=*",
        f"/v1/control/jobs/find?ids=1&words={ids['canary'][:3]}",
        f"/v1/control/jobs/locate?job={ids['canary'][:3]}",
        f"/v1/cluster/jobs?user={ADA}",
    )

    answers = {target: read(machine, BOB, target) for target in targets}

    assert [target for target, text in answers.items() if "canary" in text] == []
    assert [target for target, text in answers.items() if f'"{ADA}"' in text] == []
    assert all('"own"' in text for text in answers.values())


def test_a_user_still_finds_a_job_by_its_whole_name_or_its_id(machine):
    (job,) = json.loads(read(machine, BOB, "/v1/control/jobs/find?words=canary"))["jobs"]

    assert (job["name"], job["user"]) == ("canary", "(hidden)")
    for word in "canary", job["id"]:
        assert job["id"] in machine.run(BOB, f"{STATE}esnode job cancel --dry-run {word}")
    assert "(own, " in machine.run(BOB, f"{STATE}esnode job cancel --dry-run 'o*'")


@pytest.mark.parametrize("users", [ADA, f"{ADA},{BOB}"])
def test_a_selection_of_other_users_is_refused(machine, users):
    refused = machine.attempt(BOB, f"{STATE}esnode job cancel --dry-run --user {users}")

    assert refused.returncode == 4
    assert "private on this site" in refused.stdout
