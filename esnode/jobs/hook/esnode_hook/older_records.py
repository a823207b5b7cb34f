"""Reads the resume records of esnode 0.6.0, so that a training that it saved still resumes.

The training hook keeps a *record* of each `train()` or `fit()` call, which lists the call's
checkpoints. Its format changed after 0.6.0.

The old records identify a call by two hashes, which leave out the data and most settings. They
suffice only for a script's first call outside a loop, while that call is unfinished.
"""

from __future__ import annotations

import hashlib
import os
import sys
from typing import TYPE_CHECKING, Any

from . import checkpoint_files
from .files import read_document
from .formats import RECORD_FILE
from .resume_record import Checkpoint, build

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from .settings import Settings

CAVEAT = "esnode 0.6.0 saved the checkpoint, without a record of the data or of logged averages"
_SCHEMA = "esnode.hook_resume/1"
_IS_COPY = "is_copy"
"""Marks a copy that the releases 0.7.0 to 0.11.0 wrote beside their own record. `read` skips it."""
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


def supersede(settings: Settings, identity: tuple[str, str]) -> None:
    """Delete the record of a call that has saved again, but not its files. Raises `OSError`."""
    (_folder(settings, identity) / RECORD_FILE).unlink(missing_ok=True)


def remove(settings: Settings, identity: tuple[str, str]) -> None:
    """Remove the record and the files of a call that has ended."""
    checkpoint_files.remove(_folder(settings, identity))


def _folder(settings: Settings, identity: tuple[str, str]) -> Path:
    return settings.job_folder / f"call-{identity[0]}-0-{identity[1]}"


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:10]
