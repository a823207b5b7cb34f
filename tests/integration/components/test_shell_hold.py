"""After a save for a stop, the shell script around a training runs no further command."""

import itertools
import shlex
import signal
import threading

import pytest

from esnode.jobs.process import processes, shell_hold
from esnode.jobs.process.local import LocalProcesses
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.jobs.wrapped_training import (
    NEXT,
    is_held,
    is_suspended,
    save,
    start,
    under_esnode_instrument,
)
from tests.support.harness.third_party.peer_processes import find_program

WRAPPERS = {
    "next line": f'"$@"; {NEXT}',
    "log filter": f'"$@" | tee log; {NEXT}',
    "shell as a log filter": f'"$@" | while read -r line; do echo "$line"; done; {NEXT}',
    "nested": f'sh -c \'"$@"; {NEXT}\' - "$@"; {NEXT}',
    "background": f'"$@" & wait; {NEXT}',
    "launcher": f'timeout 600 "$@"; {NEXT}',
    "xargs": f'echo 1 | xargs "$@"; {NEXT}',
}


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        yield jobs


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("name", WRAPPERS)
def test_no_command_follows_a_save_for_a_stop(jobs, name, style):
    job = start(jobs, WRAPPERS[name], style)
    save(jobs, job)
    jobs.wait_for_output(job, "saved")
    assert is_held(jobs.main_pid(job), style)

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/out/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_xargs_starts_no_further_run_after_a_save_for_a_stop(jobs, style):
    job = start(jobs, 'exec xargs -n 1 "$@" <<< "first second"', style)
    save(jobs, job)
    jobs.wait_for_output(job, "saved")
    assert is_held(jobs.main_pid(job), style)

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert jobs.output(job).splitlines().count("training") == 1


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_make_runs_no_further_line_after_a_save_for_a_stop(jobs, style):
    recipe = f"all:\n\t@$(PYTHON) train.py {style}\n\t@{NEXT}\n"
    files = f'printf %s "$3" >train.py; printf %s {shlex.quote(recipe)} >Makefile'
    job = start(jobs, f'{files}; exec {find_program("make")} PYTHON="$1"', style)
    save(jobs, job)
    jobs.wait_for_output(job, "saved")
    assert is_held(jobs.main_pid(job), style)

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/out/last.pt").exists()


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_training_saves_in_a_script_that_an_interactive_bash_has_started(jobs, style):
    inner = shlex.quote(f'sh -c \'"$@"; {NEXT}\' - "$@"; exit')
    job = start(jobs, f'exec bash --norc -i -c {inner} - "$@"', style)
    jobs.path(job, "work/slow").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")
    if style == "signal":  # a process shows as stopped only once the kernel has scheduled it
        wait_until(lambda: is_suspended(jobs.main_pid(job)), seconds=60, why="the suspended shell")
    jobs.path(job, "work/slow").unlink()
    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")
    assert is_held(jobs.main_pid(job), style)

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert jobs.path(job, "work/out/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("delay_seconds", [0, 0.5])
def test_crash_during_the_save_is_reported_although_the_shell_hides_it(
    jobs, monkeypatch, delay_seconds
):
    send = processes.signal_all
    clock_readings = itertools.chain([0], itertools.repeat(delay_seconds))

    def send_as_on_a_busy_machine(targets, number):
        if number == signal.SIGSTOP:
            threading.Timer(delay_seconds, send, (targets, number)).start()
        else:
            send(targets, number)

    monkeypatch.setattr(processes, "signal_all", send_as_on_a_busy_machine)
    # On this clock, the agent's wait measures only the delay above, and not this machine's load.
    monkeypatch.setattr(shell_hold, "monotonic_seconds", lambda: next(clock_readings))
    job = start(jobs, f'trap "touch half.pt" EXIT; "$@"; {NEXT}', "signal")
    jobs.path(job, "work/full").touch()
    save(jobs, job)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).checkpoint.is_incomplete


@pytest.mark.parametrize(
    ("style", "obstacle"), [("hook", "full"), ("hook", "slow"), ("continue", "none")]
)
def test_script_runs_to_its_end_after_an_abandoned_stop(jobs, style, obstacle):
    job = start(jobs, '"$@"; echo "published after code $?"', style, {"timeout": "1s"})
    jobs.path(job, f"work/{obstacle}").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")

    def is_released():
        jobs.adapter.abandon_stop(job)
        return not jobs.look(job).holds_shells

    wait_until(is_released, seconds=60, why="the release of the shell")
    jobs.path(job, f"work/{obstacle}").unlink()
    jobs.path(job, "work/finish").touch()

    assert jobs.wait_for_end(job).end == "exited"
    assert "published after code 0" in jobs.output(job)


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_restarted_agent_stops_the_shell_of_a_training_that_has_exited(jobs, style):
    job = start(jobs, WRAPPERS["next line"], style)
    jobs.path(job, "work/slow").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")
    jobs.adapter = LocalProcesses(jobs.folder, jobs.groups)
    jobs.adapter.abandon_stop(job)
    assert jobs.look(job).holds_shells
    jobs.path(job, "work/slow").unlink()
    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")
    assert is_held(jobs.main_pid(job), style)

    def has_ended():
        jobs.adapter.abandon_stop(job)
        return jobs.look(job).is_ended

    wait_until(has_ended, seconds=60, why="the end")
    assert jobs.look(job).checkpoint.caused_exit
    assert "published" not in jobs.output(job)


def test_restarted_agent_does_not_ask_the_suspended_shell_to_save(jobs):
    job = start(jobs, f'trap : EXIT; "$@" --save-on SIGUSR1; {NEXT}', "signal")
    save(jobs, job)
    jobs.adapter = LocalProcesses(jobs.folder, jobs.groups)

    jobs.adapter.checkpoint(job)

    assert jobs.adapter.is_saved(job)
    jobs.adapter.stop(job)
    assert jobs.wait_for_end(job).checkpoint.is_saved
    assert "published" not in jobs.output(job)


def test_esnode_instrument_holds_a_shell_that_the_scheduler_does_not_signal(tmp_path):
    with under_esnode_instrument(tmp_path, f"trap 'echo trap' EXIT; \"$@\"; {NEXT}") as process:
        process.send_signal(signal.SIGTERM)
        printed = process.stdout.read()

    assert (process.returncode, printed) == (143, "saving\nsaved\ntrap\n")


@pytest.mark.parametrize("style", ["hook", "terminate"])
def test_esnode_instrument_holds_xargs(tmp_path, style):
    wrapper = 'exec xargs -n 1 "$@" <<< "first second"'
    with under_esnode_instrument(tmp_path, wrapper, style) as process:
        process.send_signal(signal.SIGTERM)

        assert process.stdout.read() == "saving\nsaved\n"


def test_no_command_follows_in_a_script_of_busybox(jobs, tmp_path):
    (tmp_path / "run.sh").write_text(f'"$@"; {NEXT}')
    job = start(jobs, f'exec {find_program("busybox")} sh {tmp_path}/run.sh "$@"', "signal")
    save(jobs, job)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).end == "stopped"
    assert "published" not in jobs.output(job)


@pytest.mark.parametrize("stop_signal", ["INT", "QUIT"])
def test_no_command_follows_a_stop_signal_that_bash_would_survive(jobs, tmp_path, stop_signal):
    (tmp_path / "run.sh").write_text(f'"$@"; {NEXT}')
    job = start(jobs, f'exec bash {tmp_path}/run.sh "$@"', "hook", stop={"signal": stop_signal})
    save(jobs, job)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).end == "stopped"
    assert "published" not in jobs.output(job)


READERS = {
    "substitution": '(until grep -s training log; do sleep 0.1; done) & result=$("$@" | tee log)',
    "loop": 'while read -r line; do echo "$line"; done < <("$@")',
    "named pipe": 'mkfifo lines; "$@" >lines & while read -r line; do echo "$line"; done <lines',
}


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("name", READERS)
def test_save_prints_more_than_a_pipe_holds_to_the_suspended_shell(jobs, name, style):
    job = start(jobs, f"touch talkative; {READERS[name]}; {NEXT}", style)
    save(jobs, job)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).checkpoint.is_saved
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/out/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "terminate"])
def test_esnode_instrument_lets_a_save_print_to_its_shell(tmp_path, style):
    wrapper = f"touch talkative; {READERS['loop']}; {NEXT}"
    with under_esnode_instrument(tmp_path, wrapper, style) as process:
        process.send_signal(signal.SIGTERM)
        assert "published" not in process.communicate(timeout=60)[0]
        assert process.returncode == 143

    assert (tmp_path / "out/last.pt").read_text() == "weights\n"


FEEDER = 'touch hungry; exec 3> >("$@"); while echo row >&3; do sleep 0.01; done'


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_shell_that_feeds_the_training_keeps_running_during_the_save(jobs, style):
    job = start(jobs, FEEDER, style)
    save(jobs, job)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).checkpoint.is_saved


def test_esnode_instrument_lets_a_shell_feed_the_training_during_the_save(tmp_path):
    with under_esnode_instrument(tmp_path, FEEDER) as process:
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 143

    assert (tmp_path / "out/last.pt").read_text() == "weights\n"
