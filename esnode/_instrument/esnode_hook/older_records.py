"""Reads and writes the resume records of esnode 0.6.0, for a job that moves between versions.

The training hook keeps a *record* of each `train()` or `fit()` call, which lists the call's
checkpoints. Its format changed after 0.6.0. So the hook reads the old format after an upgrade, and
writes a *copy* in the old format in case the job returns to a node with 0.6.0.

The old records identify a call by two hashes, which leave out the data and most settings. They
suffice only for a script's first call outside a loop, while that call is unfinished.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from . import checkpoint_files
from .files import read_document, replace_file
from .formats import LIGHTNING_FILE, RECORD_FILE
from .resume_record import Checkpoint, build

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from .settings import Settings

CAVEAT = "esnode 0.6.0 saved the checkpoint, without a record of the data or of logged averages"
_SCHEMA = "esnode.hook_resume/1"
_IS_COPY = "is_copy"
"""Marks a record as this version's copy, which `read` ignores. 0.6.0 drops the key when it uses the
record, so the record then counts as that version's own.
"""
_GUESS = "esnode 0.6.0 saved the job's checkpoint, and did not record which call it belongs to"


def identify(model: Any, stable: Iterable[object], variable: Iterable[object]) -> tuple[str, str]:
    """Return the signature and the arguments' hash that 0.6.0 gave a call."""
    script = os.path.basename(sys.argv[0]) if sys.argv else ""
    structure = [type(model).__qualname__, *(name for name, _ in model.named_parameters())]
    arguments = repr([*sys.argv[1:], *variable]).replace(os.path.join(os.getcwd(), ""), "")
    return _hash(repr([script, *stable, *structure])), _hash(arguments)


def read(
    settings: Settings, identity: tuple[str, str], *, is_first_call: bool
) -> tuple[list[Checkpoint], str]:
    """Return the checkpoints that 0.6.0 recorded for a call, and why they are not used.

    The reason is empty if checkpoints are returned, and also if there are none to use.
    """
    signature, arguments = identity
    paths = settings.job_folder.glob(f"call-{signature}-*/{RECORD_FILE}")
    documents = (read_document(path, _SCHEMA) for path in paths)
    records = [fields for fields in documents if fields and not fields.get(_IS_COPY)]
    equal = [fields for fields in records if fields["arguments"] == arguments]
    # Only a script's first call, with exactly one interrupted record, is identified for certain.
    if is_first_call and len(equal) == 1 and equal[0]["returned_in"] is None:
        return [build(Checkpoint, entry) for entry in equal[0]["checkpoints"]], ""
    return [], _GUESS if any(fields["checkpoints"] for fields in records) else ""


def write_copy(settings: Settings, identity: tuple[str, str], checkpoint: Checkpoint) -> None:
    """Let 0.6.0 resume from a checkpoint, after a rollback or a migration. Raises `OSError`."""
    path, names = checkpoint.path, checkpoint.files
    if LIGHTNING_FILE in names:
        path, names = os.path.join(path, LIGHTNING_FILE), ["."]
    fingerprint = checkpoint_files.fingerprint(settings.present_path(path), names)
    saved_at = checkpoint.saved_at_unix_seconds
    copy = Checkpoint(path, checkpoint.step, saved_at, names, fingerprint, is_own=False)
    fields = {
        "schema": _SCHEMA,
        "signature": identity[0],
        "arguments": identity[1],
        "position": 0,
        "started_in": settings.run,
        "returned_in": None,
        "is_finished": False,
        "result": None,
        "checkpoints": [asdict(copy)],
        _IS_COPY: True,
    }
    folder = _folder(settings, identity)
    folder.mkdir(exist_ok=True)
    replace_file(folder / RECORD_FILE, json.dumps(fields).encode())


def remove_copy(settings: Settings, identity: tuple[str, str]) -> None:
    """Remove the record of a call that has ended."""
    checkpoint_files.remove(_folder(settings, identity))


def _folder(settings: Settings, identity: tuple[str, str]) -> Path:
    return settings.job_folder / f"call-{identity[0]}-0-{identity[1]}"


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:10]
