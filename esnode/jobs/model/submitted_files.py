"""Records in a spec what the command's files contain. No I/O.

Each script and configuration file gets a checksum. A script that the command itself runs is also
stored, so that an edit cannot reach the job. Both travel as variables; see `caller`. So does the
reference to the other files of its `project`.
"""

import json
from collections.abc import Collection, Mapping

from cluster.base.structs import replace
from esnode.jobs.model.caller import FILE_VARIABLES, PROJECT_VARIABLE, caller_process
from esnode.jobs.model.project import Project, files_checksum
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_values import WORD_CHARACTERS_MAX
from esnode.jobs.model.stored_scripts import checksum_of, pack

_MOVABLE_BYTES_MAX = 40 * 1024
"""A larger spec might not fit into a migration's message beside the job's paths and history."""


def file_variables(
    contents: Mapping[str, bytes], scripts: Collection[str], document: object
) -> dict[str, str]:
    """Return the variables that describe these files, for a spec's document that lacks them."""
    files = {path: checksum_of(content) for path, content in contents.items()}
    stored = {path: "" for path in contents if path in scripts}
    record = caller_process({})._replace(files=files, scripts=stored)
    own_bytes = len(json.dumps(record.file_variables()))
    room = WORD_CHARACTERS_MAX - own_bytes
    # No script may cost the job its backup and its ability to move, if it has them.
    if (free_bytes := _MOVABLE_BYTES_MAX - len(json.dumps(document))) > 0:
        room = min(room, free_bytes - own_bytes)
    for path in stored:
        packed = pack(contents[path])
        if len(packed) <= room:
            stored[path] = packed
            room -= len(packed)
    return record.file_variables()


def with_file_variables(spec: JobSpec, variables: Mapping[str, str]) -> JobSpec:
    """Return the spec with another record of its files."""
    others = {name: value for name, value in spec.environment if name not in FILE_VARIABLES}
    return replace(spec, environment=tuple(sorted({**others, **variables}.items())))


def with_named_file(spec: JobSpec, path: str, content: bytes) -> JobSpec:
    """Return the spec with the checksum of one more file."""
    caller = caller_process(dict(spec.environment))
    caller = caller._replace(files={path: checksum_of(content), **caller.files})
    return with_file_variables(spec, caller.file_variables())


def with_project(spec: JobSpec, project: Project, *, keeps_files: bool) -> JobSpec:
    """Return the spec with a reference to its project. Its files must be recorded already."""
    environment = dict(spec.environment)
    if keeps_files:
        project = project._replace(files_checksum=files_checksum(caller_process(environment).files))
    environment[PROJECT_VARIABLE] = project.encode()
    return replace(spec, environment=tuple(sorted(environment.items())))
