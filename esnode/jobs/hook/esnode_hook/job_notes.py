"""What the training hook remembers of a whole job across its attempts (its starts).

Small files in the job's folder hold the time at which the job began to train, the warnings for the
user, and the number of stops without progress. The time lets the hook recognize dates that the
job itself has generated.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING

from .files import read_document, replace_file
from .formats import BEGAN_FILE, NOTES_SCHEMA, WARNINGS_MAX

if TYPE_CHECKING:
    from .settings import Settings

_WARNINGS_FILE = "warnings.json"
_STALLS_FILE = "stalls.json"


def began_unix_seconds(settings: Settings) -> float:
    """Return the time of the job's first training call; the present time before that call."""
    fields = read_document(settings.job_folder / BEGAN_FILE, NOTES_SCHEMA) or {}
    began = fields.get("unix_seconds")
    return began if isinstance(began, float) else time.time()


def has_begun(settings: Settings) -> bool:
    """Return whether `begin` has been called in any attempt."""
    return os.path.exists(settings.job_folder / BEGAN_FILE)


def begin(settings: Settings, unix_seconds: float | None = None) -> float:
    """Persist and return the time of the job's first training call. Raises `OSError`."""
    began = unix_seconds or began_unix_seconds(settings)
    path = settings.job_folder / BEGAN_FILE
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        fields = {"unix_seconds": began, "sets_hash_seed": settings.sets_hash_seed}
        replace_file(path, json.dumps({"schema": NOTES_SCHEMA, **fields}).encode())
    return began


def stalls(settings: Settings) -> int | None:
    """Return the number of consecutive stops without progress; None before the first stop."""
    fields = read_document(settings.job_folder / _STALLS_FILE, NOTES_SCHEMA) or {}
    count = fields.get("count")
    return count if isinstance(count, int) else None


def places(settings: Settings) -> list[Path]:
    """Return where earlier attempts have written."""
    fields = read_document(settings.job_folder / _STALLS_FILE, NOTES_SCHEMA) or {}
    return [Path(path) for path in fields.get("places", ())]


def record_stop(settings: Settings, count: int, written: list[Path]) -> None:
    """Persist `stalls` and `places` as far as possible. Every node of a job may write them."""
    fields = {"schema": NOTES_SCHEMA, "count": count, "places": list(map(str, written))}
    with contextlib.suppress(OSError):
        replace_file(settings.job_folder / _STALLS_FILE, json.dumps(fields).encode())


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
