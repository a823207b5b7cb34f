"""Keeps tmux and screen inside a job. All calls block.

Their clients hand work to the server whose socket they find. A server outside the job has neither
the job's GPUs nor its end, so each attempt gets a socket directory of its own.
"""

import contextlib
import os
import tempfile
from pathlib import Path

from esnode.jobs.model.job import Owner
from esnode.jobs.process.launch import WORK
from esnode.jobs.supervisor.socket_directory import PREFIX, remove_directory

_VARIABLES = ("TMUX_TMPDIR", "SCREENDIR")
_LINK = "sockets"
"""In the job's directory, so that a restarted agent finds the socket directory."""


def create_socket_directory(folder: Path, owner: Owner) -> dict[str, str]:
    """Return the variables that name a new directory. Raises `OSError`."""
    remove_socket_directory(folder, owner)
    try:
        path = tempfile.mkdtemp(prefix=os.path.basename(PREFIX), dir=os.path.dirname(PREFIX))
    except OSError:  # a full or read-only /tmp must not prevent a start
        return dict.fromkeys(_VARIABLES, str(folder / WORK))
    (folder / _LINK).symlink_to(path)
    if os.geteuid() == 0:
        os.chown(path, owner.uid, owner.gid, follow_symlinks=False)
    return dict.fromkeys(_VARIABLES, path)


def remove_socket_directory(folder: Path, owner: Owner) -> None:
    """Remove the directory of the job's last attempt, in case its supervisor was killed."""
    with contextlib.suppress(OSError):
        path = (folder / _LINK).readlink()
        (folder / _LINK).unlink()
        remove_directory(str(path), owner.uid)
