"""The processes that multiprocessing starts import the script, but do not save at a stop."""

import signal
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.jobs.wrapped_training import (
    POD,
    SLURM_SIGNALS_ALL,
    STOPPERS,
    save,
    slurm_variables,
    under_esnode_instrument,
)

SCRIPT = """
import multiprocessing, os, signal, subprocess, sys, threading, time
from concurrent.futures import ProcessPoolExecutor

step = 0

def note(line):
    with open("saves", "a") as file:
        file.write(line + "\\n")

def save(*_):
    note(f"step {{step}}")
    time.sleep(0.3)
    sys.exit(143)

def train():
    global step
    step = 43
    print("training", flush=True)
    time.sleep(280)

def use_pool():
    global pool
    pool = ProcessPoolExecutor(1)
    pool.submit(int).result()

{module_level}

if __name__ == "__main__":
    multiprocessing.set_start_method({start_method!r})
    {main}
"""
HANDLER = "signal.signal(signal.SIGTERM, save)"
START_METHODS = pytest.mark.parametrize("start_method", [None, "spawn", "fork"])
"""None is the interpreter's default."""


def script(folder, main, module_level=HANDLER, start_method=None):
    """Write a script, and return the shell's command that runs it."""
    path = folder / "train.py"
    path.write_text(SCRIPT.format(main=main, module_level=module_level, start_method=start_method))
    return f"{sys.executable} {path}"


def saves_in(folder):
    return sorted((folder / "saves").read_text().splitlines())


@pytest.fixture(params=STOPPERS)
def stop(request, tmp_path):
    """A function that starts and stops a shell's command, and returns the saves."""

    def stop(command):
        STOPPERS[request.param](tmp_path, command)
        return saves_in(tmp_path)

    return stop


@START_METHODS
@pytest.mark.parametrize("children", ["use_pool()", "manager = multiprocessing.Manager()"])
def test_handler_at_module_level_runs_only_in_the_training(tmp_path, stop, children, start_method):
    command = script(tmp_path, f"{children}; train()", start_method=start_method)

    assert stop(f"exec {command}") == ["step 43"]


def test_pool_can_run_the_functions_that_the_hook_replaces(tmp_path, stop):
    pool = "ProcessPoolExecutor(1, None, signal.signal, (signal.SIGINT, signal.SIG_IGN))"
    main = f"pool = {pool}; pool.submit(os.system, 'true').result(); train()"

    assert stop(f"exec {script(tmp_path, main)}") == ["step 43"]


def test_fork_server_that_is_still_importing_the_script_does_not_save(tmp_path, stop):
    loading = f"""{HANDLER}
if __name__ != "__main__":
    print("training", flush=True)
    time.sleep(280)"""
    main = "step = 43; multiprocessing.Process().start()"

    assert stop(f"exec {script(tmp_path, main, loading)}") == ["step 43"]


def test_fork_server_that_the_script_has_renamed_does_not_save(tmp_path, stop):
    """This overwrites the process's arguments, as the package setproctitle does.

    The server also lingers after it has closed its socket, by which it is recognised.
    """
    renaming = f"""{HANDLER}
import atexit, ctypes
if __name__ != "__main__":
    atexit.register(time.sleep, 2)
start, end = map(int, open("/proc/self/stat").read().rpartition(")")[2].split()[45:47])
ctypes.memmove(start, b"my run".ljust(end - start, b"\\0"), end - start)"""

    assert stop(f"exec {script(tmp_path, 'use_pool(); train()', renaming)}") == ["step 43"]


@START_METHODS
def test_program_that_sets_its_own_rank_is_not_taken_for_a_launcher(tmp_path, stop, start_method):
    handler = "signal.signal(signal.SIGTERM, lambda *_: (pool.submit(int).result(), save()))"
    main = f"os.environ['LOCAL_RANK'] = '0'; use_pool(); {handler}; train()"

    assert stop(f"exec {script(tmp_path, main, '', start_method)}") == ["step 43"]


@START_METHODS
def test_training_in_a_child_saves_if_only_the_child_has_a_handler(tmp_path, stop, start_method):
    child = f"def run(): {HANDLER}; train()"
    main = "child = multiprocessing.Process(target=run); child.start(); child.join()"

    assert stop(f"exec {script(tmp_path, main, child, start_method)}") == ["step 43"]


def test_spawned_rank_below_a_parent_with_the_same_handler_saves_at_once(tmp_path):
    """As with `torch.multiprocessing.spawn`. The parent only waits for its ranks."""
    rank = """
signal.signal(signal.SIGTERM, lambda *_: step and save())
def process_group():
    with open("/proc/thread-self/comm", "w") as name:
        name.write("pt_nccl_watchdg")
    has_joined.set()
    time.sleep(280)
def run():
    threading.Thread(target=process_group, daemon=True).start()
    has_joined.wait()
    train()
has_joined = threading.Event()"""
    main = "child = multiprocessing.Process(target=run); child.start(); child.join()"
    command = script(tmp_path, main, rank, "spawn")

    STOPPERS["job"](tmp_path, f"exec {command}")

    assert saves_in(tmp_path) == ["step 43"]


def test_program_beside_a_resource_tracker_is_not_taken_for_a_fork_server(tmp_path, stop):
    """A background command ignores SIGINT, and PyTorch handles SIGCHLD, as the server does."""
    program = f"""
def run():
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    {HANDLER}
    train()"""
    main = "run() if sys.argv[1:] else (use_pool(), subprocess.run([*sys.orig_argv, 'child']))"

    assert stop(f"exec {script(tmp_path, main, program)}") == ["step 43"]


def test_program_that_ignores_other_signals_is_not_taken_for_a_resource_tracker(tmp_path):
    handlers = """
signal.signal(signal.SIGINT, signal.SIG_IGN)
signal.signal(signal.SIGTERM, signal.SIG_IGN)
signal.signal(signal.SIGUSR1, save)"""
    command = f"exec {script(tmp_path, 'train()', handlers)}"
    with under_esnode_instrument(tmp_path, command, **POD) as process:
        process.send_signal(signal.SIGUSR1)
        process.wait(100)

    assert saves_in(tmp_path) == ["step 43"]


def test_resource_tracker_survives_a_warning_and_removes_shared_memory(tmp_path):
    memory = """
from multiprocessing.shared_memory import SharedMemory
def leak():
    note(SharedMemory(create=True, size=1).name)
    signal.signal(signal.SIGUSR1, lambda *_: os._exit(143))"""
    command = f"exec {script(tmp_path, 'leak(); use_pool(); train()', memory)}"
    with under_esnode_instrument(tmp_path, command, **POD) as process:
        process.send_signal(signal.SIGUSR1)
        process.wait(100)

    (name,) = saves_in(tmp_path)
    assert not Path("/dev/shm", name).exists()


def test_fork_server_does_not_save_if_slurm_signals_every_process(tmp_path):
    main = "child = multiprocessing.Process(); child.start(); child.join(); train()"
    variables = slurm_variables(tmp_path, SLURM_SIGNALS_ALL)
    with under_esnode_instrument(tmp_path, f"exec {script(tmp_path, main)}", **variables) as job:
        for process in [job, *psutil.Process(job.pid).children(recursive=True)]:
            process.terminate()
        job.wait(100)

    assert saves_in(tmp_path) == ["step 43"]


@pytest.mark.parametrize("handler", [HANDLER, ""], ids=["handler", "no handler"])
def test_fork_server_neither_saves_nor_delays_the_end_of_a_finished_job(tmp_path, handler):
    lingering = f"""{handler}
if __name__ != "__main__":
    threading.Thread(target=time.sleep, args=[280]).start()"""
    command = script(tmp_path, "use_pool(); note('final')", lingering)
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.bash(command, stop={"grace": "280s"})
        status = jobs.wait_for_end(job)

        assert (status.exit_code, status.abandoned) == (0, "")
        assert saves_in(jobs.path(job, "work")) == ["final"]


def test_fork_server_runs_no_exit_handler_of_the_script_after_the_hooks_save(tmp_path):
    loop = """
import atexit
atexit.register(note, "published")
def run():
    use_pool()
    for step in range(10_000):
        sys.modules["esnode_hook"].checkpoint_if_requested(step, lambda: note("saved"))
        if step == 10:
            print("training", flush=True)
        time.sleep(0.02)"""
    with bench(tmp_path / "jobs") as jobs:
        command = f"exec {script(tmp_path, 'run()', loop)}"
        job = jobs.bash(command, checkpoint={"class": "app"}, instrument=True)
        jobs.wait_for_output(job, "training")
        children = psutil.Process(jobs.main_pid(job)).children(recursive=True)

        save(jobs, job)

        wait_until(lambda: all(map(has_exited, children)), seconds=60, why="the children's exit")
        assert saves_in(jobs.path(job, "work")) == ["saved"]


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
