"""`job submit --interactive`, in a real terminal, with two real agents of two GPUs each."""

import json
import random
import signal
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.harness.agent.agents import (
    clean_environment,
    esnode_command,
    slowness,
    wait_until,
)
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.job_agents import is_alive
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES
from tests.support.harness.views.terminals import Terminal

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("interactive")]

HERE, THERE = NAMES[:2]
SECRET = "hf_" + "never-stored" * 800  # too long for one exchange with the supervisor


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("pty"), stack)
        made.names = (HERE, THERE)
        made.form()
        yield made


def submit_in_terminal(rack, name, *words):
    options = (f"--state-dir={rack.state_dir(HERE)}", "job", "submit", f"--name={name}", "-i")
    variables = {"SHELL": "/bin/bash", "TERM": "xterm", "HF_TOKEN": SECRET, "SSH_AUTH_SOCK": "/s"}
    environment = clean_environment(rack.folder, **variables)
    return Terminal(esnode_command(*options, *words), cwd=rack.folder, env=environment)


@forked_commands()
def run(rack, *words, **options):
    return rack.run(*words, with_stderr=True, **options)


def jobs_named(rack, name):
    listed = (job for agent in rack.agents.values() for job in agent.get("/v1/jobs").json()["jobs"])
    return [job for job in listed if job["name"] == name and job["phase"] != "gone"]


def ended(rack, name, seconds=60):
    wait_until(
        lambda: [job["phase"] for job in jobs_named(rack, name)] == ["ended"],
        seconds=seconds,
        why=f"the end of {name}",
    )
    return jobs_named(rack, name)[0]


@contextmanager
def busy(rack, node):
    """Occupy both GPUs of a node with a job, until the block ends."""
    with forked_commands():
        words = ("job", "submit", "--json", "--gpus=2", f"--node={node}", "--", "sleep", "600")
        job = json.loads(rack.run(*words, on=node))["id"]
    wait_until(lambda: rack.job(node, job)["state"] == "running", seconds=60, why="it runs")
    try:
        yield
    finally:
        run(rack, "job", "cancel", job, on=node)


def test_a_shell_waits_for_its_turn_and_then_works_on_another_node(rack):
    with ExitStack() as stack:
        stack.enter_context(busy(rack, HERE))
        with busy(rack, THERE):
            shell = stack.enter_context(submit_in_terminal(rack, "shell", "--gpus=1"))
            shell.expect("waiting: .*Ctrl-C cancels")
        shell.expect(f"runs on {THERE}")

        shell.type("echo in $PWD $TERM ${#HF_TOKEN} [$SSH_AUTH_SOCK] $ESNODE_JOB_GPU_UUIDS\n")
        gpu = shell.expect(rf"in {rack.folder} xterm {len(SECRET)} \[\] (GPU-\S+)")[1]
        assert jobs_named(rack, "shell")[0]["gpus"] == [gpu]

        shell.resize(33, 111)
        shell.type("stty size\n")
        shell.expect("33 111")

        shell.type("sh -c 'echo slee''ping; exec sleep 600'\n")
        shell.expect("sleeping")
        shell.type("\x1a")
        shell.expect("Stopped")
        shell.type("kill -9 %1; sh -c 'echo slee''ping; exec sleep 600'\n")
        shell.expect("sleeping")
        shell.type("\x03")
        shell.expect(r"\^C")
        shell.type("echo code $?\n")
        shell.expect("code 130")

        assert "lose its terminal" in run(rack, "job", "migrate", "shell", "--to", HERE, code=1)
        assert "is interactive" in run(rack, "job", "stop", "--requeue", "shell", code=1)

        # More output than the supervisor buffers, right before the exit.
        shell.type("seq 40000; exit 7\n")
        assert shell.exit_code() == 7
        assert "".join(f"{number}\r\n" for number in range(1, 40001)) in shell.screen
        assert shell.has_first_modes

    assert ended(rack, "shell")["exit_code"] == 7
    assert "was interactive" in run(rack, "job", "resume", "--restart", "shell", code=1)
    stored = (path for path in rack.folder.rglob("*") if path.is_file())
    assert not [path for path in stored if b"never-stored" in path.read_bytes()]


def test_signals_reach_the_command_and_a_logout_frees_the_gpu(rack):
    script = "trap 'echo caught' USR1; sleep 600 & echo child $!; while :; do wait; done"
    with submit_in_terminal(rack, "logout", "--gpus=1", "--", "bash", "-c", script) as terminal:
        child = int(terminal.expect(r"child (\d+)\s")[1])
        terminal.process.send_signal(signal.SIGUSR1)
        terminal.expect("caught")

    assert ended(rack, "logout")["reason"].startswith("the job's terminal disconnected")
    assert not is_alive(child)


@pytest.mark.parametrize("how", ["logout", pytest.param("interrupt", marks=pytest.mark.slow)])
def test_a_waiting_job_ends_with_its_terminal(rack, how):
    name = f"waiting-{how}"
    with busy(rack, HERE):
        with submit_in_terminal(rack, name, "--gpus=1", f"--node={HERE}") as terminal:
            terminal.expect("waiting: ")
            if how == "interrupt":
                terminal.type("\x03")
                assert terminal.exit_code() == 130
        job = ended(rack, name)

    assert (job["is_cancelled"], job["attempt"]) == (True, 0)


def test_without_a_terminal_nothing_is_submitted(rack):
    assert "ssh -t" in run(rack, "job", "submit", "--name=piped", "--interactive", code=2)
    assert not jobs_named(rack, "piped")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (("--time=3s",), 128 + signal.SIGHUP, "the job was stopped: .*time limit"),
        (("--force", "--", "/no/such/program"), 127, "cannot start /no/such/program"),
        (("--", "sh", "-c", "kill -9 $$"), 128 + signal.SIGKILL, "runs on"),
        (("--preemptible",), 2, "cannot be restarted without its terminal"),
    ],
)
def test_the_exit_code_and_its_reason_arrive(rack, words, code, text):
    with submit_in_terminal(rack, "code", *words) as terminal:
        terminal.expect(text)
        assert terminal.exit_code() == code


@pytest.mark.slow
def test_a_shell_survives_a_restart_of_both_agents(rack):
    with submit_in_terminal(rack, "restart", "--gpus=1", f"--node={THERE}") as shell:
        shell.type("kept=value; echo $kept\n")
        shell.expect(r"\svalue\s")
        for name in THERE, HERE:
            rack.agents[name].end()
            shell.type(f"echo $kept-{name}\n")
            rack.start(name)
            shell.expect(f"value-{name}")
        shell.process.terminate()
        shell.expect("the job was stopped: its client got SIGTERM")

    assert ended(rack, "restart")["attempt"] == 1


@pytest.mark.slow
def test_jobs_of_a_killed_client_end_and_run_no_command_without_it(rack):
    marker = rack.folder / "ran"
    there = ("--gpus=2", f"--node={THERE}")
    with submit_in_terminal(rack, "running", *there) as running:
        running.expect("runs on")
        with (
            submit_in_terminal(rack, "waiting", *there) as waiting,
            ExitStack() as stack,
        ):
            waiting.expect("waiting: ")
            with busy(rack, HERE):
                words = ("--gpus=1", f"--node={HERE}", "--", "touch", str(marker))
                late = stack.enter_context(submit_in_terminal(rack, "late", *words))
                late.expect("waiting: ")
                for terminal in late, waiting, running:
                    terminal.process.kill()

    for name in "running", "waiting", "late":
        assert "terminal disconnected" in ended(rack, name, seconds=120)["reason"]
    assert jobs_named(rack, "late")[0]["attempt"] == 1
    assert not marker.exists()


@pytest.mark.slow
@pytest.mark.parametrize("program", ["bash", "dash"])
def test_a_stop_lets_a_script_in_the_shell_finish_its_trap(rack, program):
    saved = rack.folder / f"saved-{program}"
    (rack.folder / "trap.sh").write_text(
        f"trap 'sleep 0.5; echo $? > {saved}; exit' TERM\n"
        "sh -c 'echo working; exec sleep 280' & wait\n"
    )
    with submit_in_terminal(rack, f"trap-{program}", "--", program) as shell:
        shell.expect("runs on")
        shell.type("bash trap.sh\n")
        shell.expect("working")

        run(rack, "job", "stop", f"trap-{program}")

        assert ended(rack, f"trap-{program}")["exit_signal"] != signal.SIGKILL
        assert saved.read_text() == "0\n"


def exec_command(rack, *words):
    return esnode_command(f"--state-dir={rack.state_dir(HERE)}", "job", "exec", *words)


def running(rack, name):
    wait_until(
        lambda: [job["state"] for job in jobs_named(rack, name)] == ["running"],
        seconds=60,
        why=f"{name} runs",
    )
    return jobs_named(rack, name)[0]


@pytest.mark.slow
def test_exec_has_the_jobs_gpus_passes_any_bytes_and_ends_with_the_job(rack):
    environment = clean_environment(rack.folder, SHELL="/bin/bash", TERM="xterm")
    data = random.Random(1).randbytes(150_000)

    def execute(*command):
        words = exec_command(rack, "host", "--", *command)
        return subprocess.run(words, input=data, capture_output=True, env=environment, check=False)

    run(
        rack,
        "job",
        "submit",
        "--name=host",
        "--gpus=1",
        f"--node={THERE}",
        "--time=9m",
        "--",
        "sleep",
        "600",
    )
    (gpu,) = running(rack, "host")["gpus"]

    done = execute("sh", "-c", "cat; echo $ESNODE_JOB_GPU_UUIDS >&2; exit 7")
    assert (done.returncode, done.stderr.decode(), done.stdout) == (7, f"{gpu}\n", data)
    absent = execute("no-such-program")
    assert (absent.returncode, b"cannot start no-such-program" in absent.stderr) == (127, True)

    with Terminal(exec_command(rack, "-it", "host", "bash"), env=environment) as shell:
        shell.expect(r"the job stops in \d min.*`esnode job time \+1h \w+`")
        shell.type("echo $TERM=$$.\n")
        pid = int(shell.expect(r"xterm=(\d+)\.")[1])
    wait_until(lambda: not is_alive(pid), seconds=30, why="the hangup ends the shell")
    assert jobs_named(rack, "host")[0]["state"] == "running"

    with Terminal(exec_command(rack, "host"), env=environment) as shell:
        shell.type("sleep 600 & echo child=$!.\n")
        pid = int(shell.expect(r"child=(\d+)\.")[1])
        run(rack, "job", "cancel", "host")
        assert shell.exit_code() != 0
        assert shell.has_first_modes
    ended(rack, "host")
    assert not is_alive(pid)


@pytest.mark.slow
def test_short_job_uses_held_gpus_and_cannot_be_extended_beyond_the_holders_start(rack):
    def submit(name, *options):
        words = ("job", "submit", f"--name=fill-{name}", f"--node={THERE}", *options)
        return run(rack, *words, "--", "sleep", "600")

    assert "gets 1 GPU, stops after 4 h, runs in" in submit("long", "--gpus=1", "--time=4h")
    running(rack, "fill-long")
    submit("wide", "--gpus=2")
    submit("late", "--gpus=1", "--time=5h")
    submit("short", "--gpus=1", "--time=5m")
    running(rack, "fill-short")

    assert "extended by 1 h" in run(rack, "job", "time", "+1h", "fill-short")
    for limit in "5h", "unlimited":
        assert "ahead of fill-wide" in run(rack, "job", "time", limit, "fill-short", code=1)
    assert "has already run" in run(rack, "job", "time", "0.01s", "fill-long", code=1)
    assert "time left: 1 h" in run(rack, "jobs")
    assert "4 jobs cancelled" in run(rack, "job", "cancel", "fill-*")
    *results, summary = run(rack, "job", "wait", "fill-*", code=1).splitlines()
    assert "".join(results).count("cancelled") == 4
    assert summary == "waited for 4 jobs: 0 succeeded, 4 cancelled"
    assert not ended(rack, "fill-wide")["attempt"]


@pytest.mark.slow
def test_log_file_gets_the_final_output_of_a_job(rack):
    script = "trap 'sleep 1; echo saved >&2; exit' TERM; sleep 600 & echo started; wait"
    log = f"--log={rack.folder}/%x.log"
    said = run(rack, "job", "submit", "--name=kept", log, "--", "sh", "-c", script)
    assert "no GPU (add --gpus 1), has no time limit" in said
    wait_until(lambda: "started" in run(rack, "job", "logs", "kept"), seconds=60, why="output")

    run(rack, "job", "cancel", "kept")
    ended(rack, "kept")

    assert (rack.folder / "kept.log").read_text() == "started\nsaved\n"
    assert "saved" in run(rack, "job", "logs", "kept")


@pytest.mark.slow
def test_supervisor_lets_an_extended_job_outlive_its_first_limit(rack):
    limit = round(10 * slowness())
    run(
        rack,
        "job",
        "submit",
        "--name=longer",
        f"--time={limit}s",
        f"--node={HERE}",
        "--",
        "sleep",
        str(limit + 6),
    )
    running(rack, "longer")

    run(rack, "job", "time", "+1h", "longer")

    assert ended(rack, "longer")["state"] == "succeeded"
