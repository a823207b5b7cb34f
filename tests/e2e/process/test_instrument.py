"""`esnode instrument` turns a scheduler's signal into a save, under any launcher."""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from esnode.jobs.hook.esnode_hook.formats import STATE_FOLDER
from esnode.jobs.hook.installation import install
from esnode.jobs.hook.status import read_status
from tests.support.harness.agent.agents import clean_environment, run_esnode
from tests.support.harness.training.hooked_jobs import Attempt, process_tree
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    LOOP_COUNTER,
    LOOP_HOOK,
    LOOP_NUMBERED,
    TRAINER,
    training_environment,
)

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
slow = pytest.mark.slow

ALL_STEPS = list(range(1, 21))
COUNTER = [sys.executable, str(LOOP_COUNTER)]
NUMBERED = [sys.executable, str(LOOP_NUMBERED)]
LOADING = [sys.executable, "-c", "import time; print('loading', flush=True); time.sleep(3600)"]
POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "ESNODE_JOB_UID": "uid1"}


class Runs:
    """Runs commands as `esnode instrument` would, but from a copy of its hook that needs no esnode
    package.
    """

    def __init__(self, folder, stack):
        install(folder / "hook")
        # DataLoader workers bind sockets there, for which pytest's paths can be too long.
        temporary = stack.enter_context(tempfile.TemporaryDirectory())
        self.folder = folder
        self.prefix = [sys.executable, "-S", str(folder / "hook")]
        self.options = ["--checkpoint=out", "--job-id=run1"]
        self.variables = {"PATH": os.defpath, "HOME": str(folder), "TMPDIR": temporary}
        self._stack = stack
        self._count = 0

    def start(self, command, *pauses):
        self._count += 1
        attempt = Attempt(self.folder / f"attempt-{self._count}", pauses)
        self._stack.callback(attempt.kill)
        attempt.spawn([*self.prefix, *self.options, "--", *command], self.folder, self.variables)
        return attempt

    def stopped(self, command, number=signal.SIGTERM, *, targets=slice(1)):
        """Run a command, and after its fifth step signal the processes that `targets` selects,
        parents first. The command must save, and exit with 143.
        """
        attempt = self.start(command, "step 5")
        attempt.wait_for("step 5")
        for pid in process_tree(attempt.pid)[targets]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        attempt.wait_for("saving at the next step")
        attempt.release("step 5")
        return attempt.finish(143)

    def evicted(self, command, line):
        """Run a command with the environment of a Kubernetes pod, and send it SIGTERM once it
        prints `line`.
        """
        self.variables |= POD
        attempt = self.start(command, line)
        attempt.wait_for(line)
        os.kill(attempt.pid, signal.SIGTERM)
        return attempt.finish(None)


@pytest.fixture
def runs(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Runs(tmp_path, stack)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1], ids=lambda number: number.name)
def test_signal_saves_and_the_same_command_resumes(runs, number):
    runs.prefix = [sys.executable, "-m", "esnode", "instrument"]
    runs.variables |= clean_environment(runs.folder, TMPDIR=runs.variables["TMPDIR"])

    first = runs.stopped(COUNTER, number)
    second = runs.start(COUNTER, "step 6")
    second.wait_for("step 6")
    status = read_status(runs.folder / "out", "run1")
    second.release("step 6")
    second.finish()

    assert (first.steps, second.steps) == (ALL_STEPS[:5], ALL_STEPS[5:])
    assert (status.attempt, status.resumed_step) == (2, 5)
    assert not any(runs.folder.rglob(f"*{STATE_FOLDER}"))
    assert list(Path(runs.variables["TMPDIR"]).iterdir()) == []


@pytest.mark.parametrize("targets", [slice(1), slice(None)], ids=["first-process", "all-processes"])
def test_shell_script_that_hides_the_exit_code_still_ends_with_143(runs, targets):
    command = ["sh", "-c", f"{shlex.join(COUNTER)}; exit 0"]

    first = runs.stopped(command, targets=targets)

    assert first.steps + runs.start(command).finish().steps == ALL_STEPS


def test_failed_save_ends_the_command_with_the_signal_and_names_the_cause(runs):
    (runs.folder / "out" / "step").mkdir(parents=True)
    program = LOOP_COUNTER.read_text().replace("STATE.exists()", "STATE.is_file()")
    attempt = runs.start([sys.executable, "-c", program], "step 5", "step 6")
    attempt.wait_for("step 5")

    os.kill(attempt.pid, signal.SIGTERM)
    attempt.wait_for("saving at the next step")
    attempt.release("step 5")

    assert "the save at step 5 failed: IsADirectoryError" in attempt.finish(143).output


def test_hook_works_as_the_first_process_of_a_pod(runs):
    namespace = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if subprocess.run([*namespace, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs the right to create a PID namespace")
    runs.prefix = [*namespace, *runs.prefix]
    runs.options = ["--checkpoint=out"]
    runs.variables |= POD

    first = runs.stopped(COUNTER, targets=slice(1, 2))

    assert read_status(runs.folder / "out", "kubernetes-uid1").saved_step == 5
    assert first.steps + runs.start(COUNTER).finish().steps == ALL_STEPS


@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGTERM, 143), (signal.SIGUSR1, 138), (signal.SIGUSR2, 140)]
)
def test_signal_outside_training_ends_the_command(runs, number, code):
    attempt = runs.start(LOADING)
    attempt.wait_for("loading")

    os.kill(attempt.pid, number)

    attempt.finish(code)


def test_pod_that_saved_nothing_does_not_ask_for_a_restart(runs):
    attempt = runs.evicted(LOADING, "loading")

    assert attempt.exit_code == 137
    assert "the job has saved nothing" in attempt.output


def test_program_that_saves_by_itself_resumes_from_its_newest_checkpoint(runs):
    runs.options.append("--resume-args=out/step_{latest}")

    attempts = [runs.evicted(NUMBERED, f"step {step}") for step in (5, 11)]
    attempts.append(runs.start(NUMBERED).finish())

    assert [attempt.exit_code for attempt in attempts] == [143, 143, 0]
    assert [step for attempt in attempts for step in attempt.steps] == ALL_STEPS


def test_resume_arguments_that_name_no_checkpoint_are_pointed_out_at_the_start(runs):
    runs.options.append("--resume-args=out/step_{latest}.typo")

    first, second = (runs.evicted(NUMBERED, "step 5") for _ in range(2))

    assert "starting without the arguments" not in first.output
    assert "starting without the arguments 'out/step_{latest}.typo'" in second.output


def test_program_that_ignores_its_checkpoint_is_restarted_only_once(runs):
    first, second = (runs.evicted(NUMBERED, "step 5") for _ in range(2))

    assert (first.exit_code, second.exit_code) == (143, 137)
    assert "did not read its checkpoint" in second.output


def test_job_with_a_checkpoint_is_given_up_after_three_stops_without_progress(runs):
    runs.stopped(COUNTER)

    assert [runs.evicted(LOADING, "loading").exit_code for _ in range(3)] == [143, 143, 137]


APPENDING = """
import pathlib, sys, time
path = pathlib.Path(sys.argv[1])
path.parent.mkdir(exist_ok=True)
done = len(path.read_text()) if path.exists() and "skip" in sys.argv else 0
with path.open("a") as file:
    file.write("x")
if done < 4:
    print("written", flush=True)
    time.sleep(3600)
"""


@pytest.mark.parametrize("path", ["out/results.jsonl", "out/results.csv", "elsewhere/state.pt"])
def test_job_that_resumes_from_its_results_is_restarted_until_it_ends(runs, path):
    command = [sys.executable, "-c", APPENDING, path, "skip"]

    assert [runs.evicted(command, "written").exit_code for _ in range(4)] == [143] * 4
    runs.start(command).finish()


NUMBERING = """
import os, pathlib, sys, time
folder = pathlib.Path({})
done = [path.read_text() for path in folder.glob("step-*")]
(folder / f"step-{{len(done)}}").write_text("x")
print("written", flush=True)
time.sleep(3600)
"""


@pytest.mark.parametrize("place", ["argument", "variable", "script"])
def test_job_that_saves_outside_its_directories_is_restarted(runs, tmp_path_factory, place):
    outside = runs.variables["SAVES"] = str(tmp_path_factory.mktemp("outside"))
    code = {"argument": "sys.argv[1]", "variable": "os.environ['SAVES']", "script": repr(outside)}
    (runs.folder / "train.py").write_text(NUMBERING.format(code[place]))
    os.utime(runs.folder / "train.py", (0, 0))
    command = [sys.executable, "train.py", *[outside] * (place == "argument")]

    assert [runs.evicted(command, "written").exit_code for _ in range(4)] == [143] * 4


TORCH_SAVING = """
import os, time, torch
path = os.path.join({}, "state.pt")
step = torch.compile(lambda value: value + 1, backend="eager")
torch.save(step(torch.load(path) if os.path.exists(path) else torch.zeros(1)), path)
print("written", flush=True)
time.sleep(3600)
"""


@pytest.mark.parametrize(
    "module",
    [pytest.param(NUMBERING, id="open"), pytest.param(TORCH_SAVING, id="torch", marks=slow)],
)
def test_job_whose_path_only_a_module_knows_is_restarted(runs, tmp_path_factory, module):
    python = sys.executable if module == NUMBERING else training_environment().program("python")
    (runs.folder / "saving.py").write_text(module.format(repr(str(tmp_path_factory.mktemp("far")))))
    os.utime(runs.folder / "saving.py", (0, 0))
    command = [python, "-c", "import saving"]

    assert [runs.evicted(command, "written").exit_code for _ in range(3)] == [143] * 3


@slow
def test_temporary_files_of_libraries_earn_no_restart(runs):
    program = f"import torch._dynamo, torch.distributed.nn; {LOADING[-1]}"
    command = [training_environment().program("python"), "-c", program]

    assert runs.evicted(command, "loading").exit_code == 137


def test_job_that_never_reads_its_log_is_restarted_only_once(runs):
    command = [sys.executable, "-c", APPENDING, "out/metrics.jsonl"]

    assert [runs.evicted(command, "written").exit_code for _ in range(2)] == [143, 137]


def test_folder_without_room_beside_it_looks_empty_to_the_script(runs):
    # The hook treats a name that it cannot extend like a mount point, which would need root.
    (folder := runs.folder / ("o" * 250)).mkdir()
    runs.options[0] = f"--checkpoint={folder}"
    listing = [sys.executable, "-c", f"import os; print(os.listdir({str(folder)!r}))"]

    assert runs.start(["sh", "-c", f"ls -A {folder}; exit 1"]).finish(1).output == ""
    assert (folder / STATE_FOLDER).is_dir()
    assert runs.start(listing).finish().output == "[]\n"


@pytest.mark.parametrize("start_method", [None, "fork"], ids=["default", "fork"])
def test_program_can_still_terminate_its_own_children(runs, start_method):
    program = (
        "import multiprocessing, time\n"
        f"multiprocessing.set_start_method({start_method!r})\n"
        "child = multiprocessing.Process(target=time.sleep, args=[3600])\n"
        "child.start(); child.terminate(); child.join(); print('child', child.exitcode)"
    )

    assert runs.start([sys.executable, "-c", program]).finish().output == "child -15\n"


@pytest.mark.parametrize(("command", "code"), [(["sh", "-c", "exit 7"], 7), (["no-program"], 127)])
def test_exit_code_is_that_of_the_command(runs, command, code):
    runs.start(command).finish(code)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--job-id=a", "--", "true"], "--checkpoint DIR is required"),
        (["--checkpoint=out", "--job-id=a"], "No command was given"),
        (["--checkpoint=out", "--", "true"], "Pass --job-id NAME"),
        (["--checkpoint=file/out", "--job-id=a", "--", "true"], "file is not a folder"),
        (["--resume-args=-r", "--", "true"], "required with --resume-args"),
        (["--checkpoint=out", "--resume-args=-r", "--", "sh", "-c", "true"], "would not reach"),
        (["--install=hook", "--", "true"], "--install runs no command"),
    ],
)
def test_bad_usage_gets_one_error(tmp_path, words, message):
    (tmp_path / "file").touch()

    done = run_esnode(tmp_path, "instrument", *words)

    assert done.returncode == 2
    assert message in " ".join(done.stderr.split())


@slow
def test_hook_runs_on_python_3_9(runs, tmp_path):
    micromamba = shutil.which("micromamba") or pytest.skip("needs micromamba to install Python 3.9")
    channel = ("--override-channels", "-c", "conda-forge")
    create = [micromamba, "create", "-qy", "-p", tmp_path / "python", *channel, "python=3.9"]
    subprocess.run(create, check=True)
    python = str(tmp_path / "python" / "bin" / "python")
    runs.prefix[0] = python
    modules = ", ".join(path.stem for path in (tmp_path / "hook" / "esnode_hook").glob("[a-z]*.py"))

    runs.start([python, "-c", f"from esnode_hook import {modules}"]).finish()
    first = runs.stopped([python, str(LOOP_COUNTER)])

    assert first.steps + runs.start([python, str(LOOP_COUNTER)]).finish().steps == ALL_STEPS


@slow
@pytest.mark.peers
@pytest.mark.parametrize(
    ("script", "launcher"),
    [
        (LOOP_HOOK, "uv-torchrun"),
        (LOOP_HOOK, "accelerate"),
        (TRAINER, "accelerate"),
        (TRAINER, "shell"),
        (TRAINER, "uv"),
        (LIGHTNING, "uv"),
        (LIGHTNING, "shell"),
        (LIGHTNING, "accelerate"),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_program_repeats_no_step_when_every_process_is_signalled(runs, script, launcher):
    training = training_environment()
    runs.variables |= training.variables
    command = training.command(launcher, script, "--step-seconds=0", "--steps=32", "--rows=256")

    first = runs.stopped(command, targets=slice(None))
    second = runs.start(command).finish()

    assert first.steps + second.steps == list(range(1, 33))
    assert first.weights == []
    assert "script finished" not in first.output
