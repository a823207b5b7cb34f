"""Makes a process the job's user, for good."""

import ctypes
import os

from esnode.jobs.supervisor.launch_file import LaunchUser

PR_SET_NO_NEW_PRIVS = 38
"""Source: linux/prctl.h."""


def take_user(launch: LaunchUser) -> None:
    """Switch this process to the job's user, and forbid it to gain privileges.

    The user chooses which files are mounted for a job, so a setuid program must have no effect.
    """
    if os.geteuid() == 0:
        os.setgroups(launch["groups"])
        os.setgid(launch["gid"])
        os.setuid(launch["uid"])
    elif launch["uid"] != os.geteuid():
        raise PermissionError(0, "an agent that is not root runs jobs of its own user only")
    if launch["uid"] != 0 and ctypes.CDLL(None).prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
        raise PermissionError(0, "the kernel refuses to set no_new_privs")
