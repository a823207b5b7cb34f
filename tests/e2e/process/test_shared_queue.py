"""Three ordinary users share four root agents, and submit from different nodes."""

import json
import shutil
import sys
from datetime import datetime

import pytest

from esnode.base.clock import unix_seconds
from tests.support.harness.agent.agents import NotInTime, needs_root, wait_until
from tests.support.harness.machines.shared_machine import shared_machine

pytestmark = [
    pytest.mark.process,
    needs_root,
    pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip"),
]

ADA, BOB, CY = "ada", "bob", "cy"
NODES = ("n1", "n2", "n3", "n4")
SHARED = "/var/lib/shared"
JOB = f"""echo $1 >> {SHARED}/started
until test -e {SHARED}/$1.end; do sleep 0.3; done
"""
# One process, because ten commands would cost ten starts of Python.
SWEEP = f"""import httpx
client = httpx.Client(transport=httpx.HTTPTransport(uds="/var/lib/n1/agent.sock"), timeout=60)
for n in range(10):
    spec = dict(name=f"sweep{{n}}", command=["sh", "{SHARED}/job", f"sweep{{n}}"])
    spec |= dict(devices=dict(gpu=1), time_limit=f"{{n + 1}}h")
    client.post("http://localhost/v1/jobs", json=dict(spec=spec)).raise_for_status()
"""


def on(node):
    return f"esnode --state-dir /var/lib/{node}"


class Lab:
    def __init__(self, machine):
        self.machine = machine
        self.run = machine.run
        self.run(
            "root",
            f"""groupadd esnode-users; gpasswd -M {ADA},{BOB},{CY} esnode-users
            mkdir -m 1777 {SHARED}; install -m 666 /dev/null {SHARED}/started
            cat > {SHARED}/job <<'END'\n{JOB}END
            chmod 644 {SHARED}/job""",
        )
        for node in NODES:
            self.run(
                "root",
                f"""{on(node)} agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0 \
                    > {node}.log 2>&1 &""",
            )
        for node in NODES:
            self.run("root", f"until test -S /var/lib/{node}/agent.sock; do sleep 0.1; done")
        self.run("root", f"{on('n1')} cluster init lab --name n1 --rack r01")
        for node, rack in zip(NODES[1:], ("r01", "r02", "r02"), strict=True):
            invite = f"{on('n1')} cluster invite --rack {rack}"
            self.run("root", f"{invite} | {on(node)} cluster join --name {node}")
        for node in NODES:
            self.wait_for_jobs(node, lambda listing: len(listing["nodes"]) == len(NODES))

    def wait_for_jobs(self, node, is_ready):
        """Return the first listing of `esnode jobs` that satisfies a condition."""
        listings = []

        def check():
            done = self.machine.attempt(CY, f"{on(node)} jobs --json")
            listings.append(json.loads(done.stdout) if done.returncode == 0 else None)
            return listings[-1] is not None and is_ready(listings[-1])

        wait_until(check, seconds=90, why=f"the jobs as {node} lists them")
        return listings[-1]

    def submit(self, user, node, name, options):
        command = f"job submit --name {name} {options} -- sh {SHARED}/job {name}"
        return self.machine.attempt(user, f"{on(node)} {command}")

    def wait_for_starts(self, count):
        """Return the names of the jobs that have started, in order."""

        def started():
            return self.run("root", f"cat {SHARED}/started").split()

        try:
            wait_until(lambda: len(started()) >= count, seconds=60, why=f"{count} jobs started")
        except NotInTime as error:
            error.add_note(self.machine.attempt(CY, f"{on('n1')} jobs --all --wide").stdout)
            raise
        return started()

    def wait_for_reserved_gpu(self):
        wait_until(
            lambda: '"reserved"' in self.machine.attempt(CY, f"{on('n4')} gpus --json").stdout,
            seconds=60,
            why="the wide job holds a GPU",
        )
        wait_until(
            lambda: "reserved for wide" in self.machine.attempt(CY, f"{on('n4')} gpus").stdout,
            seconds=60,
            why="the list names that job",
        )

    def wait_for_end(self, name):
        self.wait_for_jobs(
            "n1", lambda listing: name not in [job["name"] for job in listing["jobs"]]
        )


@pytest.fixture
def lab():
    with shared_machine(ADA, BOB, CY, hardware="simulated:h100x2") as machine:
        yield Lab(machine)


def waiting(listing):
    return [job for job in listing["jobs"] if job["state"] == "queued"]


def positions(listing):
    return [job["queue_position"] for job in waiting(listing)]


def hours_until(moment):
    return round((datetime.fromisoformat(moment).timestamp() - unix_seconds()) / 3600)


@pytest.mark.slow
def test_jobs_of_three_users_start_in_the_order_that_jobs_showed(lab):
    lab.run(ADA, f"{sys.executable} - <<'END'\n{SWEEP}END")
    assert sorted(lab.wait_for_starts(8)) == [f"sweep{number}" for number in range(8)]

    answer = lab.submit(BOB, "n2", "wide", "--gpus 2 --time 24h").stdout
    assert "in the queue: bob holds 0 GPUs, and ada holds 8.\nTime limits let it start by" in answer
    assert lab.submit(CY, "n3", "thesis", "--gpus 1 --time 24h").returncode == 0

    def is_settled(listing):
        names = [job["name"] for job in waiting(listing)]
        return positions(listing) == [1, 2, 3, 4] and names[0] in ("wide", "thesis")

    shown = waiting(lab.wait_for_jobs("n4", is_settled))
    order = [job["name"] for job in shown]
    assert order.index("thesis") < order.index("sweep8") < order.index("sweep9")
    assert "sweep7" in lab.run(ADA, f"{on('n1')} job ls")  # it was placed on another node

    # The sweep's jobs end in the order of their time limits, one for each hour.
    for hour in range(1, 1 + hours_until(shown[-1]["expected_start_at"])):
        lab.run(ADA, f"touch {SHARED}/sweep{hour - 1}.end")
        lab.wait_for_end(f"sweep{hour - 1}")
        if hour == 1:
            lab.wait_for_reserved_gpu()
        due = [job["name"] for job in shown if hours_until(job["expected_start_at"]) <= hour]
        assert lab.wait_for_starts(8 + len(due))[8:] == due
    assert lab.wait_for_starts(12)[8:] == order

    lab.run("root", f"{on('n1')} job limits --priority 5 --time 2h")
    wait_until(
        lambda: "2:00:00" in lab.run(BOB, f"{on('n2')} job limits"),
        seconds=60,
        why="n2 has the limits",
    )
    refused = lab.submit(BOB, "n2", "urgent", "--gpus 2 --priority 9")
    assert refused.returncode == 1
    assert "bob may use priorities up to 5, not 9" in refused.stdout

    # A user's selection reaches their jobs on every node, and nobody else's.
    assert lab.submit(ADA, "n4", "sweep10", "--gpus 2").returncode == 0
    lab.wait_for_jobs("n2", lambda listing: positions(listing) == [1])
    assert "1 job set to priority 2" in lab.run(ADA, f"{on('n2')} job priority 2 'sweep*'")
    assert lab.machine.attempt(BOB, f"{on('n2')} job cancel --user {ADA}").returncode == 4
    assert "jobs cancelled" in lab.run(ADA, f"{on('n2')} job cancel '*'")
    lab.wait_for_jobs(
        "n1", lambda listing: {job["name"] for job in listing["jobs"]} == {"wide", "thesis"}
    )
    assert "sweep0" in lab.run(ADA, f"{on('n1')} why sweep0")
