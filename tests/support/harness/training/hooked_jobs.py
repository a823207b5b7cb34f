"""Starts, stops and resumes a training job through the same files that an agent uses.

The job runs with the training hook, which is esnode's code that saves and resumes a training
process.
"""

import contextlib
import json
import os
import re
import select
import shutil
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import psutil

from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.esnode_hook.request_file import write_request
from esnode.jobs.hook.installation import install
from esnode.jobs.hook.status import HookStatus, read_status
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.training.training_programs import (
    PROGRAMS,
    TrainingEnvironment,
    printed_steps,
    printed_weights,
)

TIMEOUT_SECONDS = 300
TRAINER_MODULES = ("transformers.trainer", "transformers.trainer_callback", "torch._dynamo")


class Attempt:
    """One run of a training program, in its own process group.

    The program pauses whenever it has printed a line that is in `pauses`, so that a test can stop
    it there.
    """

    def __init__(self, folder: Path, pauses: tuple[str, ...] = ()) -> None:
        self.pid = 0
        self.folder = folder
        """The working directory, once a fork server has started the program."""
        self.poll = lambda: None
        self.exit_code: int | None = None
        self.verdict: str | None = None
        """esnode's prediction, made when the job was stopped, of whether it will resume with
        identical results.
        """
        self.output_file = folder / "output"
        self._pauses = folder / "pauses"
        self._pauses.mkdir(parents=True)
        self.output_file.touch()
        for line in pauses:
            self.pause_at(line)
        self.variables = {"PAUSE_FOLDER": str(self._pauses)}

    def spawn(self, command: list[str], folder: Path, variables: dict[str, str]) -> None:
        with self.output_file.open("ab") as output:
            process = subprocess.Popen(
                command,
                cwd=folder,
                env=variables | self.variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.pid = process.pid
        self.poll = process.poll

    @property
    def output(self) -> str:
        return self.output_file.read_text(errors="replace")

    @property
    def steps(self) -> list[int]:
        return printed_steps(self.output)

    @property
    def weights(self) -> list[str]:
        return printed_weights(self.output)

    def has_ended(self) -> bool:
        if self.exit_code is None:
            self.exit_code = self.poll()
        return self.exit_code is not None

    def pause_at(self, line: str) -> None:
        (self._pauses / line).touch()

    def wait_for(self, line: str, count: int = 1) -> None:
        def is_printed() -> bool:
            # Do not match the hook's own line "resumed at step N".
            return len(re.findall(f"(?<!at ){re.escape(line)}\n", self.output)) >= count

        wait_until(lambda: is_printed() or self.has_ended(), seconds=TIMEOUT_SECONDS, why=line)
        assert is_printed(), self.output

    def release(self, line: str) -> None:
        (self._pauses / line).unlink()

    def finish(self, expected_code: int | None = 0) -> Attempt:
        """Wait until the program exits, and assert its exit code.

        An `expected_code` of None accepts any.
        """
        wait_until(self.has_ended, seconds=TIMEOUT_SECONDS, why="the end of the program")
        assert expected_code in (None, self.exit_code), f"exit {self.exit_code}\n{self.output}"
        return self

    def kill(self) -> None:
        """Kill the program, and the process groups that its launcher has started."""
        if self.pid and not self.has_ended():
            for process in process_tree(self.pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            self.finish(None)


def process_tree(pid: int) -> list[int]:
    """A process and its descendants, parents first."""
    try:
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    except psutil.NoSuchProcess:
        return []


class ForkServer:
    """Runs training scripts one at a time, each in a fork of a Python that has already imported
    PyTorch.

    That Python has also loaded esnode's code for saving and resuming.
    """

    def __init__(
        self, training: TrainingEnvironment, folder: Path, hook_folder: Path | None = None
    ) -> None:
        self.training = training
        self.hook_folder = hook_folder or folder / "hook"
        if hook_folder is None:
            install(self.hook_folder)
        # Without a job id, the hook attaches to the frameworks and then does nothing.
        variables = hook_environment(
            hook_folder=self.hook_folder,
            checkpoint_folder=str(folder),
            job_id="",
            attempt=None,
            request_file=None,
            python_path=None,
        )
        self._process = subprocess.Popen(
            [training.program("python"), str(PROGRAMS / "fork_server.py")],
            env=training.variables | variables | {"HOME": str(folder)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )

    def start(
        self, attempt: Attempt, words: list[str], folder: Path, variables: dict[str, str]
    ) -> None:
        request = {
            "imports": _imports(words),
            "arguments": words,
            "folder": str(folder),
            "variables": variables | attempt.variables,
            "output": str(attempt.output_file),
        }
        self._process.stdin.write(json.dumps(request).encode() + b"\n")
        attempt.folder = folder
        attempt.pid = int(self._process.stdout.readline())
        attempt.poll = self._exit_code

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _exit_code(self) -> int | None:
        is_ready = select.select([self._process.stdout], [], [], 0)[0]
        return int(self._process.stdout.readline()) if is_ready else None


class FreshInterpreters:
    """Runs each script in a new Python, where a fork server would share a hash seed and imports."""

    def __init__(self, server: ForkServer) -> None:
        self.training, self.hook_folder = server.training, server.hook_folder

    def start(
        self, attempt: Attempt, words: list[str], folder: Path, variables: dict[str, str]
    ) -> None:
        command = [self.training.program("python"), *words]
        attempt.folder = folder
        attempt.spawn(command, folder, self.training.variables | {"HOME": str(folder)} | variables)


def _imports(words: list[str]) -> list[str]:
    by_prefix = {
        "torchrun": ["torch.distributed.run"],
        "loop": ["torch", "torch._dynamo"],
        "trainer": ["transformers.trainer", "transformers.models.gpt2.modeling_gpt2"],
        "trainer_trl": ["trl.trainer.sft_trainer"],
        "lightning": ["lightning"],
        "ipykernel": ["lightning"],
        "generated": [*TRAINER_MODULES, "lightning"],
        "three_way": [*TRAINER_MODULES, "lightning", "pytorch_lightning"],
        "upstream": [*TRAINER_MODULES, "lightning", "pytorch_lightning", "trl.trainer.sft_trainer"],
        "training_": ["sentence_transformers"],
        "timed": ["transformers.trainer", "lightning"],
        "layers": [*TRAINER_MODULES, "lightning"],
    }
    names = [Path(word).name for word in words if os.path.isabs(word)]
    return [
        module
        for prefix, modules in by_prefix.items()
        for module in modules
        if any(name.startswith(prefix) for name in names)
    ]


class HookedJob:
    """A job whose working directory is `folder`, and whose checkpoint folder is `out`."""

    def __init__(self, server: ForkServer, folder: Path) -> None:
        self.folder = folder
        self.id = "job1"
        self.ranks_count = 1
        self.report_folder = folder / "reports"
        self.first_arguments = ["--step-seconds=0"]
        self.variables = {"FIRST_SEED": str(folder / "first-seed")}
        self.server = server
        self._request_file = folder / "request.json"
        self.attempts: list[Attempt] = []
        self.earlier_attempts_count = 0
        """Of a job whose folder is from a recording."""

    def start(self, script: Path, *arguments: str, pauses: tuple[str, ...] = ()) -> Attempt:
        """Start the job's next attempt, with no artificial delay in its training steps."""
        self._request_file.unlink(missing_ok=True)
        shutil.rmtree(self.report_folder, ignore_errors=True)
        self.report_folder.mkdir()
        variables = hook_environment(
            hook_folder=self.server.hook_folder,
            checkpoint_folder=str(self.folder / "out"),
            job_id=self.id,
            attempt=self.earlier_attempts_count + len(self.attempts) + 1,
            request_file=str(self._request_file),
            python_path=None,
            report_folder=str(self.report_folder),
        )
        return self._start([str(script), *arguments], self.folder, variables, pauses)

    def undisturbed(self, script: Path, *arguments: str, inputs: Sequence[str] = ()) -> Attempt:
        """Run a script to its end in another folder, without esnode's code for
        saving and resuming.
        """
        folder = self.folder / f"undisturbed-{len(self.attempts)}"
        folder.mkdir()
        for name in inputs:
            shutil.copy(self.folder / name, folder)
        return self.start_unhooked(folder, script, *arguments).finish()

    def start_unhooked(self, folder: Path, script: Path, *arguments: str) -> Attempt:
        return self._start([str(script), *arguments], folder, {}, ())

    def stopped_after(self, line: str, script: Path, *arguments: str) -> Attempt:
        """Run an attempt that is asked to save and exit when it has printed a line."""
        attempt = self.start(script, *arguments, pauses=(line,))
        attempt.wait_for(line)
        self.request(then_exit=True)
        attempt.release(line)
        attempt.finish(143 if self.ranks_count == 1 else None)
        assert self.status().state == "exited", attempt.output
        attempt.verdict = self.status().verdict
        return attempt

    def killed_after(self, line: str, script: Path, *arguments: str) -> Attempt:
        """Run an attempt that is killed when it has printed a line."""
        attempt = self.start(script, *arguments, pauses=(line,))
        attempt.wait_for(line)
        attempt.kill()
        return attempt

    def request(self, request_id: str = "request1", *, then_exit: bool) -> None:
        write_request(self._request_file, request_id=request_id, then_exit=then_exit)

    def status(self) -> HookStatus | None:
        return read_status(self.folder / "out", self.id)

    def close(self) -> None:
        for attempt in self.attempts:
            attempt.kill()

    def _start(
        self, words: list[str], folder: Path, variables: dict[str, str], pauses: tuple[str, ...]
    ) -> Attempt:
        attempt = Attempt(self.folder / f"attempt-{len(self.attempts) + 1}", pauses)
        self.attempts.append(attempt)
        words = [words[0], *self.first_arguments, *words[1:]]
        if self.ranks_count > 1:
            torchrun = self.server.training.command("torchrun", Path(words[0]), *words[1:])
            words = [torchrun[0], "--start-method=fork", "--run-path", *torchrun[1:]]
        self.server.start(attempt, words, folder, variables | self.variables)
        return attempt
