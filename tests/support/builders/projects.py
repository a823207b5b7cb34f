"""Users' project folders, in and outside git."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from esnode.base.clock import unix_seconds


def write_files(folder: Path, texts: Mapping[str, str]) -> None:
    """Save files in place. They are a minute old, so that a submission waits for none."""
    for name, text in texts.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        # Each version needs a second of its own, or Python would take a cached one.
        seconds = path.stat().st_mtime + 1 if path.exists() else unix_seconds() - 60
        path.write_text(text, encoding="utf-8")
        os.utime(path, (seconds, seconds))


def commit_all(folder: Path) -> None:
    """Make the folder a repository that tracks all files which it does not ignore."""
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.org")
    for words in ("init", "-q"), ("add", "-A"), (*identity, "commit", "-qm", "Add files"):
        subprocess.run(["git", *words], cwd=folder, check=True, capture_output=True)
