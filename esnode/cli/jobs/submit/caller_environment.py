"""Selects the caller's environment variables that a job gets.

A job gets all of them, including exported shell functions, except those that describe the caller's
login or machine. A spec is stored on disk and sent to other nodes, so secrets are withheld unless
the user asks for them.
"""

import json
import os
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from cluster.base import system
from esnode.cli.jobs.submit.secrets import is_secret
from esnode.jobs.model.container_command import container_command, is_client_variable
from esnode.jobs.model.gpu_options import GPU_VARIABLES
from esnode.jobs.model.program import PATH
from esnode.jobs.model.spec_values import RESERVED, RESERVED_PREFIX, WORD_CHARACTERS_MAX
from esnode.jobs.process.ports import assigned_variables

_SET_BY_AGENT = (
    *RESERVED, "HIP_VISIBLE_DEVICES", "ZE_AFFINITY_MASK", "HOME", "USER", "LOGNAME", "PWD",
    "OLDPWD", "SHLVL", "_",
)  # fmt: skip
_NEED_A_KEYBOARD = (
    "TERM", "PAGER", "GIT_PAGER", "PYTHONSTARTUP", "PYTHONINSPECT", "CONDA_PROMPT_MODIFIER",
)  # fmt: skip
_OF_THIS_LOGIN = (
    "SSH_AUTH_SOCK", "SSH_AGENT_*", "SSH_ASKPASS*", "SSH_CLIENT", "SSH_CONNECTION", "SSH_TTY",
    "SSH_ORIGINAL_COMMAND", "SSH_USER_AUTH", "DISPLAY", "WAYLAND_DISPLAY", "XAUTHORITY", "DBUS_*",
    "XDG_RUNTIME_DIR", "XDG_SESSION_*", "XDG_SEAT*", "XDG_VTNR", "TMUX*", "STY", "WINDOWID",
    "WINDOWPATH", "GPG_TTY", "HOSTNAME", "LINES", "COLUMNS", "VSCODE_*", "SUDO_*", "SLURM_*",
    "SCREENDIR", "GPU_DEVICE_ORDINAL",
)  # fmt: skip
"""These describe the caller's login or machine, and would mislead a program elsewhere."""
_OF_A_JOB = (*GPU_VARIABLES, "*ENV_*_VISIBLE_DEVICES", "ESNODE_JOB_*", "JOB_*_FOR_ESNODE")
_READ_BY_AGENT = ("TMPDIR", "CUDA_DEVICE_ORDER")
"""These travel only in the spec, because the agent may unset or replace them."""
_LIBRARY_PATHS = ("PYTHONPATH", "LD_LIBRARY_PATH")
_TOTAL_BYTES_MAX = 160 * 1024
"""Leaves room in the submission's request for the command and its scripts."""


class CallerEnvironment(NamedTuple):
    """The variables that a job gets, and the names of those that are withheld."""

    passed: dict[str, str]
    secrets: list[str]
    oversized: list[str]


def caller_environment(
    command: Sequence[str], *, keeps_directory: bool = True, fills_container: bool = False
) -> CallerEnvironment:
    """Select the caller's environment variables that a command gets.

    The agent forwards a job's variables into its container, which a shell would not do. So a
    container command gets only its client's variables and those that its options ask for, unless
    `fills_container`. `keeps_directory` says that the job runs in the current directory.
    """
    variables = whole_environment()
    asked_for: set[str] = set()
    if container := container_command(command):
        asked_for = {"XDG_RUNTIME_DIR", *container.values("-e", "--env")}
        asked_for -= {*_SET_BY_AGENT, *assigned_variables(os.environ)}
        variables = {
            name: value
            for name, value in variables.items()
            if is_client_variable(name) or (fills_container and name.isidentifier())
        }
        variables |= {name: os.environ[name] for name in asked_for if name in os.environ}
    if fills_container or not container:
        variables |= {name: os.environ[name] for name in _READ_BY_AGENT if name in os.environ}
    if not container and _has_changed_home():
        variables["HOME"] = os.environ["HOME"]

    passed, secrets = {}, []
    for name, value in sorted(variables.items()):
        if name in _NEED_A_KEYBOARD or name.startswith(RESERVED_PREFIX):
            continue
        if name not in asked_for and is_secret(name, value):
            secrets.append(name)
        else:
            is_displaced = name in _LIBRARY_PATHS and not keeps_directory
            passed[name] = _absolute(value) if is_displaced else value
    passed.pop("PATH", None)  # never withheld: without it, the job would run other programs
    oversized = _oversized(passed)
    for name in oversized:
        del passed[name]
    # Agents look for the program before the job has a directory.
    passed["PATH"] = _absolute(os.environ.get("PATH") or PATH)
    return CallerEnvironment(passed, secrets, oversized)


def whole_environment() -> dict[str, str]:
    """Return the variables of an interactive job: all that mean the same on another node."""
    ports = assigned_variables(os.environ)
    left_out = (*_SET_BY_AGENT, *_OF_THIS_LOGIN, *_OF_A_JOB, *_READ_BY_AGENT, *ports)
    if "STY" in os.environ:
        left_out += ("WINDOW",)  # set by screen; otherwise it is the user's own setting
    patterns = [entry for entry in left_out if "*" in entry]  # each has to be compiled
    return {
        name: value
        for name, value in os.environ.items()
        if name not in left_out and not any(fnmatchcase(name, pattern) for pattern in patterns)
    }


def _has_changed_home() -> bool:
    """Whether the user has set `HOME`. An account's own home may have another path on each node."""
    if not (system.IS_LINUX and (home := os.environ.get("HOME"))):
        return False
    try:
        account = system.find_user(os.geteuid()).pw_dir
    except KeyError:
        return True
    return os.path.realpath(home) != os.path.realpath(account)


def _oversized(variables: Mapping[str, str]) -> list[str]:
    """Return the largest variables, as many as must go for a spec to hold the others."""
    sizes = {name: len(json.dumps([name, value])) for name, value in variables.items()}
    names = [name for name, value in variables.items() if len(value) > WORD_CHARACTERS_MAX]
    rest = sorted(sizes.keys() - names, key=lambda name: (sizes[name], name))
    total_bytes = sum(sizes[name] for name in rest)
    while total_bytes > _TOTAL_BYTES_MAX:
        names.append(rest.pop())
        total_bytes -= sizes[names[-1]]
    return sorted(names)


def _absolute(search_path: str) -> str:
    """Make a search path's entries absolute."""
    # Inside a job, PATH begins with wrappers that are made for that job's GPUs.
    wrappers = f"/jobs/{os.environ.get('ESNODE_JOB_ID')}/bin"
    folders = (one for one in search_path.split(os.pathsep) if one and not one.endswith(wrappers))
    return os.pathsep.join(dict.fromkeys(map(os.path.abspath, folders)))
