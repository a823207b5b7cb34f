"""Calls every API route as each kind of user, on two real agents that run as root.

The expected rights are written out here, so that a mistake in the agent's own table of access rules
fails the test.
"""

import json
import shlex
import shutil
import sys

import pytest

from esnode.model.routes.table import ROUTES
from tests.support.harness.agent.agents import REPOSITORY, needs_root, wait_until
from tests.support.harness.machines.shared_machine import shared_machine

pytestmark = [
    pytest.mark.process,
    pytest.mark.xdist_group("roles"),
    needs_root,
    pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip"),
]

OPERATOR, OWNER, USER, OUTSIDER = "olga", "owen", "uma", "nina"
SOCKET = "/var/lib/esnode/agent.sock"
URL = "http://127.0.0.1:9100"
TOKEN = "correct-" * 4
ON_N2 = "esnode --state-dir /var/lib/n2"
KEYS = f"/home/{USER}/keys"


def routes(method, prefix, *endings):
    return {f"{method} {prefix}{ending}" for ending in endings}


ROOT_ONLY = {
    *routes("GET", "/v1/control/", "audit", "calibration"),
    *routes("POST", "/v1/control/", "calibration/start", "calibration/renew", "cluster/join"),
    *routes("POST", "/v1/control/policy/", "apply", "delete"),
}
OWNER_ONLY = {
    *routes("GET", "/v1/jobs/{job}", "", "/logs", "/audit", "/trace"),
    *routes("POST", "/v1/jobs/{job}/", "stop", "resume", "move", "delete-files", "terminal"),
    *routes("POST", "/v1/jobs/{job}/", "priority", "time-limit", "change-many", "exec"),
    *routes("POST", "/v1/jobs/{job}/", "check", "update"),
}
NOT_FOR_ROOT = routes("POST", "/v1/jobs/{job}/", "terminal", "exec", "check", "update")
JOB_USER_POSTS = {
    *routes("POST", "/", "v1/jobs", "orchestrator/submit"),
    *routes("POST", "/v1/control/", "jobs/check", "jobs/forward", "policy/plan"),
    "POST /v1/control/cluster/records",  # needs a signature
    "POST /v1/scheduler/migrate",  # served only with a scheduler
}
OPERATOR_ONLY = {name for name in ROUTES if name.startswith("POST")} - (
    ROOT_ONLY | OWNER_ONLY | JOB_USER_POSTS
)
WITH_TOKEN = {
    *routes("GET", "/v1/jobs/{job}", "", "/logs", "/explain"),
    *routes("POST", "/v1/jobs", "", "/{job}/stop", "/{job}/resume", "/{job}/delete-files"),
    *routes("POST", "/v1/jobs/{job}/", "priority", "time-limit", "change-many"),
    *routes("POST", "/orchestrator/", "register", "submit"),
    "GET /orchestrator/metrics",
}
READ_BY_PEERS = {
    "GET /status",
    *routes("GET", "/v1/", "settings", "power", "jobs", "migrations", "events", "control/rules"),
    *routes("GET", "/v1/", "policy", "scheduler", "efficiency", "history", "demand"),
    "GET /v1/power/limits/{limit}",
}
FORWARDED_FOR_ALL = routes(
    "GET", "/v1/", "aiops", "migrations", "scheduler", "control/rules", "jobs/{job}/whereabouts"
)
FORWARDED_FOR_OWNER = OWNER_ONLY | routes("GET", "/v1/jobs/{job}/", "explain", "options")


class Lab:
    """Two agents that run as root on one machine. Commands reach the agent n1 by default.

    Each agent has an ended job of the user `OWNER`.
    """

    def __init__(self, machine):
        self.machine = machine
        self.run = machine.run
        self.run(
            "root",
            f"""groupadd esnode; groupadd esnode-users
            gpasswd -M {OPERATOR} esnode; gpasswd -M {OWNER},{USER} esnode-users
            export ESNODE_ORCHESTRATOR_TOKEN={TOKEN} ESNODE_ORCHESTRATOR_USER={OWNER}
            ESNODE_ORCHESTRATOR_ENABLED=true esnode agent --listen-address 127.0.0.1:9100 \
                --cluster-bind 127.0.0.1:7947 > n1.log 2>&1 &
            {ON_N2} agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0 > n2.log 2>&1 &
            until test -S {SOCKET} -a -S /var/lib/n2/agent.sock; do sleep 0.1; done""",
        )
        self.jobs = {"n1": self._submit("esnode"), "n2": self._submit(ON_N2)}
        self.run(
            "root",
            f"""esnode cluster init lab --name n1
            esnode cluster invite --rack r01 | {ON_N2} cluster join --name n2
            cp -r .config/esnode/lab {KEYS}; chown -R {USER}: {KEYS}""",
        )
        self.wait_for_members()
        self.ids = {node["name"]: node["id"] for node in self._members("esnode")}

    def _submit(self, command):
        output = self.run(OWNER, f"{command} job submit --json -- true 2> /dev/null")
        return json.loads(output)["id"]

    def _members(self, command):
        output = self.machine.attempt("root", f"{command} nodes --json").stdout
        return json.loads(output)["nodes"]

    def wait_for_members(self):
        def are_alive():
            views = map(self._members, ("esnode", ON_N2))
            return all([node["state"] for node in view] == ["alive"] * 2 for view in views)

        wait_until(are_alive, seconds=90, why="both nodes are members")

    def walk(self, user, *arguments):
        """Request every API route as this user, and return each route's HTTP status."""
        program = (
            f"PYTHONPATH={REPOSITORY} {sys.executable} -m tests.support.harness.agent.route_walk"
        )
        return json.loads(self.run(user, f"{program} {shlex.join(arguments)}"))

    def audit(self, command="esnode"):
        lines = self.run("root", f"{command} audit tail -n 1000 --json").splitlines()
        return [json.loads(line) for line in lines]

    def wait_for(self, command, text):
        wait_until(
            lambda: text in " ".join(self.machine.attempt("root", command).stdout.split()),
            seconds=90,
            why=f"{command}: {text}",
        )


@pytest.fixture(scope="module")
def lab():
    with shared_machine(OPERATOR, OWNER, USER, OUTSIDER, hardware="simulated:h100x1") as machine:
        yield Lab(machine)


def with_status(statuses, *wanted):
    return {name for name, status in statuses.items() if status in wanted}


@pytest.mark.parametrize(
    ("user", "refused"),
    [
        (USER, ROOT_ONLY | OPERATOR_ONLY | OWNER_ONLY),
        (OWNER, ROOT_ONLY | OPERATOR_ONLY),
        (OPERATOR, ROOT_ONLY | OWNER_ONLY),
        ("root", NOT_FOR_ROOT),
    ],
    ids=["job user", "owner", "node operator", "root"],
)
def test_each_role_on_the_socket(lab, user, refused):
    statuses = lab.walk(user, "socket", SOCKET, lab.jobs["n1"])
    if "POST /v1/control/cluster/leave" not in refused:
        lab.run("root", "esnode cluster join")
        lab.wait_for_members()

    assert with_status(statuses, 401, 403) == refused
    assert not with_status(statuses, None, 500)


def test_a_user_without_a_role_is_refused_even_if_the_file_is_open(lab):
    assert set(lab.walk(OUTSIDER, "socket", SOCKET, lab.jobs["n1"]).values()) == {None}

    lab.run("root", f"chmod o+rw {SOCKET}")  # as on a file system without ACLs
    statuses = lab.walk(OUTSIDER, "socket", SOCKET, lab.jobs["n1"])
    lab.run("root", f"chmod o-rw {SOCKET}")

    assert set(statuses.values()) == {403}


@pytest.mark.slow
def test_tcp_serves_readers_and_the_token_only(lab):
    reader = lab.walk(OUTSIDER, "tcp", URL, lab.jobs["n1"])
    wrong = lab.walk(OUTSIDER, "tcp", URL, lab.jobs["n1"], "wrong-" * 6)
    holder = lab.walk(OUTSIDER, "tcp", URL, lab.jobs["n1"], TOKEN)

    private = {name for name, route in ROUTES.items() if route.needs_token}
    assert private >= ROOT_ONLY | OPERATOR_ONLY | OWNER_ONLY | JOB_USER_POSTS | WITH_TOKEN
    assert with_status(reader, 401, 403) == with_status(wrong, 401, 403) == private
    assert not with_status(holder, 401, 403, 500)
    assert with_status(holder, 404, 405) & private == private - WITH_TOKEN


@pytest.mark.slow
def test_peers_serve_only_the_listed_routes(lab):
    forward = ("forward", SOCKET, lab.jobs["n2"], lab.ids["n1"], lab.ids["n2"])
    read = lab.walk(USER, "read", SOCKET, lab.jobs["n2"], lab.ids["n2"])
    user, owner = lab.walk(USER, *forward), lab.walk(OWNER, *forward)
    root, key = lab.walk("root", *forward), lab.walk(USER, *forward, KEYS)

    def served(statuses):
        assert not with_status(statuses, 500, 502)
        return statuses.keys() - with_status(statuses, 403)

    assert served(read) == READ_BY_PEERS
    assert served(user) == served(root) == FORWARDED_FOR_ALL
    assert served(owner) == FORWARDED_FOR_ALL | FORWARDED_FOR_OWNER
    assert served(key) == served(owner) - NOT_FOR_ROOT | {"POST /v1/scheduler/migrate"}
    from_peer = [entry for entry in lab.audit(ON_N2) if entry.get("interface") == "peer"]
    assert {(USER, "n1", 403)} <= {(row["by"], row["address"], row["status"]) for row in from_peer}


@pytest.mark.parametrize(
    "command", ["release", "control pause", "control resume", "cluster leave --yes"]
)
def test_a_job_user_is_told_what_to_do(lab, command):
    done = lab.machine.attempt(USER, f"esnode {command}")

    assert done.returncode == 4
    assert done.stdout.count("esnode: ") == 1
    assert f"add {USER} to the group esnode" in " ".join(done.stdout.split())


def test_a_job_user_with_a_key_signs_and_is_recorded(lab):
    for verb in "drain", "undrain":
        lab.run(USER, f"esnode cluster {verb} n2 --operator-dir {KEYS} --yes")

    signed = [row for row in lab.audit() if row.get("route") == "POST /v1/control/cluster/records"]
    assert [row["by"] for row in signed[-2:]] == [USER, USER]


def test_a_submission_is_audited_but_is_no_decision(lab):
    job = lab.jobs["n1"]

    assert f"{OWNER} submitted job" in lab.run("root", f"esnode audit tail -n 99 --about {job}")
    assert "submitted job" not in lab.machine.attempt("root", f"esnode why {job}").stdout


@pytest.mark.slow
def test_warnings_timeline_and_audit_log_name_the_user(lab):
    lab.run(OPERATOR, "esnode release; esnode control pause")
    lab.wait_for("esnode status", f"released by {OPERATOR}")
    lab.wait_for(f"{ON_N2} cluster status", f"n1: The GPUs were released by {OPERATOR}")
    lab.wait_for(f"{ON_N2} cluster alerts", f"Automatic actions are paused (by {OPERATOR})")
    lab.run(OPERATOR, "esnode release --resume; esnode control resume; esnode cluster leave --yes")
    lab.wait_for("esnode cluster status", f"left cluster lab at the request of {OPERATOR}")
    lab.wait_for(f"{ON_N2} cluster events --since 1h", f"requested by {OPERATOR}")
    lab.run(OPERATOR, "esnode cluster join")
    lab.wait_for_members()

    for text in f"GPUs released by {OPERATOR}", f"{OPERATOR} paused automatic actions":
        lab.wait_for(f"{ON_N2} cluster events --since 1h", text)
    changes = [row for row in lab.audit() if row.get("status") == 200][-6:]
    assert {(row["by"], row["interface"]) for row in changes} == {(OPERATOR, "socket")}
    assert [row["route"].removeprefix("POST /v1/control/") for row in changes] == [
        *("gpus/release", "rules/pause", "gpus/resume", "rules/resume"),
        *("cluster/leave", "cluster/rejoin"),
    ]


def test_requests_over_tcp_are_recorded_without_their_token(lab):
    task = {"id": "night", "est_flops": 1e9}
    script = f"""import httpx
for token in {"guess-" * 6!r}, {TOKEN!r}:
    headers = {{"Authorization": "Bearer " + token}}
    print(httpx.post("{URL}/orchestrator/submit", json={task!r}, headers=headers).status_code)"""

    assert lab.run(OUTSIDER, f"{sys.executable} -c {shlex.quote(script)}").split() == ["401", "200"]

    over_tcp = [row for row in lab.audit() if row.get("interface") == "tcp"]
    assert {row["address"] for row in over_tcp} == {"127.0.0.1"}
    assert 401 in {row["status"] for row in over_tcp}
    assert over_tcp[-1]["line"].startswith(f"{OWNER} at 127.0.0.1 submitted task night")
    records = json.dumps(lab.audit()) + lab.run("root", "cat n1.log")
    assert TOKEN not in records
    assert "guess-" not in records
    lab.wait_for(
        "esnode metrics | grep 'refused_total.*tcp.* [1-9]'",
        'esnode_agent_requests_refused_total{interface="tcp"}',
    )


def test_only_the_owner_deletes_the_files_of_a_job_on_another_node(lab):
    command = f"esnode job cancel --delete-files {lab.jobs['n2']}"
    work = f"/var/lib/n2/jobs/{lab.jobs['n2']}/work"
    lab.run("root", f"mkdir -p {work} && touch {work}/result")

    assert lab.machine.attempt(USER, command).returncode == 4
    lab.run("root", f"test -e {work}/result")
    lab.run(OWNER, command)
    lab.run("root", f"test ! -e {work}")
