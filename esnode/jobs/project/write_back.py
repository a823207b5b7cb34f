"""Copies what a job wrote to a mounted file into the user's folder. Runs as the job's user.

A mounted file is held in memory, so the job's write would otherwise end with the job. Only the
files of `rules.may_be_generated` are mounted writable.
"""

import os
from collections.abc import Iterable
from typing import NamedTuple

from esnode.jobs.model.stored_scripts import checksum_of
from esnode.jobs.project.files import read_small_file, read_version
from esnode.jobs.project.store import save_replaced


class WritableMount(NamedTuple):
    """A file that a start has mounted writable."""

    path: str
    checksum: str
    modified_nanoseconds: int
    """Both describe the mounted version."""
    covered_checksum: str
    """Of the user's own file at the start."""


def write_back(mounts: Iterable[WritableMount], marker: str, job_id: str) -> list[str]:
    """Return the notes for the job's log.

    The caller is in the job's mount namespace, but its working directory is `/` outside it. So an
    absolute path leads to the job's version, and a relative path to the user's own file.
    """
    notes = (_write_back_file(mount, marker, job_id) for mount in mounts)
    return [note for note in notes if note]


def _write_back_file(mount: WritableMount, marker: str, job_id: str) -> str:
    shown = os.path.normpath(mount.path)
    lost = f"warning: what the job wrote to {shown!r} is not in your folder"
    # An absolute link would lead back into the job's namespace.
    outer_path = os.path.realpath(mount.path).lstrip("/")
    written, present = read_version(mount.path), read_small_file(outer_path)
    if written is None:
        return "" if present is None else f"{lost}, because it is too large or unreadable"
    is_untouched = written.modified_nanoseconds == mount.modified_nanoseconds
    if is_untouched and checksum_of(written.content) == mount.checksum:
        return ""
    if written.content == present:  # as after a rename by another process, which ends the mount
        return ""
    if present is None or checksum_of(present) != mount.covered_checksum:
        return f"{lost}, because another process has changed that file since the job's start"
    try:
        # The job has never seen this version, and git does not have it.
        saved = save_replaced(marker, job_id, present)
        with open(outer_path, "wb") as file:
            file.write(written.content)
    except OSError as error:
        return f"{lost}: {error.strerror}"
    return f"the job has written {shown!r}. The version that it replaced is in {saved!r}"
