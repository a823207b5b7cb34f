"""The rack of agents that a soak kills and restarts."""

import signal
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.client import AgentRefused, AgentUnreachable, request_document, socket_endpoint
from esnode.drivers.simulated.machine import Load, LoadSet, Machine
from esnode.drivers.simulated.store import Store, StoreFailed
from tests.soak import disks
from tests.support.harness.agent.agents import started_agent
from tests.support.harness.power.power_racks import PowerRack

FLAGS = ("--scrape-interval=1s", "--enable-app=false")


class SoakRack(PowerRack):
    """A rack whose agents can be killed and restarted without waiting for them."""

    def __init__(self, folder: Path, stack: ExitStack, nodes: int, *, has_disks: bool) -> None:
        names = [f"gpu-{number:02}" for number in range(1, nodes + 1)]
        super().__init__(folder, stack, names, FLAGS, is_apart=True)
        self._lives: dict[str, ExitStack] = {}
        self._logs = 0
        self._addresses = dict(zip(names, _free_addresses(len(names)), strict=True))
        """Each agent keeps its address across restarts.

        Agents store their peers' addresses only once a minute, so they could lose each other if all
        addresses changed within that time.
        """
        if has_disks:
            for name in names:
                image = folder / f"{name}.img"
                disks.make_image(image)
                disks.mount(image, self.state_dir(name))

    def flags_of(self, name: str) -> tuple[str, ...]:
        return (*super().flags_of(name), f"--cluster-bind={self._addresses[name]}")

    def kill(self, name: str) -> None:
        """Kill an agent with SIGKILL, and keep its log."""
        agent = self.agents[name]
        agent.end(signal.SIGKILL)
        self._logs += 1
        agent.log_path.replace(self.folder / f"{name}.{self._logs}.log")

    def restart(self, name: str) -> None:
        """Start a node's agent again, without waiting until it serves."""
        agent = self._stack.enter_context(
            started_agent(self.folder, *self.flags_of(name), name=name)
        )
        self.agents[name] = agent

    def work(self, name: str, ratio: float) -> bool:
        """Set the load of all GPUs of a machine, and return whether that succeeded."""
        store = Store(self.machine_path(name))

        def plan(machine: Machine) -> list[LoadSet]:
            load = Load(kind="compute", ratio=ratio)
            return [LoadSet(gpu=gpu.uuid, load=load) for gpu in machine.gpus]

        try:
            store.change(plan, cause="soak")
        except StoreFailed:
            return False  # its agent was suspended while it held the machine's lock
        return True

    def reported(self, name: str) -> dict[str, Any] | None:
        """Return an agent's power document, or None if the agent does not answer."""
        endpoint = socket_endpoint(self.state_dir(name) / SOCKET_NAME)
        try:
            return request_document(
                endpoint, "/v1/power", schema="esnode.power/", timeout_seconds=2.0
            )
        except AgentRefused, AgentUnreachable:
            return None

    def log_lines(self, words: str) -> int:
        """Count the occurrences of this text in the logs of all agents, past and present."""
        return sum(path.read_text().count(words) for path in self.folder.glob("*.log"))


def _free_addresses(count: int) -> list[str]:
    """Return loopback addresses whose ports are currently free for both UDP and TCP."""
    with ExitStack() as stack:
        found: list[str] = []
        while len(found) < count:
            stream = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_STREAM))
            stream.bind(("127.0.0.1", 0))
            host, port = stream.getsockname()
            datagrams = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            try:
                datagrams.bind((host, port))
            except OSError:
                continue
            found.append(f"{host}:{port}")
        return found
