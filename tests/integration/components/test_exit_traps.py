"""At a stop, a script's EXIT trap runs after the save, and does not take the stop for a success."""

import shlex
import signal
import sys

import pytest

from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.jobs.wrapped_training import (
    NEXT,
    TRAINING,
    save,
    start,
    under_esnode_instrument,
)

TRAP = """
finish() { code=$?; echo $code >code; sleep 0.5; cp -r out copy; [ $code != 0 ] || rm -r out; }
trap finish EXIT
"""
SCRIPTS = {
    "last line": '"$@"',
    "next line": f'"$@"; {NEXT}',
    "strict mode": f'set -eEuo pipefail; trap "{NEXT}" ERR; "$@"; {NEXT}',
    "log filter": f'"$@" | tee log; {NEXT}',
    "function in a pipeline": f'main() {{ "$@"; {NEXT}; }}; main "$@" 2>&1 | tee log; {NEXT}',
    "function in the background": f'main() {{ "$@"; {NEXT}; }}; main "$@" & wait; {NEXT}',
    "subshell": f'("$@"; {NEXT}); {NEXT}',
    "background": f'"$@" & wait; {NEXT}',
    "condition": f'if "$@"; then {NEXT}; else {NEXT}; fi',
    "pool of GPUs": f'mkfifo pool; exec 3<>pool; "$@" & read -u 3 gpu; {NEXT}',
    "pool with a trap": f'trap "exit 143" TERM; mkfifo pool; "$@" & read gpu <>pool; {NEXT}',
    "posix mode": f'set -o posix; "$@"; {NEXT}',
    "debug trap": f'set -T; trap "echo debug" DEBUG; "$@"; {NEXT}',
    "one trap for all signals": f'trap "finish; trap - EXIT; exit" TERM INT; "$@"; {NEXT}',
}


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        yield jobs


def script_file(folder, text, shell="bash"):
    """Return a wrapper that runs this text from a file."""
    (folder / "run.sh").write_text(text)
    return f'exec {shell} {folder}/run.sh "$@"'


def stop(jobs, job):
    save(jobs, job)
    jobs.adapter.stop(job)
    return jobs.wait_for_end(job)


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("trap", ["trap 'cp -r out copy' EXIT", "trap 'cp -r out copy; exit' TERM"])
def test_trap_runs_after_the_save(jobs, trap, style):
    job = start(jobs, f'{trap}; "$@"; {NEXT}', style)
    save(jobs, job)

    jobs.adapter.stop(job)

    jobs.wait_for_end(job)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/copy/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("comment", ["", "#SBATCH --signal=SIGUSR1@90"])
def test_exit_trap_sees_143_if_the_stop_signal_is_trapped(jobs, tmp_path, comment, shell, style):
    training, script = tmp_path / "train.py", tmp_path / "run.sh"
    training.write_text(TRAINING)
    script.write_text(
        f"{comment}\ntrap 'exit 143' TERM; trap 'echo $? >code; cp -r out copy' EXIT\n"
        f"{shlex.join([sys.executable, str(training), style])}; {NEXT}\n"
    )
    job = start(jobs, f"exec {shell} {shlex.quote(str(script))}", style)
    save(jobs, job)

    jobs.adapter.stop(job)

    jobs.wait_for_end(job)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/code").read_text() == "143\n"
    assert jobs.path(job, "work/copy/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("name", SCRIPTS)
def test_exit_trap_sees_143_and_finishes(jobs, tmp_path, name, style):
    job = start(jobs, script_file(tmp_path, TRAP + SCRIPTS[name]), style)

    status = stop(jobs, job)

    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert jobs.path(job, "work/code").read_text() == "143\n"
    assert "published" not in jobs.output(job)
    for folder in ("out", "copy"):
        assert jobs.path(job, f"work/{folder}/last.pt").read_text() == "weights\n"


def test_exit_trap_of_a_nested_script_sees_the_code_of_another_stop_signal(jobs, tmp_path):
    inner = script_file(tmp_path, TRAP + SCRIPTS["next line"]).removeprefix("exec ")
    job = start(jobs, f"{inner}; {NEXT}", "hook", stop={"signal": "HUP"})

    stop(jobs, job)

    assert jobs.path(job, "work/code").read_text() == "129\n"
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/copy/last.pt").exists()


def test_checkpoint_request_does_not_kill_the_script_of_a_periodic_training(jobs, tmp_path):
    job = start(jobs, script_file(tmp_path, TRAP + SCRIPTS["next line"]), "periodic")

    status = stop(jobs, job)

    assert (status.end, status.checkpoint.caused_exit) == ("stopped", False)
    assert jobs.path(job, "work/code").read_text() == "143\n"


def test_script_that_only_sends_the_checkpoint_signal_is_not_killed_by_it(jobs, tmp_path):
    text = f"""{TRAP}"$@" & trap 'kill -USR1 $!; wait; exit 143' TERM; wait"""
    job = start(jobs, script_file(tmp_path, text), "signal")

    assert stop(jobs, job).end == "stopped"
    assert jobs.path(job, "work/copy/last.pt").read_text() == "weights\n"


def test_script_that_traps_the_checkpoint_signal_by_number_gets_it(jobs, tmp_path):
    text = "trap : EXIT; trap 'echo saved; exit' 10; echo training; while sleep 0.1; do :; done"
    (tmp_path / "run.sh").write_text(text)
    job = jobs.start("bash", str(tmp_path / "run.sh"), checkpoint={"class": "app"})
    jobs.wait_for_output(job, "training")

    jobs.adapter.checkpoint(job)

    jobs.wait_for_output(job, "saved", seconds=20)
    assert jobs.wait_for_end(job).checkpoint.caused_exit


def test_exit_trap_sees_143_under_esnode_instrument(tmp_path):
    with under_esnode_instrument(tmp_path, TRAP + SCRIPTS["next line"]) as process:
        process.send_signal(signal.SIGTERM)
        assert process.stdout.read() == "saving\nsaved\n"

    assert (process.returncode, (tmp_path / "code").read_text()) == (143, "143\n")
    assert (tmp_path / "copy/last.pt").exists()


def test_log_filter_outlives_the_trap_under_esnode_instrument(tmp_path):
    wrapper = """exec > >(tee log); trap 'sleep 0.2; echo copying' EXIT; "$@"; :"""
    with under_esnode_instrument(tmp_path, wrapper) as process:
        process.send_signal(signal.SIGTERM)

        assert process.stdout.read() == "saving\nsaved\ncopying\n"


WITHOUT_STARTUP_FILE = {
    "cleared variable": ("env -u BASH_ENV bash", "{}"),
    "posix mode": ("bash --posix", "{}"),
    "trap in a subshell": ("bash", "({})"),
    "subshell below a trap for SIGTERM": ("bash", "trap 'exit 143' TERM; ({}) | cat"),
}


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("name", WITHOUT_STARTUP_FILE)
def test_bash_without_the_startup_file_learns_the_code_of_its_training(jobs, tmp_path, name, style):
    shell, frame = WITHOUT_STARTUP_FILE[name]
    text = frame.format(f"""set -e; echo long-term run; trap 'echo "code $?"' EXIT; "$@"; {NEXT}""")
    job = start(
        jobs, script_file(tmp_path, text, shell), style, environment={"CODE_AFTER_SAVE": "143"}
    )

    jobs.adapter.checkpoint(job)

    jobs.wait_for_output(job, "code 143", seconds=20)
    jobs.adapter.stop(job)
    assert jobs.wait_for_end(job).checkpoint.is_saved
    assert "code 143" in jobs.output(job)


@pytest.mark.parametrize(
    "wrapper",
    [
        'source lib.sh; "$@"; :',
        """trap : EXIT; (set -e; trap 'echo "code $?"' EXIT; "$@"; :) | cat""",
    ],
)
def test_sourced_or_second_exit_trap_learns_the_code_of_its_training(jobs, tmp_path, wrapper):
    (tmp_path / "lib.sh").write_text("""set -e; trap 'echo "code $?"' EXIT""")
    job = start(jobs, wrapper.replace("lib.sh", f"{tmp_path}/lib.sh"), "hook")

    jobs.adapter.checkpoint(job)

    jobs.wait_for_output(job, "code 143", seconds=20)
    jobs.adapter.stop(job)
    assert jobs.wait_for_end(job).checkpoint.is_saved


def test_exit_code_reaches_a_bash_without_the_startup_file_through_inner_shells(jobs, tmp_path):
    text = """trap 'echo "code $?"' EXIT; sh -ec '"$@"; :' - "$@" """
    job = start(jobs, script_file(tmp_path, text, "bash --posix"), "hook")

    jobs.adapter.checkpoint(job)

    jobs.wait_for_end(job, seconds=20)
    assert jobs.output(job).endswith("code 143\n")


@pytest.mark.parametrize("name", WITHOUT_STARTUP_FILE)
def test_bash_without_the_startup_file_is_suspended_if_it_checks_no_code(jobs, tmp_path, name):
    shell, frame = WITHOUT_STARTUP_FILE[name]
    text = frame.format(f"""trap 'echo trap' EXIT; "$@"; {NEXT}""")
    job = start(jobs, script_file(tmp_path, text, shell), "signal")

    stop(jobs, job)

    assert jobs.output(job).endswith("saved\ntrap\n")


def test_kill_still_ends_a_script_that_waits_for_a_command(jobs, tmp_path):
    (tmp_path / "monitor.sh").write_text("touch started; sleep 280; :")
    helper = f"bash {tmp_path}/monitor.sh & until [ -e started ]; do sleep 0.1; done"
    job = jobs.bash(f'{helper}; kill $!; wait $!; echo "code $?"', checkpoint={"class": "app"})

    jobs.wait_for_end(job)

    assert "code 143" in jobs.output(job)
