"""Real training programs, and the environment without esnode that runs them.

`.ci/training-env DIR` builds the environment, and the variable TRAINING_ENV names it.
"""

import os
import re
import shlex
from dataclasses import dataclass
from pathlib import Path

import pytest

PROGRAMS = Path(__file__).resolve().parents[2] / "programs" / "training"
TRAINER = PROGRAMS / "trainer.py"
TRAINER_JIT = PROGRAMS / "trainer_jit.py"
LIGHTNING = PROGRAMS / "lightning_fit.py"
HOST_RANK = PROGRAMS / "host_rank.py"
LOOP_COUNTER = PROGRAMS / "loop_counter.py"
LOOP_HOOK = PROGRAMS / "loop_hook.py"
LOOP_NUMBERED = PROGRAMS / "loop_numbered.py"
LOOP_SIGTERM = PROGRAMS / "loop_sigterm.py"
LOOP_SIGUSR1 = PROGRAMS / "loop_sigusr1.py"

LAUNCHERS = ("alone", "torchrun", "accelerate", "uv", "uv-torchrun", "shell")


@dataclass(frozen=True)
class TrainingEnvironment:
    folder: Path

    def program(self, name: str) -> str:
        """The path of `python`, `torchrun`, `accelerate` or `uv`."""
        return str(self.folder / "bin" / name)

    @property
    def variables(self) -> dict[str, str]:
        """Variables that keep a program on one thread, on loopback and off the network."""
        return {
            "PATH": f"{self.folder / 'bin'}:/usr/bin:/bin",
            "OMP_NUM_THREADS": "1",
            "HF_HUB_OFFLINE": "1",
            "HF_HUB_DISABLE_TELEMETRY": "1",
            "GLOO_SOCKET_IFNAME": "lo",
        }

    def command(self, launcher: str, script: Path, *arguments: object) -> list[str]:
        """The command that runs a script under one of LAUNCHERS. Ports are the kernel's choice."""
        python = self.program("python")
        rendezvous = [
            "--rdzv-backend=c10d",
            "--rdzv-endpoint=127.0.0.1:0",
            "--local-addr=127.0.0.1",
        ]
        torchrun = [self.program("torchrun"), "--nproc-per-node=2", *rendezvous]
        uv = [self.program("uv"), "run", "--no-project", "--offline", "--no-cache", "-p", python]
        words = [str(script), *map(str, arguments)]
        prefixes = {
            "alone": [python],
            "torchrun": torchrun,
            "accelerate": [self.program("accelerate"), "launch", "--cpu", "--num_processes=1"],
            "uv": [*uv, "python"],
            "uv-torchrun": [*uv, *torchrun],
        }
        if launcher == "shell":
            return ["bash", "-c", f"{shlex.join([python, *words])} && echo script finished"]
        return [*prefixes[launcher], *words]


def training_environment() -> TrainingEnvironment:
    """The environment that TRAINING_ENV names. Skips the test without it."""
    folder = Path(os.environ.get("TRAINING_ENV", os.devnull))
    if not (folder / "bin" / "torchrun").exists():
        pytest.skip("no training environment: run `.ci/training-env DIR` and set TRAINING_ENV=DIR")
    return TrainingEnvironment(folder.absolute())


def printed_steps(output: str) -> list[int]:
    return [int(step) for step in re.findall(r"(?m)^step (\d+)$", output)]


def printed_weights(output: str) -> list[str]:
    return re.findall(r"(?m)^weights (\w+)$", output)
