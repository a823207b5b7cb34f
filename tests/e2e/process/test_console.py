"""The console on a real terminal, against real agents."""

import json
import re
import shutil
import sys

import psutil
import pytest

from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.cli.demo.cluster import running_demo
from esnode.cli.demo.power import DemoRacks
from esnode.client import AgentForbids, request_document
from esnode.jobs.process.processes import start_ticks
from esnode.views.console.screens import SCREENS
from tests.support.harness.agent.agents import esnode_command, run_esnode, running_agent, wait_until
from tests.support.harness.views.consoles import in_terminal

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed"),
]
PROGRAM = r"""
import pathlib, signal, time
signal.signal(signal.SIGUSR1, lambda *_: pathlib.Path("saved").touch())
print("[bold]hello\033[2J", flush=True)
time.sleep(600)
"""


def console(folder, state_dir, *flags, **options):
    command = esnode_command("console", f"--state-dir={state_dir}", "--refresh=500ms", *flags)
    return in_terminal(folder, command, **options)


def confirm(terminal, key, question):
    terminal.press(key)
    terminal.sees(question, "y Confirm")
    terminal.press("y")


@pytest.mark.slow
def test_console_operates_a_running_cluster(tmp_path_factory):
    home, folder = tmp_path_factory.mktemp("home"), tmp_path_factory.mktemp("c")
    with running_demo(folder, nodes=2, racks=1, hardware="h100x2", show_progress=print) as demo:
        first, second = demo.machines
        other = next(node["id"] for node in demo.settled()["nodes"] if node["name"] == "n2")
        with pytest.raises(AgentForbids):
            request_document(
                first.endpoint, f"/v1/control/nodes/{other}?path=/v1/jobs/a/logs", schema=""
            )
        DemoRacks(demo, None).create_budgets(print)
        spec = {"name": "talker", "command": [sys.executable, "-c", PROGRAM]}
        (home / "job.json").write_text(
            json.dumps(spec | {"checkpoint": {"class": "app", "ready": "saved"}})
        )
        done = run_esnode(home, "job", "submit", "job.json", f"--state-dir={second.folder}")
        assert done.returncode == 0, done.stderr

        with console(home, first.folder, "--screen=cluster") as terminal:
            terminal.sees("n2", "Drain")
            confirm(terminal, "d", "Drain node n1?")
            terminal.sees("failed", "no operator keys")

        with console(home, first.folder, f"--operator-dir={demo.operator_folder}") as terminal:
            terminal.sees("● ONLINE")
            terminal.press("p")
            terminal.sees("enforced and metered", "n2 gpu1", "rack share", "node cap")
            terminal.press(":n2", "Enter")
            terminal.sees("n2 (via n1)", "H100")
            terminal.press("v")
            terminal.sees("All GPUs", "2/2 nodes", "JOB", "n1 ", "n2 ")
            terminal.press("j")
            terminal.sees("Migrations", "talker", "running")
            terminal.press("Enter")
            terminal.sees("[bold]hello?[2J")
            terminal.press("j")
            confirm(terminal, "m", "Migrate job talker?")
            terminal.sees("migrated", "running", "from 2 of 2 nodes")
            confirm(terminal, "x", "Stop job talker")
            wait_until(
                lambda: re.search(r"talker +n\d +stopped", terminal.text), seconds=60, why="stop"
            )
            terminal.press("c", "/n2", "Enter")
            confirm(terminal, "d", "Drain node n2?")
            log = ("/v1/cluster/operator-log", "esnode.operator_log/")
            wait_until(
                lambda: "drain" in second.ask(*log)["records"][-1]["line"], seconds=60, why="drain"
            )
            terminal.press("t")
            terminal.sees("job talker started")

            first.stop()
            first.reap()
            terminal.sees("OFFLINE", " s old", "job talker started")
            terminal.press("n")
            terminal.sees("not running", "n2", "learned", "answers", "H100")
            first.start()  # on another port
            terminal.sees("● ONLINE")
            terminal.press("F3")
            terminal.sees("exit status 0")


@pytest.mark.parametrize("is_released", [False, True])
def test_every_screen_renders_without_gpu_or_color_at_80x24(tmp_path_factory, request, is_released):
    folder = tmp_path_factory.mktemp("c")
    (folder / "esnode.toml").write_text("# mine\n")
    environment = request.getfixturevalue("release").environment if is_released else {}
    screens = {
        "1": "Load 1/5/15", "2": "No GPUs detected", "3": "INTERFACE", "4": "Tokens/J",
        "5": "OBSERVE ONLY", "7": "STANDALONE", "8": "Failure risk", "c": "cluster join",
        "p": "Caps", "v": "GPUs", "a": "Alerts",
        "j": "No jobs", "t": "newest first", "n": "running, pid", "6": "[Y]",
    }  # fmt: skip
    titles = {screen.key: screen.title for screen in SCREENS.values()}
    with (
        running_agent(folder, "--enable-gpu=false", **environment) as agent,
        console(folder, agent.state_dir, size=(80, 24), NO_COLOR="1") as terminal,
    ):
        terminal.sees("● ONLINE")
        for key, text in screens.items():
            terminal.press(key)
            terminal.sees(f"/ {titles[key]}"[:12], text)
            assert not re.search(r"[\[;][34]8;", terminal.tmux("capture-pane", "-p", "-e"))
        terminal.press("Right")
        confirm(terminal, "Space", "enable_cpu = false")
        wait_until(lambda: re.search(r"Host +\[N\]", terminal.text), seconds=60, why="the toggle")
        wait_until(lambda: agent.status()["load_avg_1m"] is None, seconds=60, why="CPU off")
        assert (folder / "esnode.toml").read_text().startswith("# mine\n")
        if not is_released:
            terminal.press("Down", "Space")
            terminal.sees("Nothing was changed", "enable_gpu is set by the agent's flag")


def test_without_an_agent_it_opens_the_node_overview_and_sigterm_restores_the_terminal(tmp_path):
    with console(tmp_path, tmp_path / "none") as terminal:
        terminal.sees("▶n  Node Overview", "not running", "Disk space")
        terminal.tmux("resize-window", "-x", "80", "-y", "24")
        terminal.sees("▶n Machine")
        psutil.Process(int(terminal.value("pane_pid"))).children()[0].terminate()
        terminal.sees("exit status 143")
        assert (terminal.value("alternate_on"), terminal.value("cursor_flag")) == ("0", "1")
    assert not (tmp_path / "none").exists()


def test_closing_the_terminal_ends_the_console(tmp_path):
    with console(tmp_path, tmp_path / "none") as terminal:
        terminal.sees("not running")
        (process,) = psutil.Process(int(terminal.value("pane_pid"))).children()
    try:
        wait_until(lambda: start_ticks(process.pid) is None, seconds=20, why="the exit")
    finally:
        if process.is_running():
            process.kill()


def test_console_without_a_terminal_needs_once_or_json(tmp_path):
    state = f"--state-dir={tmp_path}"
    assert "pass --once" in run_esnode(tmp_path, "cli", state).stderr
    done = run_esnode(tmp_path, "console", "--once", state)
    assert (done.returncode, "not running" in done.stdout) == (3, True)
    done = run_esnode(tmp_path, "node", "overview", "--json", state)
    assert (done.returncode, json.loads(done.stdout)["needs_attention"]) == (1, True)


def test_the_agent_imports_no_console_library_and_serves_no_token(tmp_path):
    environment = {"PYTHONVERBOSE": "1", "ESNODE_ORCHESTRATOR_TOKEN": "s3cret" * 8}
    with running_agent(tmp_path, **environment) as agent:
        settings = agent.get("/v1/settings")
        imported = set(re.findall(r"^import '(\w+)", agent.log_path.read_text(), re.MULTILINE))
    assert imported & {"trio", "rich", "textual", "pygments"} == {"trio"}
    assert settings.json()["orchestrator"]["has_token"]
    assert "s3cret" not in settings.text


@pytest.mark.parametrize(
    ("flags", "texts"),
    [
        (["--hardware=h100x2"], ["Demo: ", "H100"]),
        pytest.param(["--nodes=2"], ["Demo: ", "n2 gpu1"], marks=pytest.mark.slow),
        pytest.param([], ["Demo passed", "n3 gpu1"], marks=pytest.mark.slow),
    ],
)
def test_the_demo_opens_the_console(tmp_path_factory, flags, texts):
    folder = tmp_path_factory.mktemp("d")
    with in_terminal(folder, esnode_command("demo", *flags), TMPDIR=str(folder)) as terminal:
        terminal.sees("● ONLINE", *texts, seconds=240)
        terminal.press("q")
        terminal.sees("exit status 0")
    assert not list(folder.glob("esnode-demo-*"))


PROFILE = """
apiVersion: v1
kind: EfficiencyProfile
metadata: {name: busy, version: "1"}
policies:
  - name: hold-back
    target: gpu_temp_celsius
    condition: "> 10"
    action: {type: throttle_power, parameters: {limit_watts: 300}}
"""


@pytest.fixture
def loaded_node(tmp_path_factory):
    """An agent with busy GPUs, its console, and a function that runs commands against it."""
    folder = tmp_path_factory.mktemp("c")
    (folder / "busy.yaml").write_text(PROFILE)
    flags = "--hardware=simulated:h100x4 --scrape-interval=1s --enable-local-tsdb=true"
    with (
        running_agent(
            folder, *flags.split(), "--enforcement-mode=enforce", "--control-settle=1s"
        ) as agent,
        console(folder, agent.state_dir) as terminal,
    ):

        def run(command):
            done = run_esnode(folder, *command.split(), f"--state-dir={agent.state_dir}")
            assert done.returncode == 0, done.stderr

        terminal.sees("H100")
        run(f"simulated load all 1.0 --pid {terminal.value('pane_pid')}")
        yield agent, terminal, run


def test_a_policy_and_its_cap_are_shown(loaded_node):
    _, terminal, run = loaded_node
    run("apply busy.yaml -y")
    terminal.press("4")
    terminal.sees("hold-back", "firing", "WORKLOAD")
    terminal.press("p")
    terminal.sees("SET BY", "300 W", "policy")


@pytest.mark.slow
def test_history_an_incident_and_risk_are_shown(loaded_node):
    agent, terminal, run = loaded_node
    until = agent.status()["uptime_seconds"] + 30
    wait_until(lambda: agent.status()["uptime_seconds"] > until, seconds=90, why="a baseline")
    terminal.press("F5")
    terminal.sees("spike")
    run("apply busy.yaml -y")
    terminal.press("8")
    terminal.sees("CONFIDENCE", "Next step", "NORMAL")
    run("simulated fault 1 ecc uncorrected 2")
    terminal.sees("GPU 1: ")
    terminal.press("t")
    terminal.sees("all nodes", "slowdown: ")


def test_watching_the_overview_names_problems_that_do_not_fit(tmp_path):
    (tmp_path / "agent.log").write_text(f"{utc_text(unix_seconds())} [warning  ] hot\n")
    command = esnode_command("node", "overview", "--watch", f"--state-dir={tmp_path}")
    with in_terminal(tmp_path, command, size=(120, 10)) as terminal:
        terminal.sees("lines more", "! Needs attention: Agent", "Warnings of the last hour")
