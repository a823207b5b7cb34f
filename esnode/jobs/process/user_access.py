"""Looks at files with the rights and all the groups of a job's user. All calls block.

NFS may deny root, and root must not disclose what the user could not read.
"""

import contextlib
import os
import subprocess

from cluster.base import system
from esnode.base.user_folders import FolderHung, reach
from esnode.jobs.model.job import Owner
from esnode.jobs.model.program import PATH
from esnode.jobs.model.stored_scripts import FILE_BYTES_MAX
from esnode.jobs.project.files import read_small_file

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


def is_visible(owner: Owner, path: str) -> bool:
    """Whether a new file in a new folder exists. Raises `FolderHung`.

    NFS remembers that a name is missing until its folder is opened.
    """
    if os.path.exists(reach(path)):
        return True
    if not _is_agents_user(owner):
        script = 'for folder in "${0%/*/*}" "${0%/*}"; do true <"$folder"; done; test -e "$0"'
        return _run_as(owner, script, path) is not None
    for folder in os.path.dirname(os.path.dirname(path)), os.path.dirname(path):
        with contextlib.suppress(OSError):
            os.close(os.open(folder, os.O_RDONLY | os.O_DIRECTORY))
    return os.path.exists(path)


def home_of(owner: Owner) -> str:
    """Return the home of the user's account on this node; the root folder if there is none."""
    try:
        return system.find_user(owner.uid).pw_dir
    except KeyError:
        return "/"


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
