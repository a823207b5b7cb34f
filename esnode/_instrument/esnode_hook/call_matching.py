"""Finds the resume record of a `train()` or `fit()` call among those of earlier attempts.

Each attempt runs the job from its beginning, and a job may train several times, in one script
or in several. A call must resume only from its own checkpoint.
"""

from __future__ import annotations

import hashlib
import os
import sys
from typing import TYPE_CHECKING

from .resume_record import Call, ResumeRecord

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from .settings import Settings

_claimed_folders: set[Path] = set()
"""The records that this process has used, including those of calls that raised an error."""


def identify(stable: Iterable[object], variable: Iterable[object]) -> tuple[str, str]:
    """Return the signature and the arguments' hash of a call in this process."""
    script = os.path.basename(sys.argv[0]) if sys.argv else ""
    arguments = repr([*sys.argv[1:], *variable])
    # A private working directory has another path on each node.
    arguments = arguments.replace(os.path.join(os.getcwd(), ""), "")
    return _hash(repr([script, *stable])), _hash(arguments)


def claim_record(settings: Settings, signature: str, arguments: str) -> tuple[ResumeRecord, bool]:
    """Return a call's record, and whether an earlier attempt created it."""
    folders = sorted(settings.job_folder.glob(f"call-{signature}-*"))
    loaded = (ResumeRecord.load(settings.checkpoint_folder, folder) for folder in folders)
    records = [record for record in loaded if record is not None]
    unused = [
        record
        for record in records
        if record.folder not in _claimed_folders and record.call.returned_in != settings.run
    ]
    position = len(records) - len(unused)
    earlier = _match(unused, settings.run, arguments, position)
    if earlier is None:
        folder = settings.job_folder / f"call-{signature}-{position}-{arguments}"
        call = Call(signature, arguments, position, started_in=settings.run)
        record = ResumeRecord(settings.checkpoint_folder, folder, call)
    else:
        record = earlier
        record.call.arguments = arguments
        record.call.started_in = settings.run
    _claimed_folders.add(record.folder)
    record.store()
    record.remove_leftovers()
    return record, earlier is not None


def _match(
    records: list[ResumeRecord], run: str, arguments: str, position: int
) -> ResumeRecord | None:
    identical = [record for record in records if record.call.arguments == arguments]
    if identical:
        return min(identical, key=lambda record: record.call.position)
    for record in records:
        if record.call.position != position or record.call.started_in == run:
            continue
        # The arguments hold something like a timestamp, or the script skips work that is done.
        # In both cases an interrupted call continues here, but a call that returned may not.
        if record.call.returned_in is None:
            return record
        record.delete()
    return None


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:10]
