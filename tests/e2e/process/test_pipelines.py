"""Pipelines and sweeps of ordinary users, on three root agents."""

import json
import shutil

import pytest

from tests.support.harness.agent.agents import NotInTime, needs_root, wait_until
from tests.support.harness.machines.shared_machine import shared_machine

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    needs_root,
    pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip"),
]

ADA, BOB = "ada", "bob"
NODES = ("n0", "n1", "n2")
RUN = "echo + >> runs.log; until test -e go; do sleep 0.2; done; sleep 1; echo - >> runs.log"


def on(node, script):
    return f"export ESNODE_STATE_DIR=/var/lib/{node}\n{script}"


@pytest.fixture(scope="module")
def machine():
    with shared_machine(ADA, BOB, hardware="simulated:h100x2") as machine:
        machine.run("root", f"groupadd esnode-users; gpasswd -M {ADA},{BOB} esnode-users")
        start = "esnode agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0"
        for node in NODES:
            machine.run("root", on(node, f"{start} > {node}.log 2>&1 &"))
        invite = "esnode --state-dir /var/lib/n0 cluster invite --rack r01"
        for node in NODES:
            join = "esnode cluster init lab" if node == "n0" else f"{invite} | esnode cluster join"
            wait = "until test -S $ESNODE_STATE_DIR/agent.sock; do sleep 0.1; done"
            machine.run("root", on(node, f"{wait}\n{join} --name {node}"))
        ready = "until [ $(esnode gpus --free | grep -c H100) = 6 ]; do sleep 1; done"
        machine.run(ADA, on("n2", ready))
        yield machine


def wait_for_text(machine, user, command, text):
    try:
        wait_until(
            lambda: text in machine.attempt(user, on("n2", command)).stdout, seconds=60, why=text
        )
    except NotInTime as error:
        error.add_note(machine.attempt(user, on("n2", f"{command}; esnode jobs --wide")).stdout)
        raise


def test_a_failed_pipeline_names_the_cause_and_continues_after_a_resume(machine):
    prep = "sh -c 'until test -e go; do sleep 0.2; done; test -e fixed'"
    machine.run(ADA, on("n0", f"esnode job submit --name prep --node n0 -- {prep}"))
    submit = "esnode job submit --gpus 1 --name train --after prep -- touch model 2>&1"
    assert "train waits for prep" in machine.run(ADA, on("n1", submit))
    machine.run(ADA, on("n2", "esnode job submit --name eval --after train -- cp model report"))
    wait_for_text(machine, ADA, "esnode why train", "waits for prep")
    listing = json.loads(machine.run(ADA, on("n0", "esnode jobs --me --json")))
    assert not any(job.get("queue_position") for job in listing["jobs"])

    machine.run(ADA, "touch go")
    wait_for_text(machine, ADA, "esnode why eval", "it needs the success of train")
    machine.run(ADA, on("n0", "touch fixed; esnode job resume --restart '*'"))
    machine.run(ADA, on("n1", "esnode job wait eval && test -e report"))

    for missing in "nothing", "no*", "01" + "a" * 24:
        refused = machine.attempt(ADA, on("n0", f"esnode job submit --after '{missing}' -- true"))
        assert refused.returncode == 1, refused.stdout


def test_a_sweep_is_checked_whole_and_runs_three_at_a_time_on_all_nodes(machine):
    submit = "esnode job submit --gpus 1 --at-most 3 --each"
    for bad_line in "no-such-program", "sh absent.sh", "true |":
        refused = machine.attempt(BOB, on("n0", f"printf 'true\\n{bad_line}\\n' | {submit} -"))
        assert refused.returncode
        assert "line 2" in refused.stdout
    assert not json.loads(machine.run(BOB, on("n0", "esnode jobs --me --all --json")))["jobs"]

    machine.run(BOB, f"for i in 1 2 3 4; do echo '{RUN}'; done > runs.txt")
    for node in "n0", "n1":
        assert "4 jobs" in machine.run(BOB, on(node, f"{submit} runs.txt --name sweep-{node}"))
    summary = "esnode job submit --name summary --after-any 'sweep*' -- cp runs.log summary"
    machine.run(BOB, on("n2", summary))
    wait_for_text(machine, BOB, "esnode why sweep-n1-4", "--at-most 3")
    wait_for_text(machine, BOB, "wc -l runs.log", "3")
    machine.run(BOB, on("n2", "touch go; esnode job wait summary"))

    events = machine.run(BOB, "cat summary").split()
    assert len(events) == 16
    assert max(2 * events[:end].count("+") - end for end in range(16)) == 3


def test_only_its_own_user_updates_a_job_on_any_node(machine):
    submit = "esnode job submit --parsable --node n0"
    gate = machine.run(ADA, on("n0", f"{submit} -- sleep 600 2> /dev/null")).strip()
    job = machine.run(ADA, on("n0", f"{submit} --after {gate} -- echo old 2> /dev/null")).strip()

    # Root has the cluster's operator key.
    for user in BOB, "root":
        for node in "n0", "n1":
            for change in "-- echo other", "--env BASH_ENV=other":
                refused = machine.attempt(user, on(node, f"esnode job update {job} {change}"))
                assert refused.returncode == 4, (user, node, refused.stdout)
    spec = json.loads(machine.run(ADA, on("n0", f"esnode job show --json {job}")))["spec"]
    machine.run(ADA, on("n1", f"esnode job update {job} -- echo new"))
    updated = json.loads(machine.run(ADA, on("n0", f"esnode job show --json {job}")))["spec"]
    machine.run(ADA, on("n0", f"esnode job cancel {job} {gate}"))

    assert (spec["command"], "BASH_ENV" in spec["environment"]) == (["echo", "old"], False)
    assert updated["command"] == ["echo", "new"]
