"""At a stop, a script's EXIT trap runs after the save, and does not take the stop for a success."""

import shlex
import signal
import subprocess
import sys

import pytest

from esnode.jobs.hook.esnode_hook import bash_traps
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


def test_exit_trap_sees_143_under_esnode_instrument(tmp_path):
    with under_esnode_instrument(tmp_path, TRAP + SCRIPTS["next line"]) as process:
        process.send_signal(signal.SIGTERM)
        assert process.stdout.read() == "saving\nsaved\n"

    assert (process.returncode, (tmp_path / "code").read_text()) == (143, "143\n")
    assert (tmp_path / "copy/last.pt").exists()


WITHOUT_STARTUP_FILE = {
    "cleared variable": ("env -u BASH_ENV bash", "{}"),
    "posix mode": ("bash --posix", "{}"),
    "trap in a subshell": ("bash", "({})"),
}


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("name", WITHOUT_STARTUP_FILE)
def test_bash_without_the_startup_file_learns_the_code_of_its_training(jobs, tmp_path, name, style):
    shell, frame = WITHOUT_STARTUP_FILE[name]
    text = frame.format(f"""set -e; export TERM=dumb; trap 'echo "code $?"' EXIT; "$@"; {NEXT}""")
    job = start(
        jobs, script_file(tmp_path, text, shell), style, environment={"CODE_AFTER_SAVE": "143"}
    )

    jobs.adapter.checkpoint(job)

    jobs.wait_for_output(job, "code 143", seconds=20)
    jobs.adapter.stop(job)
    assert jobs.wait_for_end(job).checkpoint.is_saved
    assert "code 143" in jobs.output(job)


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


def with_startup_file(folder, own_variables):
    folder.mkdir(exist_ok=True)
    bash_traps.write_startup_file(folder, signal.SIGTERM, own_variables)
    return own_variables | bash_traps.startup_variables(folder, own_variables)


def bash_output(code, variables):
    command = ["/bin/bash", "-euc", code]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=True)
    return done.stdout + done.stderr


def test_users_startup_file_loads_in_a_chain_of_jobs_and_on_another_machine(tmp_path):
    (tmp_path / "modules").write_text("echo loaded")
    first = with_startup_file(tmp_path / "job1", {"BASH_ENV": f"{tmp_path}/modules"})
    second = with_startup_file(tmp_path / "job2", first)

    assert "job1" not in second["BASH_ENV"]
    assert bash_output("trap -p URG | grep -c SIGURG", second) == "loaded\n1\n"
    (tmp_path / "job2" / bash_traps.STARTUP_FILE).unlink()
    assert bash_output("trap -p URG", second) == "loaded\n"


@pytest.mark.parametrize("own", ["$HOME/modules", "~/modules", "/a b/modules", "modules"])
def test_startup_file_that_is_no_plain_path_stays_as_the_user_has_set_it(tmp_path, own):
    assert with_startup_file(tmp_path, {"BASH_ENV": own}) == {"BASH_ENV": own}


def test_bash_still_replaces_itself_with_its_only_command(tmp_path):
    variables = with_startup_file(tmp_path, {})

    assert bash_output("/bin/cat /proc/$$/comm", variables) == "cat\n"


def test_kill_still_ends_a_script_that_waits_for_a_command(jobs, tmp_path):
    (tmp_path / "monitor.sh").write_text("touch started; sleep 280; :")
    helper = f"bash {tmp_path}/monitor.sh & until [ -e started ]; do sleep 0.1; done"
    job = jobs.bash(f'{helper}; kill $!; wait $!; echo "code $?"', checkpoint={"class": "app"})

    jobs.wait_for_end(job)

    assert "code 143" in jobs.output(job)
