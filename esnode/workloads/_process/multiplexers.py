"""Keeps tmux and screen inside a job. All calls block.

Their clients hand work to the server whose socket they find. A server outside the job has neither
the job's GPUs nor its end, so each attempt gets a socket directory of its own.
"""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path

from esnode.workloads._model.job import Owner
from esnode.workloads._process.launch import WORK

_VARIABLES = ("TMUX_TMPDIR", "SCREENDIR")
_PARENT = Path("/tmp")
"""A socket's path is limited to 107 bytes, which one in the state directory can exceed."""
_PREFIX = "esnode-job-"
_LINK = "sockets"
"""In the job's directory, so that a restarted agent finds the socket directory."""


def create_socket_directory(folder: Path, owner: Owner) -> dict[str, str]:
    """Return the variables that name a new directory. Raises `OSError`."""
    remove_socket_directory(folder, owner)
    try:
        path = tempfile.mkdtemp(prefix=_PREFIX, dir=_PARENT)
    except OSError:  # a full or read-only /tmp must not prevent a start
        return dict.fromkeys(_VARIABLES, str(folder / WORK))
    (folder / _LINK).symlink_to(path)
    if os.geteuid() == 0:
        os.chown(path, owner.uid, owner.gid, follow_symlinks=False)
    return dict.fromkeys(_VARIABLES, path)


def remove_socket_directory(folder: Path, owner: Owner) -> None:
    """Remove the directory of the job's last attempt, as far as possible."""
    with contextlib.suppress(OSError, RecursionError):
        path = (folder / _LINK).readlink()
        (folder / _LINK).unlink()
        # After a reboot, another user may have taken the name. `rmtree` follows no link.
        if path.match(f"{_PARENT}/{_PREFIX}*") and path.lstat().st_uid == owner.uid:
            shutil.rmtree(path)
