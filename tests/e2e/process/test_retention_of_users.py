"""One user's large logs do not cost other users theirs, on a real root agent."""

import json
import shutil

import pytest

from tests.support.harness.agent.agents import needs_root, wait_until
from tests.support.harness.machines.shared_machine import shared_machine

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    needs_root,
    pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip"),
]

FIRST, SECOND, SWEEPER = USERS = ("first-user", "second-user", "third-user")
JOBS = "/var/lib/esnode/jobs"
START_AGENT = """
esnode agent --listen-address 127.0.0.1:9100 --cluster-bind 127.0.0.1:7947 > agent.log 2>&1 &
echo $! > agent.pid
"""
"""These ports are in the machine's own network namespace."""
DELETED = "this log was deleted"


def wait_for(machine, user, command, text):
    wait_until(lambda: text in machine.attempt(user, command).stdout, seconds=120, why=text)


def run_job(machine, user, command, disk_ratio):
    """Return the ID of a finished job, whose log is a sparse file of this part of the disk."""
    output = machine.attempt(user, f"esnode job submit --wait --json -- {command} 2>/dev/null")
    job = json.loads(output.stdout)["id"]
    blocks, block_bytes = map(int, machine.run("root", f"stat -f -c '%b %S' {JOBS}").split())
    log = f"{JOBS}/{job}/output.log"
    size_bytes = int(disk_ratio * blocks * block_bytes)
    machine.run("root", f"truncate -s {size_bytes} {log}; echo kept >> {log}")
    return job


def test_only_the_successes_of_the_user_with_the_most_logs_lose_them():
    with shared_machine(*USERS, hardware="simulated:rtx4090x2") as machine:
        machine.run("root", f"groupadd esnode-users; gpasswd -M {','.join(USERS)} esnode-users")
        machine.run("root", START_AGENT)
        wait_for(machine, "root", "esnode gpus", "4090")
        # The other users' jobs are the oldest, and the sweeper's failure precedes the success.
        spared = [run_job(machine, user, "true", 0.02) for user in (FIRST, SECOND)]
        spared.append(run_job(machine, SWEEPER, "false", 0.04))
        success = run_job(machine, SWEEPER, "true", 0.04)

        # An agent reads its retention clock only at its start.
        machine.run("root", "kill $(cat agent.pid)")
        wait_for(machine, "root", "test -e /proc/$(cat agent.pid)/exe || echo ended", "ended")
        ended_at = dict.fromkeys([*spared, success], 0)
        clock = json.dumps({"last": 0, "total_seconds": 7200, "ended_at": ended_at})
        machine.run("root", f"echo '{clock}' > {JOBS}/seen.json\n{START_AGENT}")

        wait_for(machine, "root", f"sleep 2; tail -c 200 {JOBS}/{success}/output.log", DELETED)
        assert DELETED in machine.run(SWEEPER, f"esnode job logs {success}")
        assert "succeeded" in machine.run(SWEEPER, f"esnode job show {success}")
        for job in spared:
            assert machine.run("root", f"tail -c 5 {JOBS}/{job}/output.log").strip() == "kept"
