"""Probes the systemd unit, the agent process and the host."""

import json
import os
from typing import TypedDict, cast

import psutil

from esnode import __version__
from esnode.base.clock import boottime_seconds, monotonic_seconds
from esnode.base.socket_access import admits_this_user
from esnode.base.state_dir import ADDRESS_NAME, announced_address, has_agent
from esnode.base.text import duration, size
from esnode.client import AgentRefused, AgentUnreachable, fetch, socket_endpoint, url_endpoint
from esnode.views.overview.deadline import ProbeFailed, run_tool
from esnode.views.overview.model import Check, Section, Target

_PROPERTIES = "LoadState,ActiveState,SubState,Result,NRestarts,StateChangeTimestampMonotonic"


class _Announcement(TypedDict):
    """What the overview reads of the agent's address file."""

    pid: int
    version: str


def read_unit(target: Target) -> Section[Check]:
    """Ask systemd for the state of the agent's unit."""
    output, _ = run_tool("systemctl", "show", "-p", _PROPERTIES, "--", target.unit, failure="info")
    try:
        unit = dict(line.split("=", 1) for line in output.splitlines())
        if unit["LoadState"] == "not-found":
            return Section([Check("service", f"{target.unit} is not installed")])
        state = f"{target.unit} {unit['ActiveState']} ({unit['SubState']})"
        if changed := int(unit["StateChangeTimestampMonotonic"]):
            state += f" for {duration(max(0, monotonic_seconds() - changed / 1e6))}"
        state += f", {unit.get('NRestarts', '-')} restarts, last result {unit['Result']}"
    except KeyError, ValueError:
        raise ProbeFailed("systemctl: unexpected output") from None
    is_active = unit["ActiveState"] == "active"
    return Section([Check("service", state, level="ok" if is_active else "critical")])


def running_agent(target: Target) -> _Announcement | None:
    """Return the pid and version that the running agent published; None if no agent runs."""
    if not has_agent(target.state_dir):
        return None
    return cast("_Announcement", dict(json.loads((target.state_dir / ADDRESS_NAME).read_bytes())))


def read_process(target: Target) -> Section[Check]:
    """Check that the agent runs, and that it runs the installed version."""
    agent = running_agent(target)
    if agent is None:
        stopped = Check("agent", f"not running in {target.state_dir}", level="critical")
        return Section([stopped, Check("version", f"{__version__} installed")])
    version = Check("version", __version__)
    if agent["version"] != __version__:
        state = f"{agent['version']} running, {__version__} installed; restart pending"
        version = Check("version", state, level="warning")
    return Section([Check("agent", f"running, pid {agent['pid']}", level="ok"), version])


def read_health(target: Target) -> Section[Check]:
    """Request `/healthz`, if an agent runs."""
    url = announced_address(target.state_dir)
    if url is None:
        return Section()
    socket = target.state_dir / "agent.sock"
    # A certificate rarely names the loopback address.
    needs_socket = url.startswith("https:") and admits_this_user(socket)
    endpoint = socket_endpoint(socket) if needs_socket else url_endpoint(url)
    try:
        fetch(endpoint, "/healthz")
    except (AgentRefused, AgentUnreachable) as error:
        return Section([Check("health", str(error), level="critical")])
    if endpoint.socket_path:
        return Section([Check("health", "/healthz answers on the control socket", level="ok")])
    return Section([Check("health", f"{url}/healthz answers", level="ok")])


def read_host() -> Section[Check]:
    """Summarize uptime, load and memory."""
    memory = psutil.virtual_memory()
    state = (
        f"up {duration(boottime_seconds())}, load {os.getloadavg()[0]:.2f}, "
        f"{size(memory.available)} of {size(memory.total)} available"
    )
    return Section([Check("host", state)])
