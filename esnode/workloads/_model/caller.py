"""What a job takes from the process that submitted it, apart from variables. No I/O.

The values travel as variables of the spec, as Slurm's do. An older agent therefore accepts the job,
and runs it with its own defaults. A value that cannot be parsed counts as absent.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import quote, unquote

_UMASK = "JOB_UMASK_FOR_ESNODE"
_LIMITS = "JOB_RLIMITS_FOR_ESNODE"
_DIRECTORY = "JOB_DIRECTORY_FOR_ESNODE"
_FILES = "JOB_FILES_FOR_ESNODE"
_SEVERAL_NODES = "JOB_SEVERAL_NODES_FOR_ESNODE"
_OUTSIDE_SESSION = "JOB_OUTSIDE_SESSION_FOR_ESNODE"
CALLER_VARIABLES = (_UMASK, _LIMITS, _DIRECTORY, _FILES, _SEVERAL_NODES, _OUTSIDE_SESSION)
FILES_MAX = 32
_FILES_CHARACTERS_MAX = 4096
"""The spec must still fit into a migration's message."""
LIMIT_OPTIONS = {"CORE": "-c", "MEMLOCK": "-l", "NOFILE": "-n", "STACK": "-s"}
"""The resource limits that a job takes, each with its option of `ulimit`."""
UNLIMITED = -1
PRIVATE_UMASK = 0o077


class CallerProcess(NamedTuple):
    """The submitting process."""

    umask: int
    limits: Mapping[str, int]
    """Soft limits by name, as in `LIMIT_OPTIONS`."""
    directory: str | None
    """Replaces the private directory on a node where the user can write to it."""
    files: Mapping[str, str] = {}
    """The checksums of the command's scripts and configuration files, by absolute path."""
    has_several_nodes: bool = False
    """The command or its scripts start one part of a training on several nodes."""
    uses_outside_session: bool = False
    """The command or its scripts address a tmux or screen session that they do not start."""

    def variables(self) -> dict[str, str]:
        """Return the variables that `caller_process` reads."""
        return {
            _UMASK: f"{self.umask:03o}",
            _LIMITS: ",".join(f"{name}={value}" for name, value in self.limits.items()),
            **({_DIRECTORY: self.directory} if self.directory else {}),
            **({_FILES: _encode_files(self.files)} if self.files else {}),
            **({_SEVERAL_NODES: "1"} if self.has_several_nodes else {}),
            **({_OUTSIDE_SESSION: "1"} if self.uses_outside_session else {}),
        }


def caller_process(environment: Mapping[str, str]) -> CallerProcess:
    """Read a spec's variables."""
    umask = environment.get(_UMASK, "")
    limits = re.findall(r"(?:^|,)([A-Z]+)=(-1|[0-9]{1,18})(?=,|$)", environment.get(_LIMITS, ""))
    directory = environment.get(_DIRECTORY, "")
    return CallerProcess(
        umask=int(umask, 8) if re.fullmatch("[0-7]{3}", umask) else PRIVATE_UMASK,
        limits={name: int(value) for name, value in limits if name in LIMIT_OPTIONS},
        directory=directory if directory.startswith("/") else None,
        files=_decode_files(environment.get(_FILES, "")),
        has_several_nodes=environment.get(_SEVERAL_NODES) == "1",
        uses_outside_session=environment.get(_OUTSIDE_SESSION) == "1",
    )


def _encode_files(files: Mapping[str, str]) -> str:
    """Return `CHECKSUM:PATH,` for each file that fits."""
    text = ""
    for path, checksum in files.items():
        try:
            entry = f"{checksum}:{quote(path)},"
        except UnicodeEncodeError:  # no JSON document could name this file
            continue
        if len(text) + len(entry) <= _FILES_CHARACTERS_MAX:
            text += entry
    return text


def _decode_files(text: str) -> dict[str, str]:
    entries = re.findall("([0-9a-f]{8}):(/[^,]*),", text[:_FILES_CHARACTERS_MAX])
    return {unquote(path): checksum for checksum, path in entries[:FILES_MAX]}
