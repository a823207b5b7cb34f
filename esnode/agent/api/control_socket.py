"""The unix control socket in the state directory.

Callers are identified by SO_PEERCRED. Root, the agent's user, node operators (the group `esnode`)
and job users (the group `esnode-users`) may connect. The route table says what each may do.
"""

import contextlib
import os
import socket
import struct
from pathlib import Path

import structlog

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.base import socket_access
from esnode.base.user_directory import UserLookupTimeout, run_user_lookup

log = structlog.get_logger("esnode.control")

NAME = "agent.sock"
GROUP = socket_access.GROUP
_MODE = 0o660
_BACKLOG = 32
_CREDENTIALS = struct.Struct("=iII")
"""Source: unix(7), SO_PEERCRED: pid, uid, gid."""
_PATH_BYTES_MAX = 107
"""Source: unix(7), sun_path."""


class ControlSocketUnusable(Exception):
    """The control socket cannot be created."""


def open_control_socket(folder: Path) -> socket.socket:
    """Listen in a state directory that this process has locked, replacing a stale socket.

    Raises:
        ControlSocketUnusable: the socket cannot be created.
    """
    path = folder / NAME
    if len(os.fsencode(path)) > _PATH_BYTES_MAX:
        raise ControlSocketUnusable(
            f"{path}: exceeds the {_PATH_BYTES_MAX}-byte limit for unix socket paths; choose a "
            "shorter --state-dir"
        )
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with contextlib.suppress(FileNotFoundError):
            path.unlink()
        sock.bind(str(path))
        path.chmod(_MODE)
        with contextlib.suppress(KeyError, PermissionError):
            os.chown(path, -1, system.find_group(GROUP).gr_gid)
        socket_access.admit_job_users(path)
        sock.listen(_BACKLOG)
        sock.setblocking(False)
    except OSError as error:
        sock.close()
        raise ControlSocketUnusable(f"{path}: {error.strerror}") from None
    return sock


def close_control_socket(opened: socket.socket, folder: Path) -> None:
    """Close the socket and remove its file."""
    opened.close()
    with contextlib.suppress(OSError):
        (folder / NAME).unlink()


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The peer credentials of a connection."""

    pid: int
    uid: int
    gid: int

    @property
    def is_privileged(self) -> bool:
        """Whether the caller is root or the agent's own user."""
        return self.uid in (0, os.geteuid())


def caller_of(connection: socket.socket) -> Caller:
    """Return the peer credentials of a connection."""
    data = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, gid = _CREDENTIALS.unpack(data)
    return Caller(pid=pid, uid=uid, gid=gid)


async def is_allowed(connection: socket.socket) -> bool:
    """Return whether the caller is a node operator; a failed group look-up denies access."""
    return await may_connect(caller_of(connection), GROUP)


async def may_connect(caller: Caller, *groups: str) -> bool:
    """Return whether the caller is privileged, or known to be in one of the groups."""
    if caller.is_privileged:
        return True
    try:
        return await is_member(caller, *groups)
    except UserLookupTimeout as error:
        log.warning("caller_unknown", uid=caller.uid, detail=str(error))
        return False


async def is_member(caller: Caller, *groups: str) -> bool:
    """Ask the user database, so that a removal from a group also applies to existing logins."""
    return await run_user_lookup(
        lambda: any(_is_in_group(caller.uid, caller.gid, group) for group in groups)
    )


def _is_in_group(user_id: int, group_id: int, name: str = GROUP) -> bool:
    try:
        group = system.find_group(name)
        user = system.find_user(user_id)
    except KeyError:
        return False
    return group.gr_gid in (group_id, user.pw_gid) or user.pw_name in group.gr_mem
