"""One server: its hardware, its state directory, and the agent process that comes and goes."""

import shutil
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from math import inf
from pathlib import Path
from typing import Any

import trio

from cluster.base.files import node_folder
from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.identity.credentials import load_node
from cluster.node.host import ClusterHost
from cluster.status.model import NodeState
from esnode.agent.node import FIRST_TICK_SECONDS, Node
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.config import load
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.departure import Stop
from esnode.telemetry.scheduler import CollectorScheduler
from esnode.telemetry.worker import InlineWorkerPool
from simulations.life.disk import Disk
from simulations.life.hardware import Hardware, HardwareAccess
from simulations.life.loop import Loop
from simulations.life.network import PORT, Network

REST_WATTS_PER_GPU = 300
_FIRST_RECORD_SECONDS = 10.0
_SWITCHED_OFF = (
    "cpu", "memory", "disk", "network", "numa", "ipmi", "hardware", "rdma", "clock", "system",
    "units", "work", "gpu_events", "aiops",
)  # fmt: skip
_SETTINGS = {f"enable_{name}": "false" for name in _SWITCHED_OFF} | {
    "listen_address": "127.0.0.1:0",
    "kubelet_socket": "none",
    "jobs_from_peers": "all",
    "checkpoint_free_gib": "0",
    "enforcement_interval": "2s",
    "dampening_interval": "2s",
    "control_settle": "5s",
    "alert_webhook_url": "http://chat.invalid/hook",  # the sandbox answers it in memory
}

CURRENT: ContextVar[Agent] = ContextVar("agent")
"""The agent process that a task belongs to."""


class Agent(Node):
    """The real agent, without signals."""

    def __init__(self, server: Server) -> None:
        CURRENT.set(self)
        self.server = server
        self.access = HardwareAccess(server.hardware)
        self.public_app: Any = None
        self.is_serving = False
        self.tasks: trio.Nursery
        loaded = load(flags=server.settings(), environment={}, file=None)
        collection = CollectorScheduler(
            clock=monotonic_seconds, crew=InlineWorkerPool(), before_beat_seconds=FIRST_TICK_SECONDS
        )
        super().__init__(loaded, reload=lambda: loaded, environment={}, collection=collection)
        self.access.folder_of = self.work.folder_of
        self.work.deps.unix_clock = lambda: unix_seconds() + server.job_clock_offset_seconds
        if server.meter_tables:
            self._meters.configure(server.meter_tables)
        if server.old_version:
            self.cluster_service._version = server.old_version

    async def _watch_signals(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        task_status.started()

    async def terminate(self, stop: Stop = Stop.AGENT) -> None:
        """Handle SIGTERM, or the signal of a system shutdown."""
        CURRENT.set(self)
        await self._stop_on_request(stop)

    def _own_state(self, snapshot: Snapshot) -> NodeState:
        state = super()._own_state(snapshot)
        version = self.server.old_version
        return replace(state, agent_version=version) if version else state


@dataclass(kw_only=True, eq=False)
class Server:
    """A machine in a rack: its hardware and state directory, and the agent that may run on it.

    `start`, `stop`, `kill` and `power_off` block until the agent has started or ended. The fields
    that `settings` reads take effect at the next start. The `*_seconds` and `*_joules` fields
    record the server's history, from which the checks derive what they may expect.
    """

    name: str
    rack: str
    host: str
    folder: Path
    hardware: Hardware
    loop: Loop
    network: Network
    sensors: str
    is_observing: bool = False
    may_raise_limits: bool = False
    serving_reserve: str = "auto"
    meter_tables: Sequence[Mapping[str, object]] = ()
    old_version: str = ""
    """The version that the agent reports, if it pretends to be an older one."""
    is_powered: bool = True
    agent: Agent | None = None
    joined_seconds: float
    version_seconds: float = 0.0
    booted_seconds: float = 0.0
    started_seconds: float = 0.0
    shutdown_seconds: float = inf
    """When the agent was told that the machine stops."""
    job_clock_offset_seconds: float = 0.0
    clock_offset_seconds: float = 0.0
    """The error of the whole agent's wall clock."""
    disk: Disk = field(default_factory=Disk)
    recorded_joules: float = 0.0
    """The hardware's energy when the agent last had to persist its usage."""
    unrecorded_joules: float = 0.0
    """The most energy that power cuts and very short runs may have kept out of the usage report."""
    reserve_ratio: float = 1.0
    """The configured reserve, as a part of what the server needs."""
    cluster_alerts: str = "off"
    chat: list[str] = field(default_factory=list)
    """The lines that the webhook has accepted from this server."""
    is_chat_down: bool = False
    first_limits: dict[str, int] = field(default_factory=dict)
    """By GPU: the limit that the running agent found at its start, in watts."""
    _has_recorded: bool = False
    _exited: trio.Event = field(default_factory=trio.Event)

    @property
    def member(self) -> ClusterHost | None:
        """The running agent's cluster membership."""
        return None if self.agent is None else self.agent.cluster_service.host

    @property
    def ledger_path(self) -> Path:
        """The file of the rack's ledger."""
        return self.folder / "power" / f"ledger-rack:{self.rack}.log"

    @cached_property
    def node_id(self) -> NodeId:
        """The ID of the server's key."""
        return load_node(node_folder(self.folder)).identity.node_id

    def describe(self) -> str:
        """Describe the server in a few words."""
        site = self.hardware.site_watts
        traits = (
            self.rack,
            self.hardware.spec,
            f"{self.sensors} sensors",
            f"site limit {site} W" if site else "",
            "observing" if self.is_observing else "",
        )
        return f"{self.name} ({', '.join(filter(None, traits))})"

    def settings(self) -> dict[str, str]:
        """Return the agent's configuration."""
        empty = str(self.folder / "empty")
        needed_watts = REST_WATTS_PER_GPU * len(self.hardware.gpus)
        return _SETTINGS | {
            "state_dir": str(self.folder),
            "hardware": f"simulated:{self.hardware.spec}",
            "simulated_hardware_path": f"/{self.name}",  # never opened; it seeds the sensors
            "simulated_sensors": self.sensors,
            "cluster_bind": f"{self.host}:{PORT}",
            "power_raise_limits": str(self.may_raise_limits).lower(),
            "control_mode": "observe" if self.is_observing else "enforce",
            "power_rest_watts": str(round(self.reserve_ratio * needed_watts)),
            "power_serving_reserve": self.serving_reserve,
            "cluster_alerts": self.cluster_alerts,
            "procfs_path": empty,
            "sysfs_path": empty,
        }

    def power_on(self) -> None:
        """Boot the server, unless it runs."""
        if not self.is_powered:
            self.hardware.reset(counts_energy=False)
            self.is_powered, self.booted_seconds = True, self.loop.now()

    def start(self) -> None:
        """Start the agent, and return once it serves."""
        started = trio.Event()
        self._exited = trio.Event()

        async def run() -> None:
            agent = self.agent = Agent(self)
            async with trio.open_nursery() as agent.tasks:
                await agent.tasks.start(agent.run)
                started.set()
            self._exited.set()

        self.power_on()
        self.started_seconds = self.loop.now()
        self.first_limits = {gpu.uuid: gpu.limit_in_force_watts for gpu in self.hardware.gpus}
        self.shutdown_seconds = inf
        if not self._has_recorded:
            self.unrecorded_joules = self.recorded_joules = self.hardware.joules
        self.loop.start(run)
        self.loop.call(started.wait)

    @property
    def has_exited(self) -> bool:
        """Whether the last agent's process has ended."""
        return self._exited.is_set()

    def signal(self, stop: Stop) -> None:
        """Send SIGTERM or SIGUSR1 to the agent, and do not wait."""
        if self.agent is None or self.has_exited:
            return
        if stop is Stop.MACHINE:
            self.shutdown_seconds = min(self.shutdown_seconds, self.loop.now())
        self.agent.tasks.start_soon(self.agent.terminate, stop)

    def stop(self, stop: Stop = Stop.AGENT) -> None:
        """Stop the agent as SIGTERM does."""
        agent = self.agent
        if agent is not None:
            self.signal(stop)
            self.loop.call(self._exited.wait)
            self.agent = None
            for recorder in filter(None, (agent.insights.demand, agent.insights._minutes)):
                recorder.close()  # a process's exit releases its lock
            if self._note_recording():
                self.recorded_joules = self.hardware.joules

    def _note_recording(self) -> bool:
        """Return whether the agent has run for long enough to persist its usage."""
        is_recording = self.loop.now() - self.started_seconds > _FIRST_RECORD_SECONDS
        self._has_recorded = self._has_recorded or is_recording
        return is_recording

    def kill(self) -> None:
        """End the agent as SIGKILL does: whatever it does while its tasks unwind is undone."""
        agent = self.agent
        self.agent = None
        if agent is None:
            return
        self._note_recording()
        killed_seconds = self.loop.now()
        disk = self.folder.with_suffix(".killed")
        shutil.copytree(self.folder, disk, symlinks=True)
        agent.access.is_killed = True
        self.network.sockets.pop(self.host, None)
        agent.tasks.cancel_scope.cancel()
        self.loop.call(self._exited.wait)
        shutil.rmtree(self.folder)
        disk.rename(self.folder)
        for process in self.hardware.processes.values():  # a job's own writes are not undone
            if process.checkpoint and process.saved_seconds >= killed_seconds:
                process.checkpoint.write_text(process.saved_text)

    def power_off(self) -> None:
        """Cut the power."""
        self.kill()
        self.is_powered = False
        self.unrecorded_joules += self.hardware.joules - self.recorded_joules
        self.recorded_joules = self.hardware.joules
        self.hardware.reset()
