"""Writes checkpoint files into a job's working directory."""

import os
from pathlib import Path

from esnode.jobs.model.job import Job, Owner
from tests.support.harness.jobs.checkpoint_nodes import CURRENT_USER, Node


def owned(folder: Path, owner: Owner) -> None:
    for path in (folder, *folder.rglob("*")):
        os.chown(path, owner.uid, owner.gid, follow_symlinks=False)


def saved(node: Node, job: Job, files: dict[str, str], owner: Owner = CURRENT_USER) -> Path:
    """Write these files into a job's working directory, and return that directory."""
    work = node.folder(job) / "work"
    for name, text in files.items():
        (work / name).parent.mkdir(parents=True, exist_ok=True)
        (work / name).write_text(text)
    owned(work, owner)
    return work
