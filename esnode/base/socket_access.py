"""Which groups may open the control socket, and why a user cannot."""

import os
import stat
import struct
from contextlib import suppress
from pathlib import Path

from cluster.base import system

GROUP = "esnode"
"""Node operators. The socket's file belongs to this group."""
USERS_GROUP = "esnode-users"
"""Job users. A file has only one group, so an access control list admits this one."""
_RESTART = "restart the agent"
_NEW_LOGIN = "log out and in again"

# Source: linux/posix_acl_xattr.h and linux/posix_acl.h.
_ACL_ATTRIBUTE = "system.posix_acl_access"
_ACL_HEADER = struct.pack("<I", 2)
_ACL_ENTRY = struct.Struct("<HHI")
"""The tag, the permissions and the ID."""
_ACL_USER_OBJ, _ACL_GROUP_OBJ, _ACL_GROUP, _ACL_MASK, _ACL_OTHER = 0x01, 0x04, 0x08, 0x10, 0x20
_ACL_UNDEFINED_ID = 0xFFFF_FFFF
_READ_WRITE = 0o6


def admit_job_users(socket: Path) -> None:
    """Let the job users' group open the socket, if that group exists. May block."""
    try:
        group_id = system.find_group(USERS_GROUP).gr_gid
    except KeyError:
        return
    try:
        os.setxattr(socket, _ACL_ATTRIBUTE, _acl_for(group_id))
    except OSError:
        # The file system has no ACLs. The agent checks the groups of every caller anyway.
        socket.chmod(0o666)


def _acl_for(group_id: int) -> bytes:
    entries = (
        (_ACL_USER_OBJ, _READ_WRITE, _ACL_UNDEFINED_ID),
        (_ACL_GROUP_OBJ, _READ_WRITE, _ACL_UNDEFINED_ID),
        (_ACL_GROUP, _READ_WRITE, group_id),
        (_ACL_MASK, _READ_WRITE, _ACL_UNDEFINED_ID),
        (_ACL_OTHER, 0, _ACL_UNDEFINED_ID),
    )
    return _ACL_HEADER + b"".join(_ACL_ENTRY.pack(*entry) for entry in entries)


def admits_this_user(socket: Path) -> bool:
    """Whether the agent will answer this process on its control socket."""
    try:
        status = socket.stat()
    except OSError:
        return False
    if not status.st_mode & stat.S_IWOTH:
        return os.access(socket, os.W_OK)
    # Without ACLs, anyone can open the file, and the agent checks the groups.
    if os.geteuid() in (0, status.st_uid):
        return True
    own_groups = (os.getegid(), *os.getgroups())
    for name in (USERS_GROUP, GROUP):
        with suppress(KeyError):
            if system.find_group(name).gr_gid in own_groups:
                return True
    return False


def why_denied(socket: Path) -> str:
    """Return the error for a socket that refuses this user."""
    return (
        f"{socket}: permission denied; access is limited to root, the agent's user and the group "
        f"{GROUP}, and for jobs to the group {USERS_GROUP}. {_remedy(socket)}"
    )


def _remedy(socket: Path) -> str:
    """Return the steps that are still missing, for the least role that the user was given."""
    try:
        socket_group = socket.stat().st_gid
    except OSError:
        return (
            f"You may not enter {socket.parent} or a directory above it. Use sudo, or have its "
            "owner allow that with `chmod o+x`."
        )
    user = system.user_name()
    name = GROUP if _is_node_operator(user) else USERS_GROUP
    join = f"`sudo usermod -aG {name} {user}`"
    try:
        group = system.find_group(name)
    except KeyError:
        return (
            f"To get access, run `sudo groupadd {name}` and {join}, {_RESTART}, and {_NEW_LOGIN}."
        )
    is_active = group.gr_gid in (os.getegid(), *os.getgroups())
    steps = [] if is_active or user in group.gr_mem else [f"run {join}"]
    # The agent opens its socket to the groups at start-up.
    if name == GROUP and socket_group != group.gr_gid:
        steps.append(f"{_RESTART} as root or as a member of that group")
    elif name == USERS_GROUP and not _has_acl_for(socket, group.gr_gid):
        steps.append(_RESTART)
    if not is_active:
        steps.append(_NEW_LOGIN)
    return f"To get access, {', then '.join(steps)}." if steps else "Use sudo."


def _is_node_operator(user: str) -> bool:
    try:
        group = system.find_group(GROUP)
    except KeyError:
        return False
    return user in group.gr_mem or group.gr_gid in (os.getegid(), *os.getgroups())


def _has_acl_for(socket: Path, group_id: int) -> bool:
    try:
        return system.IS_LINUX and os.getxattr(socket, _ACL_ATTRIBUTE) == _acl_for(group_id)
    except OSError:
        return False
