"""Gives each attempt TCP ports of its own, so that two copies of a command can share a node.

Sources: PyTorch's `distributed/run.py`, DeepSpeed's `launcher/runner.py` and Accelerate's
`commands/launch.py`.
"""

import secrets
import socket
import threading
from collections.abc import Mapping, Sequence

from esnode.jobs.model.gpu_options import after
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.own_port import PORT_VARIABLE

MASTER_VARIABLES = ("MASTER_PORT", "PET_MASTER_PORT")
_PORTS = range(20000, 29000)
"""Below the kernel's ephemeral ports, which an outgoing connection could take before the job."""
_TRIES = 50
_LAUNCHER_OPTIONS = {
    ("deepspeed",): ("--master_port",),
    ("accelerate", "launch"): ("--main_process_port", "--main-process-port"),
}
"""These launchers read no variable for their port."""


class JobPorts:
    """Remembers the ports of running jobs, which may not listen yet."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._given: dict[JobId, list[int]] = {}

    def assign(self, job: JobId) -> dict[str, str]:
        """Return the port variables of a new attempt; none if no free ports were found."""
        with self._lock:
            ports = self._given[job] = []
            for _ in range(_TRIES):
                port = secrets.choice(_PORTS)
                if not any(port in given for given in self._given.values()) and is_free(port):
                    ports.append(port)
                if len(ports) == 2:
                    master, own = map(str, ports)
                    return dict.fromkeys(MASTER_VARIABLES, master) | {PORT_VARIABLE: own}
        return {}

    def release(self, job: JobId) -> None:
        """Forget the ports of an attempt that has ended."""
        with self._lock:
            self._given.pop(job, None)


def assigned_variables(environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the port variables that still have the agent's value, in a job's environment."""
    if PORT_VARIABLE not in environment:
        return ()
    plain, for_torchrun = (environment.get(name, "") for name in MASTER_VARIABLES)
    if not (for_torchrun.isdecimal() and int(for_torchrun) in _PORTS):
        return ()
    # The agent gives both the same port, so a different `MASTER_PORT` is the user's.
    return MASTER_VARIABLES if plain == for_torchrun else MASTER_VARIABLES[1:]


def on_own_port(command: Sequence[str], port: str | None) -> list[str]:
    """Return the command with this port for its launcher, unless the command names one."""
    words = list(command)
    for launcher, options in _LAUNCHER_OPTIONS.items():
        start = after(words, *launcher)
        has_script = start is not None and any(word.endswith(".py") for word in words[start:])
        is_module = start is not None and not {"-m", "--module"}.isdisjoint(words[start:])
        is_named = any(word.startswith(options) for word in words)
        if port and start is not None and (has_script or is_module) and not is_named:
            words.insert(start, f"{options[0]}={port}")
    return words


def is_free(port: int) -> bool:
    """Whether a TCP port can be bound."""
    try:
        with socket.socket() as probe:
            probe.bind(("", port))
    except OSError:
        return False
    return True
