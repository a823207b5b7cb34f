"""What a job takes from the process that submitted it, apart from variables. No I/O.

The values travel as variables of the spec, as Slurm's do, so a new value needs no new field.
A value that cannot be parsed counts as absent.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple
from urllib.parse import quote, unquote

_UMASK = "JOB_UMASK_FOR_ESNODE"
_LIMITS = "JOB_RLIMITS_FOR_ESNODE"
_DIRECTORY = "JOB_DIRECTORY_FOR_ESNODE"
_FILES = "JOB_FILES_FOR_ESNODE"
_SEVERAL_NODES = "JOB_SEVERAL_NODES_FOR_ESNODE"
_OUTSIDE_SESSION = "JOB_OUTSIDE_SESSION_FOR_ESNODE"
SCRIPTS_VARIABLE = "JOB_SCRIPTS_FOR_ESNODE"
_OWN_CHECKPOINT = "JOB_OWN_CHECKPOINT_FOR_ESNODE"
PROJECT_VARIABLE = "JOB_PROJECT_FOR_ESNODE"
FILE_VARIABLES = (_FILES, SCRIPTS_VARIABLE, PROJECT_VARIABLE)
COMMAND_VARIABLES = (*FILE_VARIABLES, _SEVERAL_NODES, _OUTSIDE_SESSION)
"""These describe one command, and go when the job gets another."""
UPDATES_VARIABLE = "JOB_UPDATES_FOR_ESNODE"
"""In the spec, so that every copy of a spec says whether it is superseded."""
SWEEP_VARIABLE = "JOB_SWEEP_FOR_ESNODE"
"""Only the jobs of `--each --notify` have it."""
CALLER_VARIABLES = (
    _UMASK, _LIMITS, _DIRECTORY, _OWN_CHECKPOINT, *COMMAND_VARIABLES, UPDATES_VARIABLE,
    SWEEP_VARIABLE,
)  # fmt: skip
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
    """Replaces the private directory on a node where the user can write to it.

    Only jobs from 0.8.0 to 0.11.0 have it. Later submissions set the spec's `workdir`.
    """
    files: Mapping[str, str] = {}
    """The checksums of the command's scripts and configuration files, by absolute path."""
    has_several_nodes: bool = False
    """The command or its scripts start one part of a training on several nodes."""
    uses_outside_session: bool = False
    """The command or its scripts address a tmux or screen session that they do not start."""
    scripts: Mapping[str, str] = {}
    """The `files` that the command runs, each packed; empty for one that is too large to store."""
    project: str = ""
    """Says where the project's other files are stored; empty if they are not."""
    needs_own_checkpoint: bool = False
    """The submission is refused if another job needs the same checkpoint directory."""

    def variables(self) -> dict[str, str]:
        """Return the variables that `caller_process` reads."""
        return {
            _UMASK: f"{self.umask:03o}",
            _LIMITS: ",".join(f"{name}={value}" for name, value in self.limits.items()),
            **({_DIRECTORY: self.directory} if self.directory else {}),
            **self.file_variables(),
            **({_SEVERAL_NODES: "1"} if self.has_several_nodes else {}),
            **({_OUTSIDE_SESSION: "1"} if self.uses_outside_session else {}),
            **({_OWN_CHECKPOINT: "1"} if self.needs_own_checkpoint else {}),
        }

    def file_variables(self) -> dict[str, str]:
        """Return the variables for `files`, `scripts` and `project`."""
        files = _encode_files(self.files)
        scripts = "".join(
            f"{self.scripts[path]}:{quote(path)},"
            for path in _decode_files(files)
            if path in self.scripts
        )
        texts = {_FILES: files, SCRIPTS_VARIABLE: scripts, PROJECT_VARIABLE: self.project}
        return {name: text for name, text in texts.items() if text}


def caller_process(environment: Mapping[str, str]) -> CallerProcess:
    """Read a spec's variables."""
    umask = environment.get(_UMASK, "")
    limits = re.findall(r"(?:^|,)([A-Z]+)=(-1|[0-9]{1,18})(?=,|$)", environment.get(_LIMITS, ""))
    directory = environment.get(_DIRECTORY, "")
    files = _decode_files(environment.get(_FILES, ""))
    entries = (entry.partition(":") for entry in environment.get(SCRIPTS_VARIABLE, "").split(","))
    scripts = {unquote(path): packed for packed, _, path in entries}
    return CallerProcess(
        umask=int(umask, 8) if re.fullmatch("[0-7]{3}", umask) else PRIVATE_UMASK,
        limits={name: int(value) for name, value in limits if name in LIMIT_OPTIONS},
        directory=directory if directory.startswith("/") else None,
        files=files,
        scripts={path: packed for path, packed in scripts.items() if path in files},
        project=environment.get(PROJECT_VARIABLE, ""),
        needs_own_checkpoint=environment.get(_OWN_CHECKPOINT) == "1",
        has_several_nodes=environment.get(_SEVERAL_NODES) == "1",
        uses_outside_session=environment.get(_OUTSIDE_SESSION) == "1",
    )


def update_count(environment: Iterable[tuple[str, str]]) -> int:
    """Return how often a job's spec was updated."""
    text = next((value for name, value in environment if name == UPDATES_VARIABLE), "")
    return int(text) if re.fullmatch("[0-9]{1,9}", text) else 0


class Sweep(NamedTuple):
    """The jobs that one command has submitted together."""

    id: str
    jobs_count: int

    def __str__(self) -> str:
        """Return the value of `SWEEP_VARIABLE`."""
        return f"{self.id}:{self.jobs_count}"


def sweep_of(environment: Iterable[tuple[str, str]]) -> Sweep | None:
    """Return the sweep that a job's variables name."""
    text = next((value for name, value in environment if name == SWEEP_VARIABLE), "")
    match = re.fullmatch("([0-9a-f]{16}):([0-9]{1,9})", text)
    return Sweep(match[1], int(match[2])) if match else None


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
