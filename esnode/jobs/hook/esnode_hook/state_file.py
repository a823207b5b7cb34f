"""The format of the ZIP file in which one rank stores its changed state (see `changed_state`)."""

from __future__ import annotations

import json
import zipfile
from typing import NamedTuple

INDEX = "index.json"
KEPT = "kept.json"
"""By slot, the positions of the parts that training has not replaced. 0.8.0 did not write this."""
PENDING_IMPORTS = "pending-imports.json"
"""The lazy imports that had not run at the save. Only written if training had run others."""
READ_ERRORS = (OSError, ValueError, KeyError, zipfile.BadZipFile)


class Entry(NamedTuple):
    """A changed slot, as the file has it."""

    kind: str
    digest: str
    owner: str
    member: str | None = None
    """The file's member with the value. Slots that hold the same object share it."""
    is_same_object: bool = False


def read_entries(archive: zipfile.ZipFile) -> dict[str, Entry]:
    """Return the changed slots by their paths."""
    return {path: Entry(*fields) for path, fields in json.loads(archive.read(INDEX)).items()}
