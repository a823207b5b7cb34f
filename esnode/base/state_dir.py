"""Locks the agent's state directory, and publishes the agent's address in it.

The lock keeps two agents from using one directory. It is an flock, which the kernel releases on any
exit. Commands read the address file to find the agent that runs on this node.
"""

import contextlib
import json
import os
from collections.abc import Sequence
from pathlib import Path

from cluster.base import reserve, system
from cluster.base.files import atomic_write

LOCK_NAME = "agent.lock"
ADDRESS_NAME = "agent.json"
SCHEMA = "esnode.agent/1"
_START_BYTES = 16 * 1024
_START_INODES = 4
"""Room for the address file and the control socket, if the agent starts on a full disk."""


class StateInUse(Exception):
    """Another agent has locked the state directory."""


class StateUnusable(Exception):
    """The state directory cannot be created or written."""


class StateDirectory:
    """A state directory locked by this process."""

    def __init__(self, path: Path) -> None:
        """Create the directory if needed and lock it.

        Mode 0711 lets other users' jobs reach their directories; files are protected individually.

        Raises:
            StateInUse: another agent holds the lock.
            StateUnusable: the directory cannot be created or written.
        """
        self.path = path
        try:
            if not path.is_dir():  # an existing directory keeps the mode that its owner chose
                path.mkdir(mode=0o711, parents=True, exist_ok=True)
                path.chmod(0o711)
            self._lock = system.open_file(path / LOCK_NAME, os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            raise StateUnusable(f"{path}: {error.strerror}") from None
        try:
            system.lock_file(self._lock)
        except OSError:
            holder = os.read(self._lock, 32).decode("ascii", "replace").strip() or "unknown"
            os.close(self._lock)
            raise StateInUse(
                f"another agent (pid {holder}) uses {path}; stop it, or choose a different "
                "directory with --state-dir"
            ) from None
        reserve.register(path)
        if disk_reserve := reserve.reserve_of(path):
            disk_reserve.make_room(_START_BYTES, _START_INODES)
        with contextlib.suppress(OSError):  # the lock works without the PID (full disk)
            os.ftruncate(self._lock, 0)
            os.write(self._lock, f"{os.getpid()}\n".encode())

    def announce(self, addresses: Sequence[str], version: str) -> None:
        """Publish the agent's listen addresses for CLI commands.

        Raises:
            StateUnusable: the address file cannot be written.
        """
        document = {
            "schema": SCHEMA,
            "pid": os.getpid(),
            "version": version,
            "addresses": list(addresses),
        }
        path = self.path / ADDRESS_NAME
        try:
            atomic_write(path, json.dumps(document).encode() + b"\n", mode=0o644, fsync=False)
            path.chmod(0o644)  # the service's umask would hide it from other users
        except OSError as error:
            # A previous agent's file would direct clients to a stale address.
            with contextlib.suppress(OSError):
                path.unlink()
            raise StateUnusable(f"{self.path}: {error.strerror}") from None

    def close(self) -> None:
        """Remove the address file and release the lock."""
        with contextlib.suppress(OSError):  # the folder may be gone, or read-only by now
            (self.path / ADDRESS_NAME).unlink()
        reserve.unregister(self.path)
        os.close(self._lock)


def announced_address(path: Path) -> str | None:
    """Return the address of the agent using this state directory; ``None`` if none is running."""
    try:
        document = json.loads((path / ADDRESS_NAME).read_text())
        address = str(document["addresses"][0])
        if not _is_held(path / LOCK_NAME):
            return None  # stale file of a killed agent
    except OSError, ValueError, KeyError, IndexError, TypeError, OverflowError:
        return None
    return address.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:")


def announced_pid(path: Path) -> int | None:
    """Return the process of the agent using this state directory; ``None`` if none is running."""
    try:
        pid = int(json.loads((path / ADDRESS_NAME).read_text())["pid"])
    except OSError, ValueError, KeyError, TypeError, OverflowError:
        return None
    return pid if has_agent(path) else None


def has_agent(path: Path) -> bool:
    """Whether an agent holds the directory's lock, even if it published no address."""
    try:
        return _is_held(path / LOCK_NAME)
    except OSError:
        return False


def _is_held(lock: Path) -> bool:
    """Whether the lock is held. Checking the PID would be unreliable, as PIDs are reused."""
    try:
        handle = os.open(lock, os.O_RDONLY)
    except PermissionError:
        return True  # assume an agent of another user
    try:
        system.lock_file(handle, is_shared=True)
    except OSError:
        return True
    finally:
        os.close(handle)
    return False
