"""Slurm signals every process of a step, including the script that `esnode instrument` runs.

The script's EXIT trap must still wait for the save, and must not take the stop for a success.
"""

import contextlib
import os
import signal

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.wrapped_training import NEXT, under_esnode_instrument
from tests.support.harness.training.hooked_jobs import process_tree

SLURM = {"SLURM_JOB_ID": "7"}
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
    "own trap for SIGTERM": f"""trap 'exit 143' TERM; "$@"; {NEXT}""",
    "own traps for both signals": f"""trap 'exit 143' TERM USR1; "$@"; {NEXT}""",
}
PREPARATION = "echo training; sleep 280"
"""Prints the line that the harness waits for, but nothing can save yet."""

stop_signals = pytest.mark.parametrize(
    "number", [signal.SIGTERM, signal.SIGUSR1], ids=lambda number: number.name
)


def script_job(folder, text, **variables):
    (folder / "run.sh").write_text(text)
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
    with script_job(tmp_path, TRAP + SCRIPTS[name], **SLURM) as process:
        signal_as_slurm(process, number)
        assert "published" not in process.stdout.read()

    assert process.returncode == 143
    assert (tmp_path / "code").read_text() in ("143\n", f"{128 + number}\n")
    for folder in ("out", "copy"):
        assert (tmp_path / folder / "last.pt").read_text() == "weights\n"


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 137), (signal.SIGUSR1, 138)])
def test_stop_before_the_training_is_no_success_and_earns_no_restart(tmp_path, number, code):
    trap = """trap 'status=$?; sleep 0.2; echo "code $status $1"; exit 0' EXIT"""
    with script_job(tmp_path, f"{trap}; set -- own; {PREPARATION}; {NEXT}", **SLURM) as process:
        wait_for_preparation(process)
        signal_as_slurm(process, number)
        assert process.stdout.read() == f"code {128 + number} own\n"

    assert process.returncode == code


@pytest.mark.parametrize(("trap", "variables"), [("", SLURM), (TRAP, {})], ids=["no trap", "local"])
def test_kill_still_ends_other_commands_at_once(tmp_path, trap, variables):
    with script_job(tmp_path, f"{trap}{PREPARATION}; :", **variables) as process:
        wait_for_preparation(process)
        *_, sleep = process_tree(process.pid)
        process.terminate()
        try:
            assert process.wait(timeout=100) in (137, 143)
        finally:
            os.kill(sleep, signal.SIGKILL)


def test_kill_still_ends_a_helper_script_with_a_trap(tmp_path):
    (tmp_path / "monitor.sh").write_text("trap : EXIT; sh -c 'echo $$ >pid; exec sleep 280'; :")
    helper = "bash monitor.sh & until [ -s pid ]; do sleep 0.1; done"
    text = f'trap : EXIT; echo training; {helper}; kill $!; wait $!; echo "code $?"; kill $(<pid)'

    with script_job(tmp_path, text, **SLURM) as process:
        assert process.wait(timeout=100) == 0
        assert process.stdout.read() == "code 143\n"
