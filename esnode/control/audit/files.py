"""Audit file naming. The file with the highest number is the active one."""

import re
from pathlib import Path

FOLDER = "control"
"""Relative to the state directory."""
_NAME = re.compile(r"audit-([0-9]{6,})\.jsonl")


def file_of(folder: Path, number: int) -> Path:
    """Return the path of the audit file with this number."""
    return folder / f"audit-{number:06}.jsonl"


def files_in(folder: Path) -> list[tuple[int, Path]]:
    """List audit files, oldest first; empty if the directory is missing.

    Raises:
        OSError: the directory cannot be read.
    """
    try:
        matches = [(_NAME.fullmatch(path.name), path) for path in folder.iterdir()]
    except FileNotFoundError:
        return []
    return sorted((int(match[1]), path) for match, path in matches if match is not None)
