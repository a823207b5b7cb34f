"""Looks at files with the rights and all the groups of a job's user. All calls block.

NFS may deny root, and root must not disclose what the user could not read.
"""

import os
import subprocess

from esnode.base.user_folders import FolderHung, reach
from esnode.jobs.model.job import Owner
from esnode.jobs.model.program import PATH
from esnode.jobs.model.stored_scripts import FILE_BYTES_MAX
from esnode.jobs.supervisor.submitted_files import read_small_file

_TIMEOUT_SECONDS = 20.0


def is_writable(directory: str, owner: Owner) -> bool:
    """Raises `FolderHung`."""
    if _is_agents_user(owner):
        return os.path.isdir(directory) and os.access(directory, os.W_OK | os.X_OK)
    return _run_as(owner, 'cd "$0" && test -w .', directory) is not None


def read_as(owner: Owner, path: str) -> bytes | None:
    """Return None for a file that is unreadable, too large or not regular. Raises `FolderHung`."""
    reach(path)
    if _is_agents_user(owner):
        return read_small_file(path)
    content = _run_as(owner, f'test -f "$0" && exec head -c {FILE_BYTES_MAX + 1} "$0"', path)
    return content if content is not None and len(content) <= FILE_BYTES_MAX else None


def _is_agents_user(owner: Owner) -> bool:
    return os.geteuid() != 0 or owner.uid == 0


def _run_as(owner: Owner, script: str, path: str) -> bytes | None:
    """Return the output of a shell script whose `$0` is the path; None if it fails."""
    try:
        done = subprocess.run(
            ["/bin/sh", "-c", script, path],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd="/",
            env={"PATH": PATH},
            user=owner.uid,
            group=owner.gid,
            extra_groups=owner.groups,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise FolderHung(path) from None
    except ValueError:  # the path contains a NUL character
        return None
    return None if done.returncode else done.stdout
