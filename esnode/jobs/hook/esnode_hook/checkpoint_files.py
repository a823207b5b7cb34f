"""Identifies, flushes, links and removes a checkpoint, which is a file or a folder."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import time
from pathlib import Path

_SAMPLE_BYTES = 16_384
NAME_CACHE_SECONDS = 60.0
"""How long an NFS client remembers that a name is missing. Source: nfs(5), `acdirmax`."""
_RETRY_SECONDS = 0.5


def fingerprint(checkpoint: Path, names: list[str]) -> str | None:
    """Return a hash of the files' sizes and of samples of them; None if one is unreadable.

    The hash survives a copy. It changes if another job overwrites the checkpoint.
    """
    digest = hashlib.sha256()
    try:
        for name in names:
            with (checkpoint / name).open("rb") as file:
                size_bytes = os.fstat(file.fileno()).st_size
                digest.update(f"{size_bytes}:".encode())
                for offset in (0, size_bytes // 2, max(0, size_bytes - _SAMPLE_BYTES)):
                    file.seek(offset)
                    digest.update(file.read(_SAMPLE_BYTES))
    except OSError:
        return None
    return digest.hexdigest()


def file_names(checkpoint: Path) -> list[str]:
    """Return the names of a checkpoint's files, relative to it; `.` for a single file."""
    if checkpoint.is_file():
        return ["."]
    paths = (path for path in checkpoint.rglob("*") if path.is_file())
    return sorted(str(path.relative_to(checkpoint)) for path in paths)


def flush(checkpoint: Path) -> None:
    """Write a checkpoint to disk, so that it survives a power loss once the previous is gone."""
    for name in file_names(checkpoint):
        with (checkpoint / name).open("rb") as file:
            os.fsync(file.fileno())


def remove(checkpoint: Path) -> None:
    """Remove a checkpoint as far as possible."""
    if checkpoint.is_dir() and not checkpoint.is_symlink():
        shutil.rmtree(checkpoint, ignore_errors=True)
    else:
        with contextlib.suppress(OSError):
            checkpoint.unlink()


def carry_over(source: Path, target: Path) -> None:
    """Make an earlier attempt's checkpoint appear at a second path, unless that path is taken.

    Hard links cost no space. A file system without them gets a copy. Raises `OSError`.
    """
    if os.path.lexists(target) or not source.exists():
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    partial = target.with_name(f".{target.name}.partial")
    remove(partial)
    try:
        if source.is_symlink():
            partial.symlink_to(os.readlink(source))
        elif source.is_dir():
            shutil.copytree(source, partial, symlinks=True, copy_function=_link_or_copy)
        else:
            _link_or_copy(source, partial)
        partial.rename(target)
    finally:
        remove(partial)


def _link_or_copy(source: Path | str, target: Path | str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


def relative_to(path: Path, folder: Path) -> Path | None:
    """Return a path relative to a folder, with links resolved; None if it lies outside."""
    resolved = Path(os.path.realpath(path))
    top = Path(os.path.realpath(folder))
    return resolved.relative_to(top) if resolved.is_relative_to(top) else None


def appears(path: Path) -> bool:
    """Return whether a file or folder that another node has created is visible here."""
    deadline = time.monotonic() + NAME_CACHE_SECONDS
    while not path.exists():
        # Listing a folder makes an NFS client check its cached names.
        for parent in reversed(path.parents):
            with contextlib.suppress(OSError):
                os.listdir(parent)
        if path.exists():
            break
        if time.monotonic() > deadline:
            return False
        time.sleep(_RETRY_SECONDS)
    return True
