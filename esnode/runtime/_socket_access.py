"""Explains why a user cannot open the control socket, with the steps that are still missing."""

import os
from pathlib import Path

from cluster.base import system

GROUP = "esnode"
_RESTART = "restart the agent"
_NEW_LOGIN = "log out and in again"


def why_denied(socket: Path) -> str:
    """Return the error for a socket that refuses this user."""
    return (
        f"{socket}: permission denied; access is limited to root, the agent's user and the group "
        f"{GROUP}. {_remedy(socket)}"
    )


def _remedy(socket: Path) -> str:
    try:
        socket_group = socket.stat().st_gid
    except OSError:
        return (
            f"You may not enter {socket.parent} or a directory above it. Use sudo, or have its "
            "owner allow that with `chmod o+x`."
        )
    user = system.user_name()
    join = f"`sudo usermod -aG {GROUP} {user}`"
    try:
        group = system.find_group(GROUP)
    except KeyError:
        return (
            f"To get access, run `sudo groupadd {GROUP}` and {join}, {_RESTART}, and {_NEW_LOGIN}."
        )
    is_active = group.gr_gid in (os.getegid(), *os.getgroups())
    steps = [] if is_active or user in group.gr_mem else [f"run {join}"]
    if socket_group != group.gr_gid:
        # The agent gives its socket to the group at start-up, if it is root or a member.
        steps.append(f"{_RESTART} as root or as a member of that group")
    if not is_active:
        steps.append(_NEW_LOGIN)
    return f"To get access, {', then '.join(steps)}." if steps else "Use sudo."
