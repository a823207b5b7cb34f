"""`--socket ssh://`, from a laptop without a state directory, through OpenSSH to a real rack."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil
import pytest

from esnode.base.clock import unix_seconds
from esnode.client import fetch_status, request_document
from esnode.connection import ConnectionFailed, open_endpoint
from esnode.control.audit import AuditJournal
from esnode.control.audit.entries import entry_note
from tests.compat.racks import eventually
from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import (
    REPOSITORY,
    clean_environment,
    esnode_command,
    run_esnode,
    running_agent,
    wait_until,
)
from tests.support.harness.control.policy_agents import write_profile
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.programs import dies
from tests.support.harness.third_party.sshd import PASSWORD, UIDS, needs_sshd, running_sshd
from tests.support.harness.views.consoles import in_terminal

pytestmark = [pytest.mark.process, pytest.mark.peers, pytest.mark.xdist_group("ssh"), needs_sshd]
needs_tmux = pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed")
ONE, TWO = "gpu-01", "gpu-02"
NODE = "--socket=ssh://node"


class Laptop:
    """Holds the operator's keys, and reaches the rack's first node by SSH."""

    def __init__(self, home, sshd, rack):
        self.home, self.sshd, self.rack = home, sshd, rack

    def login(self, script=""):
        self.sshd.set_login(self.rack.state_dir(ONE), script)

    def run(self, *words, code=0, **more):
        more = {"PATH": self.sshd.path, "timeout_seconds": 120} | more
        done = run_esnode(self.home, *words, **more)
        assert done.returncode in (code if isinstance(code, tuple) else (code,)), done
        assert "Traceback" not in done.stderr
        return done

    def error(self, *words, code, **more):
        done = self.run(*words, code=code, **more)
        (line,) = done.stderr.splitlines()
        assert not done.stdout
        return line

    @contextmanager
    def started(self, *words):
        """Yield a running command, and a function that returns its output so far."""
        with tempfile.NamedTemporaryFile("w+") as output:
            process = subprocess.Popen(
                esnode_command(NODE, *words),
                cwd=self.home,
                env=clean_environment(self.home, PATH=self.sshd.path),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            try:
                yield process, Path(output.name).read_text
            finally:
                process.kill()
                process.wait()

    def submit(self, name, script, *flags, socket=NODE):
        words = ("job", "submit", "--json", f"--name={name}", *flags, "--", "sh", "-c", script)
        return json.loads(self.run(socket, *words).stdout)

    def form_cluster(self):
        """Create the cluster and its budget from the laptop, without a command on any node."""
        self.login()
        for name in (ONE, TWO):
            self.rack.start(name)
        self.run("cluster", "init", "lab", f"--name={ONE}", NODE)
        (self.home / "token").write_text(self.run("cluster", "invite", "--rack=r01", NODE).stdout)
        second = f"{NODE}{self.rack.state_dir(TWO)}/agent.sock"
        self.run("cluster", "join", f"--name={TWO}", "--token-file=token", second, code=(0, 1))
        cap = self.rack.power(ONE)["cap"]
        self.rack.budget_watts = cap["lowest_watts"] + cap["highest_watts"]
        slots = "".join(
            f'[[slots]]\nslot = "{name}"\nnode = "{name}"\nfloor = {cap["lowest_watts"] + 20}\n'
            for name in (ONE, TWO)
        )
        layout = f'rack = "r01"\nbudget = {self.rack.budget_watts}\n{slots}'
        (self.home / "rack.toml").write_text(layout)
        eventually(
            lambda: self.run("power", "create", "--file=rack.toml", "--yes", "--wait=0s", NODE)
        )
        wait_until(
            lambda: all(self.rack.grade(name) in ("A", "B") for name in (ONE, TWO)),
            seconds=120,
            why="the budget is enforced",
        )

    def wait_until_disconnected(self):
        wait_until(lambda: not self.sshd.open_count(), seconds=60, why="all sessions end")


@pytest.fixture(scope="module")
def site():
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)
        for name in ("sshd", "rack", "laptop"):
            (folder / name).mkdir()
        sshd = stack.enter_context(running_sshd(folder / "sshd"))
        flags = ("--enable-local-tsdb=true", "--jobs-to-peers=false")
        rack = PowerRack(folder / "rack", stack, (ONE, TWO), flags)
        rack.flags_of = lambda name: (
            *PowerRack.flags_of(rack, name),
            f"--local-tsdb-path={rack.folder / name}-history",
        )
        rack.within = {ONE: sshd.mounts}
        rack.state_dir(ONE).mkdir(mode=0o711)
        journal = AuditJournal(rack.state_dir(ONE) / "control", unix_seconds)
        journal.add(entry_note("restarted", about=["train.service"]))
        laptop = Laptop(folder / "laptop", sshd, rack)
        laptop.form_cluster()
        yield laptop


@pytest.fixture
def laptop(site):
    site.login()
    site.sshd.is_accepting = True
    return site


READS = {
    "status": "H100",
    "metrics gpu-only": "esnode_gpu_power_watts{",
    "nodes": TWO,
    "gpus": TWO,
    "jobs --json": "esnode.cluster_jobs/",
    "events --json": "esnode.events/",
    "history esnode_gpu_power_watts --json": "esnode.history/",
    "aiops risk --json": "esnode.aiops/",
    "cluster status": TWO,
    "cluster alerts --json": "esnode.cluster_alerts/",
    "racks r01": TWO,
    "cluster events": TWO,
    "cluster log": "r01",
    "cluster operator list --json": "esnode.cluster_operators/",
    "cluster invite --rack r01": "esnode-invite-",
    f"cluster drain {TWO} --dry-run --json": "esnode.drain_preview/",
    "power status": TWO,
    "power explain": ONE,
    "power capacity --json": "esnode.power_capacity/",
    "power gate --json": '"is_open": true',
    "power limit list --json": "esnode.power_limits/",
    "job list --json": "esnode.jobs/",
    "migrations --json": "esnode.migrations/",
    "control status": "thermal",
    "policy status --json": "esnode.policy_status/",
    "efficiency --json": "esnode.efficiency/",
    "report --json": "esnode.report/",
    "console --once --screen=gpu": "H100",
}


@pytest.mark.slow
@pytest.mark.parametrize("command", READS)
def test_read_command_logs_in_once_and_leaves_no_process(laptop, command):
    before = len(laptop.sshd.connections)

    done = laptop.run(*command.split(), NODE, code=(0, 1))  # 1: a busy machine is degraded

    assert READS[command] in done.stdout
    assert len(laptop.sshd.connections) == before + 1
    laptop.wait_until_disconnected()


@pytest.mark.slow
def test_changes_are_signed_on_the_laptop(laptop):
    rack = laptop.rack
    watts = rack.budget_watts + 100

    laptop.run("power", "budget", "set", "r01", str(watts), "--yes", "--wait=90s", NODE)
    limit = ("r01", "--reduce=1%", "--for=1h", "--reason=test", "--yes", "--wait=0s")
    laptop.run("power", "limit", "add", *limit, NODE)
    laptop.run("cluster", "drain", TWO, "--yes", NODE)
    laptop.run("cluster", "undrain", TWO, NODE)

    assert rack.power(ONE)["currencies"][0]["budget_watts"] == watts
    assert len(rack.agents[ONE].get("/v1/power/limits").json()["limits"]) == 1
    assert not list(rack.folder.rglob("authority.key"))
    assert [path.name for path in laptop.home.glob(".*")] == [".config"]


def test_example_script_sets_a_budget(laptop):
    watts = laptop.rack.budget_watts + 200
    command = [sys.executable, REPOSITORY / "docs/examples/set_budget.py", "r01", str(watts)]
    environment = clean_environment(laptop.home, PATH=laptop.sshd.path, ESNODE_SOCKET="ssh://node")

    subprocess.run(command, cwd=laptop.home, env=environment, check=True, capture_output=True)

    assert laptop.rack.power(ONE)["currencies"][0]["budget_watts"] == watts


@pytest.mark.slow
def test_local_files_are_read_here_and_node_state_there(laptop):
    profile = write_profile(laptop.home, policy(ALWAYS, "alert"))
    profile.write_text(profile.read_text() + "# padding\n" * 1000)
    laptop.run("apply", "-y", str(profile), NODE)
    assert laptop.rack.agents[ONE].get("/v1/policy").json()["profiles"]

    laptop.run("control", "pause", "sharing", "--socket=ssh://member@node")
    assert "paused: by 'member'" in laptop.run("control", "status", NODE).stdout
    laptop.run("control", "resume", "sharing", NODE)

    (entry,) = json.loads(laptop.run("why", "train.service", "--json", NODE).stdout)["before"]
    assert entry["line"] == "restarted"
    refused = laptop.run("why", "train.service", "--socket=ssh://member@node", code=(0, 1))
    assert "only root and the agent's user may read the audit log" in refused.stderr


@pytest.mark.slow
def test_job_runs_as_the_remote_user_without_the_laptops_directory(laptop):
    (laptop.home / "train.sh").write_text("echo from the laptop\n")
    member = "--socket=ssh://member@node"

    job = laptop.submit("who", 'echo "uid $(id -u) in $PWD"', "--wait", socket=member)
    assert f"uid {UIDS['member']} in " in laptop.run("logs", job["id"], member).stdout

    local = ("--", "sh", "train.sh")
    assert "copy it to the node" in laptop.error(member, "job", "submit", *local, code=2)
    done = laptop.run(member, "job", "submit", "--json", "--force", *local)
    assert str(laptop.home) not in done.stdout
    assert laptop.sshd.path not in done.stdout
    relative = (NODE, "job", "submit", "--workdir=.", "--", "true")
    assert "give an absolute path on the node" in laptop.error(*relative, code=2)


def test_large_bodies_pass_in_both_directions(laptop):
    variables = [f"--env=V{number}={'x' * 4000}" for number in range(10)]
    job = laptop.submit("big", 'echo "${#V9}"; seq 150000', "--wait", *variables)

    lines = laptop.run("job", "logs", "--tail=all", job["id"], NODE).stdout.split()

    assert lines == ["4000", *map(str, range(1, 150001))]


def test_logs_of_another_node_are_followed_until_the_job_ends(laptop):
    flag = laptop.rack.folder / "finish"
    script = f"echo first; until [ -e {flag} ]; do sleep 0.2; done; echo last"
    socket = f"{NODE}{laptop.rack.state_dir(TWO)}/agent.sock"
    job = laptop.submit("talker", script, socket=socket)

    with laptop.started("logs", "-f", job["id"]) as (process, output):
        wait_until(lambda: "first" in output(), seconds=120, why="the first line")
        flag.touch()
        assert process.wait(120) == 0
        assert "last" in output()


@pytest.mark.parametrize(
    ("command", "text"), [("events --follow", "Xid 13"), ("cluster events --follow", TWO)]
)
def test_stream_exits_with_3_when_the_connection_drops(laptop, command, text):
    with laptop.started(*command.split()) as (process, output):
        laptop.rack.run("simulated", "fault", "0", "xid", "13")
        wait_until(lambda: text in output(), seconds=120, why="an event")

        laptop.sshd.drop_connections()

        assert process.wait(60) == 3
        assert output().splitlines()[-1].startswith("esnode: lost the connection to node")


def test_wait_for_a_job_exits_with_3_when_the_connection_drops(laptop):
    with laptop.started("job", "submit", "--name=long", "--wait", "--", "sleep", "120") as started:
        process, output = started
        wait_until(lambda: "running" in output(), seconds=120, why="the job runs")

        laptop.sshd.drop_connections()

        assert process.wait(60) == 3
    laptop.run("job", "stop", "long", NODE)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_signal_leaves_no_process(laptop, number):
    with laptop.started("cluster", "events", "--follow") as (process, output):
        wait_until(lambda: TWO in output(), seconds=120, why="an event")
        (ssh,) = psutil.Process(process.pid).children()

        (os.killpg if number == signal.SIGINT else os.kill)(process.pid, number)  # as Ctrl-C

        assert process.wait(60) == (0 if number == signal.SIGINT else -number)
        laptop.wait_until_disconnected()
        wait_until(lambda: dies(ssh.pid), seconds=60, why="ssh exits")


@pytest.mark.slow
def test_setting_is_typed_once_and_an_agent_ignores_it(laptop, tmp_path):
    file = laptop.home / ".config/esnode/esnode.toml"
    try:
        laptop.run("config", "set", "socket=ssh://node")
        assert TWO in laptop.run("nodes", code=(0, 1)).stdout
        assert f"{file} selects a remote agent" in laptop.error("audit", "tail", code=2)
        before = len(laptop.sshd.connections)

        with running_agent(tmp_path, f"--config={file}", PATH=laptop.sshd.path) as agent:
            own = laptop.run("jobs", "--json", f"--state-dir={agent.state_dir}", code=(0, 1))

        assert TWO not in own.stdout
        assert len(laptop.sshd.connections) == before
    finally:
        file.unlink()
    laptop.login("export ESNODE_SOCKET=ssh://node")  # the relay must not connect onwards
    assert TWO in laptop.run("nodes", ESNODE_SOCKET="ssh://node", code=(0, 1)).stdout


@pytest.mark.slow
def test_ssh_configuration_applies(laptop):
    port = laptop.sshd.port
    for target in ("behind-jump", f"member@127.0.0.1:{port}"):
        assert ONE in laptop.run("power", "status", f"--socket=ssh://{target}", code=(0, 1)).stdout
    before = len(laptop.sshd.connections)
    try:
        for _ in range(2):
            laptop.run("control", "status", "--socket=ssh://shared")
        assert len(laptop.sshd.connections) == before + 1
    finally:
        subprocess.run([laptop.sshd.folder / "bin/ssh", "-O", "exit", "shared"], check=True)


def test_banner_of_the_login_shell_is_skipped(laptop):
    laptop.login(
        """echo Welcome; echo '{"error": 1}'; echo oops >&2; printf '\\377 {"no newline'"""
    )

    done = laptop.run("job", "list", "--json", NODE)

    assert json.loads(done.stdout)["schema"].startswith("esnode.jobs/")
    assert not done.stderr


@pytest.mark.parametrize(
    ("target", "login", "code", "message"),
    [
        ("nowhere.invalid", "", 3, "cannot connect to nowhere.invalid: Could not resolve hostname"),
        ("nobody@node", "", 4, "SSH login refused: nobody@127.0.0.1: Permission denied"),
        ("outsider@node", "", 4, "access is limited to root, the agent's user and the group"),
        ("node", "PATH=/usr/bin/none", 3, "esnode is not on the PATH"),
        ("node", "echo account expired >&2; exit 1", 3, "did not start on node: account expired"),
        ("node", "echo banner >&2; exec /usr/sbin/nologin", 3, "on node: This account is"),
        ("node/no/agent.sock", "", 3, "node: no agent answers at /no/agent.sock"),
    ],
)
@pytest.mark.parametrize("command", ["status", "control pause"])
def test_failure_is_one_line(laptop, command, target, login, code, message):
    laptop.login(login)
    words = (*command.split(), f"--socket=ssh://{target}")

    assert message in laptop.error(*words, code=code, within=laptop.sshd.mounts)  # without DNS


def test_library_shares_one_connection_between_threads_and_reconnects(laptop, monkeypatch):
    monkeypatch.setenv("PATH", laptop.sshd.path)
    before = len(laptop.sshd.connections)

    with open_endpoint(environment={"ESNODE_SOCKET": "ssh://node"}, reconnect=True) as endpoint:

        def read(name):
            path, schema = f"/v1/{name}", f"esnode.{name}/"
            return request_document(endpoint, path, schema=schema, timeout_seconds=60)["schema"]

        names = ["power", "jobs", "events", "status"] * 5
        with ThreadPoolExecutor(4) as pool:
            assert list(pool.map(read, names)) == [f"esnode.{name}/1" for name in names]
        assert len(laptop.sshd.connections) == before + 1

        def is_back():
            try:
                return fetch_status(endpoint) and len(laptop.sshd.connections) > before + 1
            except ConnectionFailed:
                return False

        laptop.sshd.drop_connections()
        wait_until(is_back, seconds=120, why="a new connection")
    laptop.wait_until_disconnected()


@needs_tmux
def test_console_prompts_once_and_acts_through_its_connection(laptop):
    command = esnode_command("console", "--socket=ssh://member@new-host", "--screen=cluster")

    def records():
        return laptop.rack.agents[ONE].get("/v1/cluster/operator-log").json()["records"]

    count = len(records())
    before = len(laptop.sshd.connections)

    with in_terminal(laptop.home, command, PATH=laptop.sshd.path) as terminal:
        terminal.sees("Are you sure you want to continue connecting")
        terminal.press("yes", "Enter")
        terminal.sees("password:")
        terminal.press(PASSWORD, "Enter")
        terminal.sees("● ONLINE", TWO, "Drain")
        terminal.press(f"/{TWO}", "Enter", "d")
        terminal.sees(f"Drain node {TWO}?", "y Confirm")
        terminal.press("y")
        wait_until(lambda: len(records()) > count, seconds=100, why="the drain is signed")
        assert "drain" in records()[-1]["line"]
        assert len(laptop.sshd.connections) == before + 1

        laptop.sshd.drop_connections()
        terminal.sees("Reconnecting", "SSH login refused")  # it never prompts over the screen
        terminal.press("F3")
        terminal.sees("exit status 0")
    laptop.run("cluster", "undrain", TWO, NODE)


@needs_tmux
def test_console_reconnects(laptop):
    command = esnode_command("console", NODE, "--refresh=500ms")

    with in_terminal(laptop.home, command, PATH=laptop.sshd.path) as terminal:
        terminal.sees("● ONLINE")
        laptop.sshd.is_accepting = False
        laptop.sshd.drop_connections()
        terminal.sees("OFFLINE", "cannot reconnect")
        laptop.sshd.is_accepting = True
        terminal.sees("● ONLINE")
        terminal.press("n")
        terminal.sees("run the console on the node")
        terminal.press("F3")
        terminal.sees("exit status 0")
        laptop.wait_until_disconnected()
