"""A machine with one idle GPU, on which tests start agents and programs that cannot change it."""

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pynvml
import pytest

from tests.support.harness.agent.agents import (
    REPOSITORY,
    clean_environment,
    esnode_command,
    running_agent,
    slowness,
    wait_until,
)
from tests.support.harness.gpu_machines.read_only_nvml import guarded_source
from tests.support.harness.jobs.job_agents import end_all

PROGRAMS = REPOSITORY / "tests/support/programs/gpu"
MIB = 1 << 20
GIB = 1 << 30

_SETTINGS = (
    "persistence_mode",
    "compute_mode",
    "accounting_mode",
    "mig_mode/*",
    "ecc_mode/*",
    "*/requested_power_limit",
    "applications_clocks/*",
    "max_clocks/*",
)
"""What `nvidia-smi -q -x` shows of a GPU's limit, clocks and modes."""

_LOOK_UP_WRITE = """
import pynvml
write = pynvml._nvmlGetFunctionPointer("nvmlDeviceSetPowerManagementLimit")
assert write.__name__ == "refuse"
"""
_PRINT_MISSING = """
import importlib.util, sys
print(*(name for name in sys.argv[1:] if not importlib.util.find_spec(name)))
"""
_READ_ENERGY = """
import pynvml, sys
pynvml.nvmlInit()
print(pynvml.nvmlDeviceGetTotalEnergyConsumption(pynvml.nvmlDeviceGetHandleByUUID(sys.argv[1])))
"""


class Unusable(Exception):
    """The checks must not run on this machine now."""


class GpuMachine:
    """The real machine. `python` has PyTorch, and runs the jobs."""

    is_real = True

    def __init__(self, folder: Path, python: str) -> None:
        self.folder = folder
        self.python = python
        self._started: list[subprocess.Popen] = []
        self._starting = threading.Lock()
        self._is_closed = False
        self._binding = folder / "binding"
        self._binding.mkdir()
        (self._binding / "refused.log").touch()
        source = Path(pynvml.__file__).read_text(encoding="utf-8")
        (self._binding / "pynvml.py").write_text(guarded_source(source), encoding="utf-8")
        # A named file replaces the site's configuration, which may name a power helper.
        (folder / "empty.toml").touch()
        self.environment = self._own_variables() | {
            "HOME": str(folder),
            "PYTHONPATH": str(self._binding),
            "ESNODE_CONFIG": str(folder / "empty.toml"),
            "ESNODE_STATE_DIR": str(folder / "agent-state"),
            "HF_HUB_OFFLINE": "1",
        }
        self.check_guard()
        self.uuid = self._choose_gpu()
        self._settings = self.settings()

    def _own_variables(self) -> dict[str, str]:
        """The caller's variables, by which the machine's Python finds CUDA."""
        kept = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("ESNODE_", "PYTHON", "PYTEST_", "SLURM_"))
            and not name.endswith("_VISIBLE_DEVICES")
        }
        return kept | {"ESNODE_KERNEL_LOG_PATH": "/dev/kmsg"}

    def query(self) -> str:
        """Return the output of `nvidia-smi -q -x`."""
        return self.run("nvidia-smi", "-q", "-x")

    def use_gpu(self, *options: object, framework: str = "torch") -> list[str]:
        """Return the command of a program that uses the GPU."""
        return [self.python, str(PROGRAMS / "use_gpu.py"), framework, *map(str, options)]

    def require(self, *modules: str) -> None:
        """Skip the test unless the jobs' Python has these modules."""
        if not self.python:
            pytest.skip("no training environment: set TORCH_PYTHON to a Python with PyTorch")
        if missing := self.run(self.python, "-c", _PRINT_MISSING, *modules).split():
            pytest.skip(f"{self.python} lacks {', '.join(missing)}")

    def gpu(self) -> ElementTree.Element:
        """Return what nvidia-smi says of the GPU now."""
        return ElementTree.fromstring(self.query()).find(f"gpu[uuid='{self.uuid}']")

    def free_bytes(self) -> int:
        return _bytes(self.gpu().findtext("fb_memory_usage/free"))

    def processes(self) -> dict[int, int]:
        """Return the bytes that each process has on the GPU, by PID."""
        return {
            int(process.findtext("pid")): _bytes(process.findtext("used_memory"))
            for process in self.gpu().iterfind("processes/process_info")
        }

    def energy_joules(self) -> float:
        return int(self.run(sys.executable, "-c", _READ_ENERGY, self.uuid)) / 1000

    def settings(self) -> list[tuple[str, str, str]]:
        return [
            (gpu.findtext("uuid"), setting.tag, setting.text)
            for gpu in ElementTree.fromstring(self.query()).iterfind("gpu")
            for path in _SETTINGS
            for setting in gpu.iterfind(path)
        ]

    def _choose_gpu(self) -> str:
        """Choose an idle GPU among those that the caller was given."""
        given = os.environ.get("CUDA_VISIBLE_DEVICES") if self.is_real else None
        for index, gpu in enumerate(ElementTree.fromstring(self.query()).iterfind("gpu")):
            uuid = gpu.findtext("uuid")
            is_given = given is None or {str(index), uuid} & set(given.split(","))
            is_whole = gpu.findtext("mig_mode/current_mig") != "Enabled"
            # A container does not list the processes of other containers, but their memory shows.
            is_empty = _bytes(gpu.findtext("fb_memory_usage/used")) <= 64 * MIB
            if is_given and is_whole and is_empty and gpu.find("processes/process_info") is None:
                return uuid
        raise Unusable(
            "No GPU is idle and without MIG. The checks fill a GPU's memory, so stop the work on "
            "one GPU, and include it in CUDA_VISIBLE_DEVICES if you set that."
        )

    def check_guard(self) -> None:
        """Import the binding with the interpreter and the variables that agents get."""
        try:
            self.run(sys.executable, "-c", _LOOK_UP_WRITE)
        except AssertionError as error:
            raise Unusable(f"The agents' NVML binding is not read-only: {error}") from None

    def refused_calls(self) -> list[str]:
        return (self._binding / "refused.log").read_text().split()

    def guarded_pids(self) -> set[int]:
        return set(map(int, (self._binding / "loaded.log").read_text().split()))

    def run(self, *command: str, codes: tuple[int, ...] = (0,)) -> str:
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=clean_environment(self.folder, **self.environment),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60 * slowness(),
            check=False,
        )
        assert done.returncode in codes, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def esnode(self, *arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.run(*esnode_command(*arguments), codes=codes)

    def start(self, command: list[str], log: Path, **variables: str) -> subprocess.Popen:
        """Start a program on the GPU, outside any job, in the folder of its log."""
        with self._starting, log.open("wb") as output:
            assert not self._is_closed, "the checks have ended"
            process = subprocess.Popen(
                command,
                cwd=log.parent,
                env=self.environment | {"CUDA_VISIBLE_DEVICES": self.uuid} | variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            self._started.append(process)
        return process

    @contextmanager
    def agent(self, name: str = "agent", **variables: str):
        """Run an agent that observes the GPU. `esnode` reaches the one with the default name."""
        self.check_guard()
        with running_agent(
            self.folder,
            "--power-control=observe",
            "--cluster-bind=127.0.0.1:0",
            f"--gpu-visible-devices={self.uuid}",
            name=name,
            within=("env",),  # a forked agent would inherit a binding without the guard
            **self.environment | variables,
        ) as agent:
            try:
                wait_until(lambda: agent.samples("esnode_gpu_power_watts"), seconds=60, why="a GPU")
                assert agent.pid in self.guarded_pids(), "the agent has another binding"
                yield agent
            finally:
                agent.end(signal.SIGKILL)  # it must start no further job
                end_all(agent.state_dir)
                shutil.rmtree(agent.state_dir)

    def end_programs(self) -> None:
        """Kill what `start` has started, with the workers that have their own sessions."""
        for process in self._started:
            if process.poll() is None:
                with suppress(psutil.NoSuchProcess):
                    for child in psutil.Process(process.pid).children(recursive=True):
                        with suppress(psutil.NoSuchProcess):
                            child.kill()
                process.kill()
                process.wait()

    def refuse_programs(self) -> None:
        """End all programs for good, even if another thread is about to start the next one."""
        with self._starting:
            self._is_closed = True
        self.end_programs()

    def close(self) -> None:
        """End all programs, and check that the machine is as it was found."""
        self.refuse_programs()
        wait_until(lambda: not self.processes(), seconds=30, why="the GPU has no process")
        refused = self.refused_calls()
        assert not refused, f"A process tried to change a GPU, with {set(refused)}"
        changed = set(self.settings()) - set(self._settings)
        assert not changed, f"A GPU's settings have changed: {changed}"


def printed_facts(output: str) -> dict[str, object]:
    """Merge the lines of JSON that `use_gpu.py` has printed so far."""
    lines = [line for line in output.splitlines() if line.startswith('{"') and line.endswith("}")]
    return {name: value for line in lines for name, value in json.loads(line).items()}


def _bytes(text: str) -> int:
    return int(text.removesuffix(" MiB")) * MIB
