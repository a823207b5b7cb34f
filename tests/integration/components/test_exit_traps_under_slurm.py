"""Some sites have Slurm signal every process, including the script that `esnode instrument` runs.

The script's EXIT trap must still wait for the save, and must not take the stop for a success.
"""

import contextlib
import os
import signal
import time

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.wrapped_training import (
    DEFAULT_SLURM,
    NEXT,
    SLURM_SIGNALS_ALL,
    is_suspended,
    slurm_variables,
    under_esnode_instrument,
)
from tests.support.harness.training.hooked_jobs import process_tree

TRAP = """
finish() { code=$?; echo $code >>code; sleep 0.2; cp -r out copy; [ $code != 0 ] || rm -r out; }
trap finish EXIT
"""
SCRIPTS = {
    "last line": '"$@"',
    "next line": f'"$@"; {NEXT}',
    "strict mode": f'set -eEuo pipefail; trap "{NEXT}" ERR; "$@"; {NEXT}',
    "background": f'"$@" & wait; {NEXT}',
    "nested shell": f"""sh -c '"$@"; {NEXT}' - "$@"; {NEXT}""",
    "log filter": f'"$@" | tee log; {NEXT}',
    "subshell": f'(cd .; "$@"; {NEXT}); {NEXT}',
    "own trap for SIGTERM": f"""trap 'exit 143' TERM; "$@"; {NEXT}""",
    "own traps for both signals": f"""trap 'exit 143' TERM USR1; "$@"; {NEXT}""",
}
PREPARATION = "sh -c 'echo training; exec sleep 280'"
"""Prints the line that the harness waits for, but nothing can save yet."""
HANGING_COMMAND = "sh hang.sh"

stop_signals = pytest.mark.parametrize(
    "number", [signal.SIGTERM, signal.SIGUSR1], ids=lambda number: number.name
)


def script_job(folder, text, config=SLURM_SIGNALS_ALL, cgroup_conf=None, **variables):
    """`config` is what `scontrol` prints. An empty text means that there is no Slurm."""
    variables |= {} if config == "" else slurm_variables(folder, config, cgroup_conf)
    (folder / "run.sh").write_text(text)
    (folder / "hang.sh").write_text("echo $$ >pid; exec sleep 280")
    return under_esnode_instrument(folder, 'exec bash run.sh "$@"', **variables)


def wait_for_preparation(process):
    wait_until(lambda: len(process_tree(process.pid)) == 3, seconds=60, why="the sleep")


def signal_as_slurm(process, number):
    for pid in process_tree(process.pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


@stop_signals
@pytest.mark.parametrize("name", SCRIPTS)
def test_exit_trap_runs_after_the_save_and_sees_the_stop(tmp_path, name, number):
    with script_job(tmp_path, TRAP + SCRIPTS[name]) as process:
        signal_as_slurm(process, number)
        assert "published" not in process.stdout.read()

    assert process.returncode == 143
    assert (tmp_path / "code").read_text() in ("143\n", f"{128 + number}\n")
    for folder in ("out", "copy"):
        assert (tmp_path / folder / "last.pt").read_text() == "weights\n"


def test_exit_trap_waits_for_the_save_if_the_signal_has_ended_a_subshell_first(tmp_path):
    (tmp_path / "slow").touch()
    (tmp_path / "tmp").mkdir()
    variables = {"TMPDIR": str(tmp_path / "tmp")}
    with script_job(tmp_path, TRAP + SCRIPTS["subshell"], **variables) as process:
        launcher, script, subshell, _ = process_tree(process.pid)
        os.kill(script, signal.SIGSTOP)  # so that the launcher's speed does not matter
        wait_until(lambda: is_suspended(script), seconds=60, why="the suspended script")
        for pid in (script, subshell):
            os.kill(pid, signal.SIGUSR1)
        wait_until(lambda: len(process_tree(script)) == 2, seconds=60, why="the orphaned training")
        os.kill(launcher, signal.SIGUSR1)
        assert process.stdout.readline() == "saving\n"
        wait_until(lambda: list(tmp_path.glob("tmp/*/saving")), seconds=60, why="the decision")
        os.kill(script, signal.SIGCONT)
        time.sleep(2)  # longer than the script waits for the launcher's decision
        (tmp_path / "slow").unlink()
        assert process.stdout.read() == "saved\n"

    assert (tmp_path / "copy/last.pt").exists()


@stop_signals
@pytest.mark.parametrize("command", ['"$@"', PREPARATION], ids=["training", "preparation"])
def test_exit_trap_survives_the_end_of_the_scripts_log_filter(tmp_path, command, number):
    text = f"exec > >(tee log) 2>&1; trap 'echo copying; touch copy' EXIT; {command}; :"
    with script_job(tmp_path, text) as process:
        wait_until(lambda: len(process_tree(process.pid)) >= 4, seconds=60, why="the command")
        signal_as_slurm(process, number)
        process.wait(timeout=100)

    assert (tmp_path / "copy").exists()


@pytest.mark.parametrize(
    "lines",
    [
        "trap 'exit 1' TERM; trap - TERM; trap ': >done' EXIT",
        "trap ': >done' EXIT; trap - INT TERM",
        """trap : EXIT; [ -n "$(trap -p TERM)" ] || trap 'touch done; exit 1' TERM""",
    ],
)
def test_script_that_manages_its_traps_keeps_them(tmp_path, lines):
    """Without the shield, a program that the EXIT trap starts may get the stop signal too."""
    with script_job(tmp_path, f"{lines}; {PREPARATION}; :") as process:
        wait_for_preparation(process)
        signal_as_slurm(process, signal.SIGTERM)
        process.wait(timeout=100)

    assert (tmp_path / "done").exists()


@pytest.mark.parametrize("config", [DEFAULT_SLURM, SLURM_SIGNALS_ALL])
@pytest.mark.parametrize("outer", ["", "trap : EXIT"], ids=["plain", "with a trap"])
def test_exit_trap_of_an_inner_script_is_not_interrupted(tmp_path, outer, config):
    (tmp_path / "inner.sh").write_text("""trap 'sleep 0.2 && cp -r out copy' EXIT; "$@"; :""")
    with script_job(tmp_path, f'{outer}\nbash inner.sh "$@"; :', config) as process:
        process.terminate()
        process.wait(timeout=100)

    assert (tmp_path / "copy/last.pt").exists()


@pytest.mark.parametrize(
    ("config", "cgroup_conf"),
    [(None, None), (DEFAULT_SLURM, "SignalChildrenProcesses=yes\n")],
    ids=["unknown", "option"],
)
def test_script_is_shielded_if_slurm_may_signal_every_process(tmp_path, config, cgroup_conf):
    with script_job(tmp_path, TRAP + SCRIPTS["next line"], config, cgroup_conf) as process:
        signal_as_slurm(process, signal.SIGTERM)
        process.wait(timeout=100)

    assert (tmp_path / "code").read_text() == "143\n"
    assert (tmp_path / "copy/last.pt").exists()


def test_slurm_is_not_asked_about_a_script_without_an_exit_trap(tmp_path):
    with script_job(tmp_path, "# trap finish EXIT\n" + SCRIPTS["next line"]):
        assert not (tmp_path / "asked").exists()


@pytest.mark.parametrize("config", [DEFAULT_SLURM, SLURM_SIGNALS_ALL])
@pytest.mark.parametrize("command", ["", "set -u "], ids=["own line", "after a command"])
def test_comment_does_not_change_a_stop(tmp_path, command, config):
    text = f"{command}# To end this script: kill $$\n{TRAP}{SCRIPTS['next line']}"
    with script_job(tmp_path, text, config) as process:
        if config == DEFAULT_SLURM:
            process.terminate()
        else:
            signal_as_slurm(process, signal.SIGTERM)
        assert process.stdout.read() == "saving\nsaved\n"

    assert (tmp_path / "code").read_text() == "143\n"


@stop_signals
def test_signal_for_the_launcher_alone_stops_the_script_too(tmp_path, number):
    with script_job(tmp_path, TRAP + SCRIPTS["next line"]) as process:
        process.send_signal(number)
        assert process.stdout.read() == "saving\nsaved\n"

    assert (process.returncode, (tmp_path / "code").read_text()) == (143, "143\n")
    assert (tmp_path / "copy/last.pt").exists()


@stop_signals
def test_signal_for_the_launcher_alone_stops_a_script_that_is_not_training(tmp_path, number):
    trap = """trap 'status=$?; sleep 0.2 && echo "code $status"' EXIT"""
    with script_job(tmp_path, f"{trap}; {PREPARATION}; {NEXT}") as process:
        process.send_signal(number)
        process.wait(timeout=100)
        assert process.stdout.read() == f"code {128 + number}\n"


def test_script_with_its_own_trap_decides_which_commands_get_the_signal(tmp_path):
    forward = """trap 'kill $!; wait $!; echo "code $?"' USR1"""
    with script_job(tmp_path, f"trap : EXIT; {forward}; {PREPARATION} & wait") as process:
        process.send_signal(signal.SIGUSR1)
        assert process.stdout.read() == "code 143\n"


def test_watchdog_still_ends_its_script(tmp_path):
    watchdog = "(until [ -s pid ]; do sleep 0.1; done; kill $$) &"
    text = f"trap 'kill $(<pid)' EXIT; echo training; {watchdog} {HANGING_COMMAND}; :"

    with script_job(tmp_path, text) as process:
        assert process.wait(timeout=100) == 143


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 137), (signal.SIGUSR1, 138)])
def test_stop_before_the_training_is_no_success_and_earns_no_restart(tmp_path, number, code):
    trap = """trap 'status=$?; sleep 0.2; echo "code $status $1"; exit 0' EXIT"""
    with script_job(tmp_path, f"{trap}; set -- own; {PREPARATION}; {NEXT}") as process:
        wait_for_preparation(process)
        signal_as_slurm(process, number)
        assert process.stdout.read() == f"code {128 + number} own\n"

    assert process.returncode == code


@pytest.mark.parametrize(
    ("trap", "config"),
    [("", SLURM_SIGNALS_ALL), (TRAP, DEFAULT_SLURM), (TRAP, "")],
    ids=["no trap", "default Slurm", "local"],
)
def test_kill_still_ends_other_scripts_at_once(tmp_path, trap, config):
    with script_job(tmp_path, f"{trap}{PREPARATION}; :", config) as process:
        wait_for_preparation(process)
        _, script, sleep = process_tree(process.pid)
        os.kill(script, signal.SIGTERM)
        try:
            assert process.wait(timeout=100) == 143
        finally:
            os.kill(sleep, signal.SIGKILL)


@pytest.mark.parametrize("start", ["bash monitor.sh &", "setsid -f sh detached.sh;"])
def test_kill_still_ends_a_helper_script_with_a_trap(tmp_path, start):
    monitor = f"trap 'kill $(<pid); touch ended' EXIT; echo $$ >monitor; {HANGING_COMMAND}; :"
    (tmp_path / "monitor.sh").write_text(monitor)
    # The launcher has adopted this helper by the time its bash starts.
    (tmp_path / "detached.sh").write_text("sleep 0.2; exec bash monitor.sh")
    text = f"""
        trap : EXIT; echo training
        {start} until [ -s pid ]; do sleep 0.1; done
        kill $(<monitor); until [ -e ended ]; do sleep 0.1; done
    """

    with script_job(tmp_path, text) as process:
        assert process.wait(timeout=100) == 0
