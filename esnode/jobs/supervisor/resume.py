"""Adds the job's resume arguments to its command, and chooses them again at every start.

The choice reads the checkpoint directory. It is made between fork and exec, where it has the rights
of the job's user, and where a hung file system cannot block the supervisor.
"""

import contextlib
import json
import os
from pathlib import Path

from esnode.jobs.hook.esnode_hook import resume_arguments
from esnode.jobs.hook.esnode_hook.environment import RESUME_ARGUMENTS
from esnode.jobs.supervisor.launch_file import Launch

ADDED_FILE = "resume-arguments.json"
"""In the job's directory: the arguments that the last start has added."""


def add_arguments(launch: Launch, record: int | None) -> None:
    """Change the launch's command and environment, in the child's own copy."""
    resume = launch["resume"]
    assert resume is not None
    added = []
    if resume["has_started"]:
        folder, workdir = Path(resume["folder"]), Path(launch["workdir"])
        added = resume_arguments.choose(
            resume["words"], folder, workdir, resume["since_unix_seconds"]
        )
        if not added:
            _log_omission(folder)
    launch["argv"] += added
    if RESUME_ARGUMENTS in launch["environment"]:
        launch["environment"][RESUME_ARGUMENTS] = json.dumps(added)
    if record is not None:
        with contextlib.suppress(OSError):
            os.write(record, json.dumps(added).encode())


def _log_omission(folder: Path) -> None:
    """Write to the job's log, which is this process's standard error."""
    line = (
        "esnode: starting without the resume arguments, because they match no "
        f"checkpoint that this job has written in {folder}\n"
    )
    with contextlib.suppress(OSError):
        os.write(2, line.encode(errors="replace"))
