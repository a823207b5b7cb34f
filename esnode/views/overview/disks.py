"""Measures free space for model weights and checkpoints."""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from esnode.views.overview.deadline import ProbeFailed, Probes
from esnode.views.overview.engines import job_paths
from esnode.views.overview.model import Disk, Section, Target

LOW_RATIO = 0.1
"""A disk is low on space if less than this fraction is free."""


def start_disks(target: Target, probes: Probes) -> Callable[[], Section[Disk]]:
    """Measure each path in its own probe, so that a hung mount hides no other path.

    Returns a function that waits for the results.
    """
    cache = Path(os.environ.get("HF_HOME") or os.path.expanduser("~/.cache/huggingface"))
    paths = [("weights", path) for path in target.weights or (cache,)]
    paths.append(("checkpoints", target.state_dir / "jobs"))
    with suppress(OSError):  # reported with the engines
        paths += job_paths(target)
    results = [
        probes.start(f"{use} in {path}", partial(_measure, use, path))
        for use, path in dict.fromkeys(paths)
    ]

    def wait() -> Section[Disk]:
        section: Section[Disk] = Section()
        for result in results:
            try:
                section.rows.append(result())
            except ProbeFailed as failed:
                section.notes.append(failed.note)
        return section

    return wait


def _measure(use: str, path: Path) -> Disk:
    """Measure the file system of `path`, or of its nearest parent if it does not exist yet."""
    existing = next(folder for folder in (path, *path.absolute().parents) if folder.exists())
    total, _, free = shutil.disk_usage(existing)
    if free < LOW_RATIO * total:
        return Disk(use, str(path), "low", free, total, level="warning")
    return Disk(use, str(path), "ok" if existing == path else "not created", free, total)
