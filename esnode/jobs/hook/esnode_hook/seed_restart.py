"""Restarts a Python that has no hash seed with the job's seed, before it runs any of its program.

`list(set(labels))` follows Python's hash seed, so a training resumes only if every attempt has the
same seed. But a seed in the job's environment would override a launch script's
`${PYTHONHASHSEED:-42}`. Only the started Python can tell whether such a default has reached it.

Python reads the seed before it loads the hook, hence the restart. The variable is removed again
afterwards, so that a script below this Python can still apply its own default.
"""

from __future__ import annotations

import contextlib
import os
import sys

from . import environment

_RESTARTED = "ESNODE_JOB_HOOK_RESTARTED"
"""Holds the process's name during the restart, which renames a script such as `torchrun`."""

has_job_seed = False
"""Whether this process was restarted with the job's seed."""


def restart_if_unseeded() -> None:
    """Replace this process by the same command with the job's seed, unless it has a seed."""
    if _RESTARTED in os.environ:
        _finish_restart()
    elif not os.environ.get(environment.HASH_SEED) and _is_interpreter_starting():
        _restart()


def _is_interpreter_starting() -> bool:
    """Rule out a program that embeds Python, or that imports `site` after it has begun."""
    frame = sys._getframe()  # at the start, the outermost frame is that of Python's import system
    while frame.f_back is not None:
        frame = frame.f_back
    try:
        is_interpreter = os.path.samefile("/proc/self/exe", sys.executable)
    except OSError:
        return False
    return is_interpreter and frame.f_globals is vars(sys.modules["_frozen_importlib"])


def _restart() -> None:
    # Python has changed `os.environ` already, for example its locale.
    entries = (entry.partition(b"=") for entry in _read_own("environ").split(b"\0"))
    variables = {name: value for name, _, value in entries if name}
    seed = environment.job_hash_seed(os.environ.get(environment.JOB_ID, ""))
    variables[environment.HASH_SEED.encode()] = seed.encode()
    variables[_RESTARTED.encode()] = _read_own("comm").removesuffix(b"\n")
    os.execve(sys.executable, _read_own("cmdline").split(b"\0")[:-1], variables)


def _finish_restart() -> None:
    global has_job_seed
    has_job_seed = True
    os.environ.pop(environment.HASH_SEED, None)
    name = os.fsencode(os.environ.pop(_RESTARTED))
    with contextlib.suppress(OSError), open("/proc/self/comm", "wb") as file:
        file.write(name)


def _read_own(name: str) -> bytes:
    with open(f"/proc/self/{name}", "rb") as file:
        return file.read()
