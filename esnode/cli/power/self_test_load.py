"""The command's side of a self-test: it sets the load's mode, and reads its step times.

`esnode power calibrate --self-test` runs a GPU load while the agent checks its assumptions about
the hardware. The agent decides what the load should do next (its *mode*), but this process runs the
load. The agent's changes to the GPU limits are a *lease*, which this process must keep renewing.
"""

import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import click

from esnode.cli.power.load_command import running
from esnode.power.calibration import torch_load
from esnode.power.calibration.readings import DISK, EXIT

STEP = re.compile(rb"step (\d{1,6}(?:\.\d+)?(?:e-\d\d?)?)(?: ([a-z0-9-]{1,20}))?\s*")
"""Matches a line such as ``step 0.125 full``: a step's seconds and, optionally, the mode."""
STEPS_MAX = 200
"""For each request to the agent."""
FILE_MIB_MAX = 2048


def shipped_load() -> tuple[str, ...]:
    """Return the command of the PyTorch load."""
    probe = "import importlib.util, sys; sys.exit(not importlib.util.find_spec('torch'))"
    for python in filter(None, (shutil.which("python3"), sys.executable)):
        if subprocess.run([python, "-c", probe], capture_output=True, check=False).returncode == 0:
            return python, torch_load.__file__
    raise click.UsageError(
        "the built-in load needs PyTorch, which python3 lacks. Activate an environment that has "
        'it; with sudo, keep it with `sudo env "PATH=$PATH" esnode ...`. Or give your own load '
        "after --",
    )


def parse_step(line: bytes) -> tuple[float, str] | None:
    """Return the time and any mode of a `step` line; None for other output."""
    match = STEP.fullmatch(line)
    if not match or not float(match[1]):
        return None
    mode = (match[2] or b"").decode()
    return (float(match[1]), mode) if mode in ("", *torch_load.MODES) else None


class SteeredLoad:
    """A running load, which ends with `stack`.

    The agent asks for a mode. Most modes are written to a file that the load reads, and the load
    confirms them in the `step` lines of its output. This class carries out two modes itself: `EXIT`
    stops the load, and `DISK` writes a file.
    """

    def __init__(self, stack: ExitStack, command: Sequence[str], hold_seconds: float) -> None:
        self._mode_file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "mode")
        self._wanted = ""
        self._confirmed = ""
        self._steps: deque[float] = deque(maxlen=STEPS_MAX)
        self._file_mib = min(FILE_MIB_MAX, int(5 * hold_seconds**2))
        self.set_mode("full")
        self._load = stack.enter_context(ExitStack())
        variables = {"ESNODE_LOAD_MODE_FILE": str(self._mode_file), "PYTHONUNBUFFERED": "1"}
        reader, writer = os.pipe()
        threading.Thread(target=self._read, args=(reader,), daemon=True).start()
        try:
            self._process = self._load.enter_context(
                running(command, stdout=writer, environment=os.environ | variables)
            )
        finally:
            os.close(writer)

    def poll(self) -> int | None:
        """Return the exit code of a load that ended by itself."""
        return None if self._wanted in (EXIT, DISK) else self._process.poll()

    def news(self) -> dict[str, Any]:
        """Return the confirmed mode, and the step times since the last call."""
        steps = [self._steps.popleft() for _ in range(len(self._steps))]
        return {"load_mode": self._confirmed, "step_seconds": steps}

    def set_mode(self, mode: str) -> None:
        """Carry out what the agent asks for."""
        if mode == self._wanted:
            return
        self._wanted = mode
        if mode in (EXIT, DISK):  # in a thread, because the lease must be renewed meanwhile
            work = self._stop if mode == EXIT else self._write_file
            threading.Thread(target=work, daemon=True).start()
        else:
            self._mode_file.write_text(mode, encoding="utf-8")

    def _stop(self) -> None:
        self._load.close()
        self._confirmed = EXIT

    def _read(self, descriptor: int) -> None:
        """Collect the load's `step` lines, and pass its other output on to stderr."""
        with open(descriptor, "rb") as output:
            while line := output.readline(65536):
                if (step := parse_step(line)) is None:
                    os.write(2, line)
                elif self._wanted not in (EXIT, DISK):
                    seconds, mode = step
                    self._steps.append(seconds)
                    self._confirmed = mode

    def _write_file(self) -> None:
        """Rewrite a nameless file, as checkpoints do. Without one, the check is not measured."""
        with suppress(OSError), tempfile.TemporaryFile(dir=".", buffering=0) as file:
            block = random.Random(0).randbytes(2**20)  # zeros could be compressed
            # In blocks of 1 MiB, and at most a tenth of the free space.
            count = min(self._file_mib, shutil.disk_usage(".").free // len(block) // 10)
            while count and self._mode_file.exists():
                file.seek(0)
                for _ in range(count):
                    file.write(block)
                    self._confirmed = DISK
                os.fsync(file.fileno())
