"""Gives the agent a job's user's access to the checkpoint directory."""

import contextlib
import ctypes
import os
from collections.abc import Iterator

from esnode.jobs.model.job import Owner


@contextlib.contextmanager
def file_access_as(owner: Owner) -> Iterator[None]:
    """Open files as this user, in the calling thread only. Source: setfsuid(2).

    NFS may deny root, and root must not change files on a path that a job controls.
    """
    if os.geteuid() != 0 or owner.uid == 0:
        yield
        return
    libc = ctypes.CDLL(None)
    gid = libc.setfsgid(owner.gid)
    uid = libc.setfsuid(owner.uid)
    try:
        yield
    finally:
        libc.setfsuid(uid)
        libc.setfsgid(gid)
