"""Where a job's program is looked for. `job submit` needs these without the scheduler's code."""

import os
import re

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
NO_PROGRAM = "the job's program is not installed, or not on the job's PATH"
"""Shown in public job lists, so it must not quote the command."""


def default_name(program: str) -> str:
    """Return the name of a job that is submitted without one."""
    name = re.sub(r"[^a-z0-9._-]+", "-", os.path.basename(program).partition(" ")[0].lower())
    return name[:63].strip("._-") or "job"
