"""What the training hook remembers of a whole job across its attempts (its starts).

Two small files in the job's folder hold the time of the job's first training call, and the warnings
for the user. The time lets the hook recognize dates that the job itself has generated.
"""

from __future__ import annotations

import contextlib
import json
import time
from typing import TYPE_CHECKING

from .files import read_document, replace_file
from .formats import NOTES_SCHEMA, WARNINGS_MAX

if TYPE_CHECKING:
    from .settings import Settings

_BEGAN_FILE = "began.json"
_WARNINGS_FILE = "warnings.json"


def began_unix_seconds(settings: Settings) -> float:
    """Return the time of the job's first training call; the present time before that call."""
    fields = read_document(settings.job_folder / _BEGAN_FILE, NOTES_SCHEMA) or {}
    began = fields.get("unix_seconds")
    return began if isinstance(began, float) else time.time()


def begin(settings: Settings) -> float:
    """Persist and return the time of the job's first training call. Raises `OSError`."""
    began = began_unix_seconds(settings)
    path = settings.job_folder / _BEGAN_FILE
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, json.dumps({"schema": NOTES_SCHEMA, "unix_seconds": began}).encode())
    return began


def warnings(settings: Settings) -> list[str]:
    """Return why the job's results may differ from those of an undisturbed run."""
    fields = read_document(settings.job_folder / _WARNINGS_FILE, NOTES_SCHEMA) or {}
    found = fields.get("warnings")
    return [str(text) for text in found] if isinstance(found, list) else []


def add_warning(settings: Settings, known: list[str], text: str) -> list[str]:
    """Persist a warning as far as possible, and return the newest warnings."""
    texts = list(dict.fromkeys([*warnings(settings), *known, text]))[-WARNINGS_MAX:]
    content = json.dumps({"schema": NOTES_SCHEMA, "warnings": texts}).encode()
    with contextlib.suppress(OSError):
        replace_file(settings.job_folder / _WARNINGS_FILE, content)
    return texts
