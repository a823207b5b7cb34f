"""Compares a job's scripts and configuration files between nodes, and over time.

Two nodes can have different files at one path, as with local home directories. A node may take a
job only if it has each file as it was submitted, or as the job's present node has it. The latter
always holds on shared storage, so an edit there never keeps a job from moving.

All calls block, and raise `FolderHung`.
"""

from collections.abc import Collection, Mapping
from pathlib import PurePath
from typing import TypeAlias

from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.job import Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import document_of
from esnode.jobs.model.stored_scripts import checksum_of
from esnode.jobs.model.submitted_files import file_variables, with_file_variables
from esnode.jobs.process.runnable import SCRIPT_SUFFIXES
from esnode.jobs.process.user_access import read_as

Versions: TypeAlias = Mapping[str, tuple[str, ...]]
"""The acceptable checksums of each file, by path."""


def acceptable_versions(spec: JobSpec, owner: Owner, *, has_run: bool) -> Versions:
    """On the job's node: return the versions that another node may have."""
    caller = caller_process(dict(spec.environment))
    # Installed software, such as conda's `conda.sh`, may differ between nodes.
    compared = {
        path: submitted
        for path, submitted in caller.files.items()
        if path in caller.scripts or (spec.workdir and PurePath(path).is_relative_to(spec.workdir))
    }
    checksums = _checksums(owner, compared)
    versions = {}
    for path, submitted in compared.items():
        present = checksums.get(path)
        is_code = path in caller.scripts or path.endswith(SCRIPT_SUFFIXES)
        # A file that the job keeps rewriting differs between any two looks.
        may_be_output = has_run and present != submitted and not is_code
        if present is not None and not may_be_output:
            versions[path] = tuple(sorted({submitted, present}))
    return versions


def first_other_version(versions: Versions, owner: Owner) -> str:
    """On another node: return the first file that is missing or differs; empty if none does."""
    checksums = _checksums(owner, versions)
    return next((path for path in versions if checksums.get(path) not in versions[path]), "")


def present_file_variables(spec: JobSpec, owner: Owner) -> dict[str, str]:
    """Record anew the files that the job's command names."""
    caller = caller_process(dict(spec.environment))
    contents = read_as(owner, caller.files)
    return file_variables(contents, caller.scripts, document_of(with_file_variables(spec, {})))


def _checksums(owner: Owner, paths: Collection[str]) -> dict[str, str]:
    return {path: checksum_of(content) for path, content in read_as(owner, paths).items()}
