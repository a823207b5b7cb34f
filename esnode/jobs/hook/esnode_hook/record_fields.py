"""Reads a job's resume records as plain JSON, because the agent must not load the rest of the hook.

`resume_record` describes the fields. A job writes these files, so nothing in them is trusted.
"""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any

from . import formats, state_folder
from .files import read_document

if TYPE_CHECKING:
    from pathlib import Path

_RECORDS_MAX = 1000


def job_folders(checkpoint_folder: Path, job_id: str) -> list[Path]:
    """Return both places where the hook may keep a job's files."""
    tops = state_folder.beside(checkpoint_folder), state_folder.inside(checkpoint_folder)
    return [top / formats.job_folder_name(job_id) for top in tops]


def read_records(checkpoint_folder: Path, job_id: str) -> list[dict[str, Any]]:
    """Return the fields of each of a job's records. An invalid record has none."""
    paths: list[Path] = []
    for folder in job_folders(checkpoint_folder, job_id):
        try:
            paths += itertools.islice(folder.glob(f"*/{formats.RECORD_FILE}"), _RECORDS_MAX)
        except OSError:
            continue
    return [read_document(path, formats.RESUME_SCHEMA) or {} for path in paths]


def is_unfinished(fields: dict[str, Any]) -> bool:
    """Return whether a call has a checkpoint, and the hook has not seen its training end."""
    has_ended = fields.get("is_finished") or fields.get("returned_in")
    return bool(fields.get("checkpoints")) and not has_ended


def has_unfinished_training(checkpoint_folder: Path, job_id: str) -> bool:
    """Return whether the job's checkpoints are still needed, whatever its exit code.

    The exit code of `python train.py | tee log` is 0 even if the training was killed.
    """
    return any(map(is_unfinished, read_records(checkpoint_folder, job_id)))
