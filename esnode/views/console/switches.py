"""Turns collectors on or off: edits the agent's configuration file, then reloads the agent."""

import os
import signal
import socket
import struct
import time
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from cluster.base import system
from esnode.client import AgentEndpoint
from esnode.client.routes import fetch
from esnode.config.edit import set_keys
from esnode.model.routes import node as node_routes
from esnode.views.console.backend import ActionFailed, Backend

_CREDENTIALS = struct.Struct("iII")
"""The layout of `struct ucred`: pid, uid and gid."""
_RELOAD_POLLS = 50
"""How often the agent's settings are read, 0.1 s apart, before a reload counts as failed."""


class SwitchPlan(NamedTuple):
    """A change that has been checked but not applied."""

    control: AgentEndpoint
    file: Path
    changes: Mapping[str, bool]

    def describe(self) -> str:
        """Show the lines that will be written."""
        lines = (f"  {key} = {str(value).lower()}" for key, value in self.changes.items())
        return "\n".join([f"Writes to {self.file} and reloads the agent:", *lines])

    def apply(self) -> str:
        """Apply the change and wait until the agent reports it."""
        pid = _agent_pid(self.control)
        self.file.parent.mkdir(exist_ok=True)
        is_new = not self.file.exists()
        set_keys(self.file, {key: str(value).lower() for key, value in self.changes.items()})
        if is_new and os.stat(f"/proc/{pid}").st_uid != os.geteuid():
            self.file.chmod(0o644)  # the agent runs as another user
        os.kill(pid, signal.SIGHUP)
        for _ in range(_RELOAD_POLLS):
            settings = fetch(self.control, node_routes.SETTINGS)
            if all(settings["switches"][key]["value"] == on for key, on in self.changes.items()):
                return f"Applied, and saved to {self.file}."
            time.sleep(0.1)
        raise ActionFailed(f"Saved to {self.file}, but the agent did not apply it; see its log.")


def plan_switches(backend: Backend, changes: Mapping[str, bool]) -> SwitchPlan:
    """Check that the change can take effect, or raise `ActionFailed`."""
    control = backend.socket("Metric profiles")
    if backend.is_remote:
        raise ActionFailed("This edits the agent's settings file; run the console on the node.")
    if not system.IS_LINUX:
        raise ActionFailed(f"{system.needs_linux('Switching profiles')}; use `esnode config set`.")
    _agent_pid(control)
    settings = fetch(control, node_routes.SETTINGS)
    for key, value in changes.items():
        switch = settings["switches"][key]
        if switch["value"] != value and switch["source"] not in ("default", "file"):
            raise ActionFailed(
                f"{key} is set by the agent's {switch['source']}, which overrides the "
                "configuration file. Change it there and restart the agent."
            )
    return SwitchPlan(control, Path(settings["file"] or ""), changes)


def _agent_pid(control: AgentEndpoint) -> int:
    """Ask the kernel, because a pid file may be stale or from another pid namespace."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(2)
            connection.connect(str(control.socket_path))
            peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        pid: int = _CREDENTIALS.unpack(peer)[0]  # pid, uid, gid
        if not pid:
            raise ActionFailed("The agent runs in another container; start the console there.")
        os.kill(pid, 0)  # only checks the permission
    except PermissionError:
        raise ActionFailed("Only root and the agent's user may reload it; use sudo.") from None
    except OSError as error:
        raise ActionFailed(f"No agent answers at {control.shown} ({error}).") from None
    return pid
