"""A stop lets a program save behind any wrapper, in a job and under `esnode instrument`."""

import contextlib
import shlex
import signal
import sys
import time

import psutil
import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.jobs.wrapped_training import (
    DEFAULT_SLURM,
    NEXT,
    POD,
    SLURM_SIGNALS_ALL,
    STOPPERS,
    is_suspended,
    save,
    slurm_variables,
    start,
    under_esnode_instrument,
)

slow = pytest.mark.slow
"""These tests outlast the 10 s after which `esnode instrument` kills leftovers."""


def python(code):
    """Return a wrapper that runs Python code, with the training's command in `sys.argv[1:]`."""
    imports = "import os, signal, subprocess, sys, time\n"
    return f'{sys.executable} -uc {shlex.quote(imports + code)} "$@"'


WRAPPERS = {
    "next line": f'"$@"; {NEXT}',
    "log filter": f'"$@" 2>&1 | tee log; {NEXT}',
    "nested": f"""sh -c '"$@"; {NEXT}' - "$@"; {NEXT}""",
    "background": f'"$@" & wait; {NEXT}',
    "retry": f'until "$@"; do {NEXT}; done; {NEXT}',
    "launcher": f'timeout 600 "$@"; {NEXT}',
    "daemon": f'mkfifo lines; (setsid "$@" 3>lines &); cat lines; {NEXT}',
    "exit trap": f"""trap 'test $? != 0 || rm -r out' EXIT; "$@"; {NEXT}""",
    "exit trap and background": f"""trap 'test -e out || echo early' EXIT; "$@" & wait; {NEXT}""",
    "own traps": f"""trap 'exit 143' TERM; trap 'exit 138' USR1; "$@"; {NEXT}""",
}
PYTHON_LAUNCHERS = {
    "run": "subprocess.run(sys.argv[1:])",
    "stream": "for line in subprocess.Popen(sys.argv[1:], stdout=-1).stdout: os.write(1, line)",
    "with a helper that handles the signal": """
subprocess.Popen(["perl", "-e", "$SIG{TERM} = sub { sleep 1; exit }; sleep 280"])
subprocess.run(sys.argv[1:])""",
    "in a pool": """
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
def train():
    sys.exit = os._exit  # the pool would catch SystemExit, and keep its worker
    code = sys.argv[3]; sys.argv[1] = sys.argv[4]; exec(code, {})
ProcessPoolExecutor(1, get_context("fork")).submit(train).exception()""",
    "in a pool of a fork server": """
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
code = "import os, sys; sys.exit = os._exit; sys.argv[1] = sys.argv[4]; "
code += "sys.stdout.reconfigure(line_buffering=True)" + sys.argv[3]
ProcessPoolExecutor(1, get_context("forkserver")).submit(exec, code, {}).exception()""",
}
STYLES = [("terminate", signal.SIGTERM), ("signal", signal.SIGUSR1)]


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        yield jobs


@pytest.fixture(params=["slurm", "pod"])
def scheduler(request, tmp_path):
    return POD if request.param == "pod" else slurm_variables(tmp_path, DEFAULT_SLURM)


def stopped(folder, wrapper, style, number=signal.SIGTERM, **variables):
    """Signal `esnode instrument` alone; return its exit code and the further output."""
    with under_esnode_instrument(folder, wrapper, style, **variables) as process:
        process.send_signal(number)
        printed, _ = process.communicate(timeout=100)
    return process.returncode, printed


@pytest.mark.parametrize(("style", "number"), STYLES)
@pytest.mark.parametrize("name", WRAPPERS)
def test_program_with_its_own_handler_saves_behind_a_script(
    tmp_path, scheduler, name, style, number
):
    code, printed = stopped(tmp_path, WRAPPERS[name], style, number, **scheduler)

    assert (code, printed) == (143, "saving\nsaved\n")
    assert (tmp_path / "out/last.pt").exists()


WITHOUT_PYTHON = """perl -e '$| = 1; print "training\\n"; sleep 1 until -e "finish"'"""
FLAG_TRAPS = {
    "variable": "trap 'LAST=1' USR1",
    "message": """trap "echo 'time is short' >log; export LAST=1" SIGUSR1""",
    "function": "last() {\n    touch STOP  # see below\n    LAST=1\n}\ntrap last USR1",
    "beside an exit trap": "trap : EXIT; trap 'LAST=1' USR1",
    "any command": "trap 'date >log && LAST=1' USR1",
}


@pytest.mark.parametrize("name", FLAG_TRAPS)
@pytest.mark.parametrize("command", ['"$@"', WITHOUT_PYTHON], ids=["python", "perl"])
def test_warning_spares_the_commands_of_a_script_that_traps_it(tmp_path, scheduler, name, command):
    """The script would take the killed round for finished, and exit with 0."""
    wrapper = f"""{FLAG_TRAPS[name]}\n{command}; echo "code $?, last $LAST" """
    variables = scheduler | {"TMPDIR": str(tmp_path)}
    with under_esnode_instrument(tmp_path, wrapper, "periodic", **variables) as process:
        process.send_signal(signal.SIGUSR1)
        wait_until(lambda: any(tmp_path.glob("esnode-*/passing")), seconds=60, why="the signal")
        (tmp_path / "finish").touch()
        printed, _ = process.communicate(timeout=100)

    assert (process.returncode, printed) == (0, "code 0, last 1\n")


def test_script_that_ignores_the_warning_runs_to_its_end(tmp_path, scheduler):
    variables = scheduler | {"TMPDIR": str(tmp_path)}
    wrapper = """trap '' USR1; "$@"; echo published"""
    with under_esnode_instrument(tmp_path, wrapper, "signal", **variables) as process:
        process.send_signal(signal.SIGUSR1)
        wait_until(lambda: any(tmp_path.glob("esnode-*/passing")), seconds=60, why="the signal")
        (tmp_path / "finish").touch()
        printed, _ = process.communicate(timeout=100)

    assert (process.returncode, printed) == (0, "published\n")


def test_warning_ends_make_after_the_save(tmp_path, scheduler):
    (tmp_path / "Makefile").write_text(f"all:\n\t@$(PYTHON) -u train.py signal\n\t@{NEXT}\n")
    wrapper = 'printf %s "$3" >train.py; exec make PYTHON="$1"'

    assert stopped(tmp_path, wrapper, "", signal.SIGUSR1, **scheduler) == (143, "saving\nsaved\n")


def test_launcher_that_exits_with_0_after_its_ranks_does_not_hide_the_stop(tmp_path, scheduler):
    launcher = """
signal.signal(signal.SIGTERM, lambda *_: None)
subprocess.run(sys.argv[1:], env=os.environ | {"LOCAL_RANK": "0"})"""

    code, printed = stopped(tmp_path, f"exec {python(launcher)}", "terminate", **scheduler)

    assert (code, printed) == (143, "saving\nsaved\n")


@pytest.mark.parametrize("style", ["hook", "terminate"])
@pytest.mark.parametrize("name", PYTHON_LAUNCHERS)
def test_python_launcher_runs_no_further_statement_under_a_scheduler(
    tmp_path, scheduler, name, style
):
    (tmp_path / "talkative").touch()
    wrapper = "exec " + python(f"{PYTHON_LAUNCHERS[name]}\nprint('published')")

    code, printed = stopped(tmp_path, wrapper, style, **scheduler)

    assert (code, "published" in printed) == (143, False)
    assert (tmp_path / "out/last.pt").exists()


@pytest.mark.parametrize("name", PYTHON_LAUNCHERS)
def test_python_launcher_runs_no_further_statement_in_a_job(jobs, name):
    job = start(jobs, "exec " + python(f"{PYTHON_LAUNCHERS[name]}\nprint('published')"), "hook")
    save(jobs, job)
    time.sleep(0.5)  # as a migration does, which first records the stop

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert "published" not in jobs.output(job)


def test_saved_training_frees_its_resources_and_exits_with_143_at_the_signal(jobs):
    holder = """
memory = b"x" * 200_000_000
os.set_inheritable(os.open("/dev/zero", os.O_RDONLY), True)  # as a driver's library may
code = sys.argv[3]; sys.argv[1] = "hook"; exec(code)"""
    job = start(jobs, f"exec {python(holder)}", "hook")
    save(jobs, job)
    training = psutil.Process(jobs.main_pid(job))
    assert training.memory_info().rss < 50_000_000
    assert training.num_fds() <= 4  # the standard streams, and at times the request

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.exit_code, status.checkpoint.is_saved) == ("stopped", 143, True)


def test_saved_training_exits_once_the_request_is_withdrawn(jobs):
    job = start(jobs, 'exec "$@"', "hook")
    save(jobs, job)

    jobs.path(job, "hook-request.json").unlink()

    assert jobs.wait_for_end(job).exit_code == 143


def test_job_is_stopped_if_its_migration_is_abandoned_after_the_save(jobs):
    job = start(jobs, "exec " + python("subprocess.run(sys.argv[1:]); print('published')"), "hook")
    save(jobs, job)
    assert jobs.look(job).holds_shells

    jobs.adapter.abandon_stop(job)

    assert jobs.wait_for_end(job).checkpoint.caused_exit
    assert "published" not in jobs.output(job)


@pytest.mark.parametrize("keep_running", [False, True])
def test_saved_training_keeps_waiting_through_a_further_request(jobs, keep_running):
    job = start(jobs, WRAPPERS["next line"], "hook", {"timeout": "1s"})
    save(jobs, job)
    time.sleep(1)
    jobs.adapter.checkpoint(job, keep_running=keep_running)
    time.sleep(0.5)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).checkpoint.is_saved
    assert "published" not in jobs.output(job)


@pytest.mark.parametrize("handler", ["lambda *_: None", "signal.SIG_IGN"])
def test_training_that_finishes_its_save_after_the_stop_signal_does_not_wait(jobs, handler):
    program = f"""
signal.signal(signal.SIGTERM, {handler})
code = sys.argv[3]; sys.argv[1] = "hook"; exec(code)"""
    job = start(jobs, f"{python(program)}; {NEXT}", "hook", stop={"grace": "280s"})
    jobs.path(job, "work/slow").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")
    jobs.adapter.stop(job)
    jobs.wait_for_phase(job, "stopping")
    time.sleep(0.5)

    jobs.path(job, "work/slow").unlink()

    assert jobs.wait_for_end(job).end == "stopped"
    assert "published" not in jobs.output(job)


POOL = """
from concurrent.futures import ProcessPoolExecutor
pool = ProcessPoolExecutor(1)
def save(*_):
    time.sleep(0.3)
    pool.submit(os.system, "mkdir out && echo weights >out/last.pt").result()
    pool.shutdown()
    sys.exit(143)
{}
signal.signal(signal.SIGTERM, save)
pool.submit(int).result()
print("training")
time.sleep(280)
"""
POOLS = {"plain": POOL.format("pool.submit(int).result()"), "inherited handler": POOL.format("")}


@pytest.mark.parametrize("name", POOLS)
def test_program_saves_through_its_children_under_a_scheduler(tmp_path, scheduler, name):
    code, _ = stopped(tmp_path, f"exec {python(POOLS[name])}", "", **scheduler)

    assert (code, (tmp_path / "out/last.pt").exists()) == (143, True)


@pytest.mark.parametrize("name", POOLS)
def test_program_saves_through_its_children_in_a_job(jobs, name):
    job = start(jobs, f"exec {python(POOLS[name])}", "")

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).exit_code == 143
    assert jobs.path(job, "work/out/last.pt").exists()


FORWARDING = """
child = subprocess.Popen(sys.argv[1:])
signal.signal(signal.SIGTERM, lambda *_: (time.sleep(0.2), child.terminate()))
sys.exit(child.wait() or 143)"""
WAITING = """
signal.signal(signal.SIGTERM, lambda *_: None)
subprocess.run(sys.argv[1:])
print("cleaned up")"""


def test_program_behind_a_wrapper_that_forwards_the_signal_gets_it_once(tmp_path, scheduler):
    (tmp_path / "slow").touch()
    wrapper = f"exec {python(FORWARDING)}"
    with under_esnode_instrument(tmp_path, wrapper, "terminate", **scheduler) as process:
        process.terminate()
        assert process.stdout.readline() == "saving\n"
        process.terminate()  # as `timeout` does, which signals its child and then its group
        time.sleep(0.5)
        (tmp_path / "slow").unlink()

        assert process.stdout.read() == "saved\n"


@pytest.mark.parametrize(("style", "grace"), [("terminate", "280s"), ("periodic", "8s")])
def test_wrapper_in_a_job_need_not_forward_the_signal(jobs, style, grace):
    job = start(jobs, f"exec {python(WAITING)}", style, stop={"grace": grace})

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).end == "stopped"
    assert jobs.output(job).endswith("cleaned up\n")
    assert jobs.path(job, "work/out/last.pt").exists() == (style == "terminate")


@pytest.mark.parametrize("exit_trap", ["", "trap : EXIT;"])
@pytest.mark.parametrize(
    ("style", "number", "trap"),
    [
        ("terminate", signal.SIGUSR1, "'kill -TERM $!; wait $!; exit 143' USR1"),
        ("signal", signal.SIGTERM, "'kill -USR1 $!; wait $!; exit 143' TERM"),
    ],
)
def test_trap_may_send_its_program_another_signal(
    tmp_path, scheduler, exit_trap, style, number, trap
):
    wrapper = f'{exit_trap} trap {trap}; "$@" & wait; {NEXT}'

    assert stopped(tmp_path, wrapper, style, number, **scheduler) == (143, "saving\nsaved\n")


@pytest.mark.parametrize("frame", ["exec {}", "sleep 280 >&- & {}; kill $! && echo next"])
def test_warning_that_spares_a_program_spares_its_children_and_its_script(tmp_path, frame):
    program = python('sys.exit(subprocess.run(["sh", "work.sh"]).returncode)')
    (tmp_path / "work.sh").write_text("echo training; until [ -e finish ]; do sleep 0.1; done")
    variables = slurm_variables(tmp_path, DEFAULT_SLURM)
    with under_esnode_instrument(tmp_path, frame.format(program), "", **variables) as process:
        process.send_signal(signal.SIGUSR1)
        time.sleep(2)
        (command,) = psutil.Process(process.pid).children()
        wait_until(lambda: not is_suspended(command.pid), seconds=60, why="the script's release")
        (tmp_path / "finish").touch()

        assert process.wait(100) == 0
        assert process.stdout.read() == ("next\n" if "next" in frame else "")


def test_program_that_saves_at_each_warning_gets_each_and_then_the_stop(tmp_path, scheduler):
    with under_esnode_instrument(tmp_path, WRAPPERS["next line"], "continue", **scheduler) as job:
        for _ in range(2):
            job.send_signal(signal.SIGUSR1)
            assert job.stdout.readline() + job.stdout.readline() == "saving\nsaved\n"
            time.sleep(1.1)

        job.terminate()

        assert (job.stdout.read(), job.wait()) == ("", 143)


def test_training_that_starts_after_the_warning_stops_its_script(tmp_path):
    program = """
print("training")
while not os.path.exists("loaded"): time.sleep(0.02)
code = sys.argv[3]; sys.argv[1] = "hook"; exec(code)"""
    variables = slurm_variables(tmp_path, DEFAULT_SLURM)
    with under_esnode_instrument(tmp_path, f"{python(program)}; {NEXT}", **variables) as process:
        process.send_signal(signal.SIGUSR1)
        time.sleep(2)
        (tmp_path / "loaded").touch()

        assert (process.stdout.read(), process.wait()) == ("saving\nsaved\n", 143)


@slow
@pytest.mark.parametrize("style", ["hook", "terminate"])
@pytest.mark.parametrize("traps", ["", "trap 'exit 143' TERM;"], ids=["bare", "own trap"])
def test_exit_trap_has_the_whole_grace_period(tmp_path, traps, style):
    copy = "trap 'sleep 12 && echo copied' EXIT"
    wrapper = f'exec > >(tee log); {traps} {copy}; "$@"; {NEXT}'

    assert stopped(tmp_path, wrapper, style, **POD) == (143, "saving\nsaved\ncopied\n")


def test_stop_signal_after_the_warning_does_not_interrupt_the_exit_trap(tmp_path, scheduler):
    (tmp_path / "copy.sh").write_text("echo copying; until [ -e finish ]; do sleep 0.1; done")
    wrapper = f"""trap 'sh copy.sh && echo copied' EXIT; "$@"; {NEXT}"""
    with under_esnode_instrument(tmp_path, wrapper, "signal", **scheduler) as process:
        process.send_signal(signal.SIGUSR1)
        while process.stdout.readline() not in ("copying\n", ""):
            pass
        process.terminate()
        time.sleep(1)
        (tmp_path / "finish").touch()

        assert (process.stdout.read(), process.wait()) == ("copied\n", 143)


STUBBORN = "perl -e '$SIG{TERM} = sub {}; sleep 280 while 1'"


@slow
@pytest.mark.parametrize(
    ("wrapper", "last_words"),
    [
        (f'trap : EXIT INT TERM; "$@"; sleep 25; {NEXT}', ""),
        (f'{STUBBORN} & "$@"; {NEXT}', ""),
        (f"""trap 'wait; echo copied' EXIT; {STUBBORN} & "$@"; {NEXT}""", "copied\n"),
    ],
    ids=["script that continues", "helper", "helper and trap"],
)
def test_leftovers_of_a_saved_training_are_killed(tmp_path, wrapper, last_words):
    variables = slurm_variables(tmp_path, DEFAULT_SLURM)

    code, printed = stopped(tmp_path, wrapper, "hook", signal.SIGUSR1, **variables)

    assert (code, printed) == (143, f"saving\nsaved\n{last_words}")


@slow
def test_child_that_outlives_a_program_with_its_own_handler_is_killed(tmp_path):
    assert stopped(tmp_path, f'{STUBBORN} & exec "$@"', "terminate", **POD)[1] == "saving\nsaved\n"


@slow
def test_long_save_is_awaited_after_the_script_has_exited(tmp_path):
    (tmp_path / "slow").touch()
    wrapper = """trap 'exit 143' TERM; "$@" & wait"""
    with under_esnode_instrument(tmp_path, wrapper, "terminate", **POD) as process:
        process.terminate()
        time.sleep(12)
        (tmp_path / "slow").unlink()

        assert process.stdout.read() == "saving\nsaved\n"


NOT_SUSPENDED = "was not suspended at the stop"
PLAIN_LAUNCHERS = {
    "run": PYTHON_LAUNCHERS["run"],
    "stream": PYTHON_LAUNCHERS["stream"],
    "system": "import shlex; os.system(shlex.join(sys.argv[1:]))",
    "thread": """import threading
threading.Thread(target=lambda: (subprocess.run(sys.argv[1:]), print("published"))).start()
time.sleep(280)""",
    "multiprocessing": """
import multiprocessing
code = "import sys; sys.argv[1] = sys.argv[4]" + sys.argv[3]
child = multiprocessing.get_context("fork").Process(target=exec, args=(code, {}))
child.start(); child.join()""",
    "asyncio": """import asyncio
async def train(): await (await asyncio.create_subprocess_exec(*sys.argv[1:])).wait()
asyncio.run(train())""",
}


def publishing(name):
    return "exec " + python(f"{PLAIN_LAUNCHERS[name]}\nprint('published')")


@pytest.mark.parametrize("style", ["signal", "terminate"])
@pytest.mark.parametrize("name", PLAIN_LAUNCHERS)
def test_launcher_waits_for_a_program_with_its_own_handler_in_a_job(jobs, name, style):
    job = start(jobs, f"touch talkative; {publishing(name)}", style, stop={"grace": "280s"})
    save(jobs, job)
    assert is_suspended(jobs.main_pid(job)) == (style == "signal")

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).end == "stopped"
    assert "published" not in jobs.output(job)
    assert NOT_SUSPENDED not in jobs.output(job)
    assert jobs.path(job, "work/out/last.pt").exists()


@pytest.mark.parametrize("style", ["signal", "terminate"])
@pytest.mark.parametrize(
    "reason",
    [
        "import socket; server = socket.create_server(('127.0.0.1', 0))",
        "signal.signal(signal.SIGTERM, lambda *_: None)",
    ],
)
def test_log_names_a_launcher_that_keeps_running(jobs, style, reason):
    launcher = python(f"{reason}; subprocess.run(sys.argv[1:])")
    job = start(jobs, f"exec {launcher}", style)
    save(jobs, job)

    jobs.adapter.stop(job)

    jobs.wait_for_end(job)
    assert jobs.output(job).count(NOT_SUSPENDED) == 1


@pytest.mark.parametrize(("style", "number"), [*STYLES, ("hook", signal.SIGTERM)])
@pytest.mark.parametrize("name", PLAIN_LAUNCHERS)
def test_launcher_waits_for_its_program_s_save_under_a_scheduler(
    tmp_path, scheduler, name, style, number
):
    code, printed = stopped(tmp_path, publishing(name), style, number, **scheduler)

    assert (code, "published" in printed) == (143, False)
    assert (tmp_path / "out/last.pt").exists()


SAVES_THROUGH_LAUNCHER = """
import os, signal, socket, sys, time
def save(*_):
    {request}
    os.system("mkdir out && echo weights >out/last.pt")
    os._exit(0)
signal.signal(signal.SIGTERM, save)
signal.signal(signal.SIGUSR1, save)
print("training", file=sys.stderr if os.isatty(0) else sys.stdout, flush=True)
time.sleep(280)
"""
SERVING_LAUNCHERS = {
    "listening socket": (
        """import socket
server = socket.create_server(("127.0.0.1", 0))
os.environ["PORT"] = str(server.getsockname()[1])
subprocess.Popen(program)
server.accept()[0].send(b"x")""",
        'socket.create_connection(("127.0.0.1", int(os.environ["PORT"]))).recv(1)',
    ),
    "pair of sockets": (
        """import socket
own, shared = socket.socketpair()
os.environ["SOCKET"] = str(shared.fileno())
subprocess.Popen(program, pass_fds=[shared.fileno()])
own.recv(1); own.send(b"x")""",
        'shared = int(os.environ["SOCKET"]); os.write(shared, b"?"); os.read(shared, 1)',
    ),
    "input": (
        """child = subprocess.Popen(program, stdin=-1)
while not os.path.exists("asked"): time.sleep(0.02)
child.stdin.close()""",
        'open("asked", "w"); sys.stdin.read()',
    ),
    "terminal": (
        """master, terminal = os.openpty()
subprocess.Popen(program, stdin=terminal, stdout=terminal, stderr=1)
os.read(master, 1); os.write(master, b"yes\\n")""",
        'os.write(1, b"?"); os.read(0, 1)',
    ),
    "files": (
        """subprocess.Popen(program)
while not os.path.exists("asked"): time.sleep(0.02)
open("answered", "w")""",
        'open("asked", "w")\n    while not os.path.exists("answered"): time.sleep(0.02)',
    ),
}


def serving(name):
    launcher, request = SERVING_LAUNCHERS[name]
    program = SAVES_THROUGH_LAUNCHER.format(request=request)
    code = f"program = [sys.executable, '-c', {program!r}]\n{launcher}\ntime.sleep(280)"
    return f"exec {python(code)}"


@pytest.mark.parametrize("where", STOPPERS)
@pytest.mark.parametrize("name", ["listening socket", "pair of sockets", "input", "terminal"])
def test_launcher_that_may_serve_the_save_keeps_running(tmp_path, where, name):
    STOPPERS[where](tmp_path, serving(name))

    assert (tmp_path / "out/last.pt").exists()


def test_suspended_launcher_is_continued_after_half_of_the_checkpoint_s_timeout(jobs):
    job = start(jobs, serving("files"), "", {"timeout": "4s"})
    jobs.adapter.checkpoint(job)
    assert is_suspended(jobs.main_pid(job))

    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")

    assert jobs.path(job, "work/out/last.pt").exists()


def test_suspended_launcher_is_continued_after_half_of_the_grace_period(jobs):
    job = start(jobs, serving("files"), "", stop={"grace": "6s"})

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).end == "stopped"
    assert jobs.path(job, "work/out/last.pt").exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1])
@pytest.mark.parametrize("is_shell_gone", [False, True])
def test_launcher_waits_although_slurm_has_ended_the_shell_of_os_system(
    tmp_path, number, is_shell_gone
):
    launcher = "import shlex; os.system(shlex.join(sys.argv[1:]) + '; true'); print('published')"
    variables = slurm_variables(tmp_path, SLURM_SIGNALS_ALL)
    with under_esnode_instrument(tmp_path, f"exec {python(launcher)}", **variables) as process:
        script, shell, training = psutil.Process(process.pid).children(recursive=True)
        training.send_signal(number)
        if is_shell_gone:
            shell.send_signal(number)
            wait_until(lambda: training.ppid() == process.pid, seconds=60, why="the shell's end")
        script.send_signal(number)
        process.send_signal(number)
        if not is_shell_gone:
            with contextlib.suppress(psutil.NoSuchProcess):
                shell.send_signal(number)

        assert (process.stdout.read(), process.wait()) == ("saving\nsaved\n", 143)


def test_killed_launcher_does_not_change_the_exit_code(tmp_path, scheduler):
    wrapper = f"exec timeout 600 {python(PLAIN_LAUNCHERS['run'])}"

    assert stopped(tmp_path, wrapper, "terminate", **scheduler)[0] == 143
