"""Decides what an attempt takes from the user's shell, as far as this node allows. Calls block."""

from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import NamedTuple

from cluster.base import system
from esnode.base.user_folders import FolderHung
from esnode.jobs.model.caller import LIMIT_OPTIONS, UNLIMITED, caller_process
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.process.adapters import AdapterFailed
from esnode.jobs.process.user_access import is_writable

_AMPLE_FILES_COUNT = 65536
"""Editors and containers raise the limit far beyond any need, so this many files get no note."""


class Inheritance(NamedTuple):
    """The result for one attempt."""

    directory: str | None = None
    """The user's directory, if it replaces the private one."""
    limits: Mapping[str, int] = {}
    """Soft limits by name."""
    dropped_variables: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    """What this node cannot provide, for the job's output."""


def inherit(job: Job, private_directory: Path) -> Inheritance:
    """Raises `AdapterFailed` if a directory cannot be checked."""
    assert job.spec is not None
    environment = dict(job.spec.environment)
    caller = caller_process(environment)
    limits, notes = _limits(caller.limits)

    # A checkpoint in the private directory moves with the job, so that directory must stay.
    directory = None if job.spec.workdir or job.spec.checkpoint == "app" else caller.directory
    if directory and not _is_writable(directory, job.owner):
        notes.append(
            f"{directory} is missing or read-only on this node, so the job runs in "
            f"{private_directory}"
        )
        directory = None
    dropped = []
    temporary = environment.get("TMPDIR", "")
    if temporary.startswith("/") and not _is_writable(temporary, job.owner):
        notes.append(f"TMPDIR is unset, because {temporary} is missing or read-only on this node")
        dropped.append("TMPDIR")
    return Inheritance(directory, limits, tuple(dropped), tuple(notes))


def _limits(wanted: Mapping[str, int]) -> tuple[dict[str, int], list[str]]:
    """Raise the agent's soft limits to the user's, within its hard limits.

    No limit is lowered: a login's small limit on locked memory would break RDMA.
    """
    limits, notes = {}, []
    for name, value in wanted.items():
        soft, hard = system.resource_limits(name)
        floor = 0 if name == "CORE" else soft
        limits[name] = min(hard, max(floor, value, key=_size), key=_size)
        is_ample = name == "NOFILE" and _size(hard) >= _AMPLE_FILES_COUNT
        if _size(value) > _size(hard) and not is_ample:
            notes.append(
                f"`ulimit {LIMIT_OPTIONS[name]}` is lower than in your shell: an administrator "
                f"can raise Limit{name} in the unit of this node's agent"
            )
    return limits, notes


def _size(limit: int) -> float:
    return inf if limit == UNLIMITED else limit


def _is_writable(directory: str, owner: Owner) -> bool:
    try:
        return is_writable(directory, owner)
    except FolderHung:
        raise AdapterFailed("the file system of the job's directory does not answer") from None
