"""Runs `train.py` undisturbed, and stopped and resumed under `esnode instrument`."""

import re
import signal
import socket
from dataclasses import dataclass

from esnode.jobs.hook.esnode_hook.supervision import REQUEST_FILE
from tests.support.harness.agent.agents import esnode_command, slowness, wait_until
from tests.support.harness.gpu_machines.machine import PROGRAMS
from tests.support.harness.training.training_programs import printed_steps, printed_weights

_RUN_SECONDS = 240
_MODULES = {"trainer": ("transformers", "accelerate"), "lightning": ("lightning",)}


@dataclass(frozen=True)
class Attempt:
    """What one start of a training has printed."""

    exit_code: int
    output: str

    @property
    def steps(self):
        return printed_steps(self.output)

    @property
    def weights(self):
        return printed_weights(self.output)

    @property
    def peak_bytes(self):
        return int(re.search(r"(?m)^peak_bytes (\d+)$", self.output)[1])

    def step_seconds(self, first, last):
        """Return the mean time of the steps between the ends of these two."""
        ends = [float(text) for text in re.findall(r"(?m)^seconds ([\d.]+)$", self.output)]
        return (ends[last - 1] - ends[first - 1]) / (last - first)


class Training:
    """A training in its own folder. `words` are the arguments of `train.py`."""

    def __init__(self, machine, words, *, pause_at=7):
        machine.require(*_MODULES[words.split()[0]])
        self._machine = machine
        self._pause_at = pause_at
        self.folder = machine.folder / re.sub(r"\W+", "-", words)
        self.folder.mkdir()
        # Lightning starts its ranks itself, but Trainer needs a launcher.
        torchrun = ["-m", "torch.distributed.run", "--standalone", "--nproc-per-node=1"]
        torchrun.append("--local-addr=127.0.0.1")  # the host's name may not resolve
        launcher = torchrun if words.startswith("trainer") and "--parallel" in words else []
        script = [str(PROGRAMS / "train.py"), *words.split(), f"--pause-at={pause_at}"]
        self._command = [machine.python, *launcher, *script]
        instrument = esnode_command("instrument", "--checkpoint=out", "--job-id=training", "--")
        self._hooked_command = [*instrument, *self._command]

    def run_undisturbed(self):
        (self.folder / "undisturbed").mkdir()
        self._start(self._command, self.folder / "undisturbed" / "log")
        return self.wait()

    def request_stop(self):
        """Start under the hook, and ask for a stop while the training waits after a step."""
        (self.folder / "pause").touch()
        self._start(self._hooked_command, self.folder / "stopped.log")
        self.wait_for(lambda: self._pause_at in printed_steps(self._log.read_text()), "the pause")
        self.process.send_signal(signal.SIGTERM)
        self.wait_for(lambda: any(self.folder.glob(f"*/{REQUEST_FILE}")), "the request to save")

    def end_pause(self):
        (self.folder / "pause").unlink()

    def run_until_stopped(self):
        self.request_stop()
        self.end_pause()
        return self.wait()

    def resume(self):
        self._start(self._hooked_command, self.folder / "resumed.log")
        return self.wait()

    def wait(self):
        exit_code = self.process.wait(_RUN_SECONDS * slowness())
        return Attempt(exit_code, self._log.read_text())

    def wait_for(self, condition, why):
        def holds():
            assert self.process.poll() is None, self._log.read_text()
            return condition()

        wait_until(holds, seconds=_RUN_SECONDS, why=why)

    def _start(self, command, log):
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        self._log = log
        self.process = self._machine.start(
            command,
            log,
            TMPDIR=str(self.folder),  # for the launcher's request file
            TORCHINDUCTOR_CACHE_DIR=str(self._machine.folder / "compiled"),
            TORCHINDUCTOR_COMPILE_THREADS="2",
            MASTER_PORT=str(port),
            NCCL_SOCKET_IFNAME="lo",
        )
