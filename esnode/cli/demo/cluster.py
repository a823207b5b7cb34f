"""Runs the demo cluster: real agent processes with real keys, over UDP and TLS on loopback."""

import json
import math
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from cluster.base.files import node_folder
from cluster.base.ids import ClusterName, NodeName, RackId
from cluster.base.members import RESPONDING_STATES
from cluster.base.structs import dataclass
from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.base.clock import monotonic_seconds
from esnode.base.state_dir import announced_address
from esnode.cli.demo.load import MACHINE_FILE, SCENES, apply_load
from esnode.cli.demo.profile import PROFILE
from esnode.client import (
    AgentEndpoint,
    AgentRefused,
    AgentUnreachable,
    request_document,
    socket_endpoint,
)
from esnode.model.codes import WarningCode
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.route import Route
from esnode.sdk.cluster.authority import create_cluster_keys, create_invite
from esnode.sdk.cluster.enrolment import save_stopped_node

if TYPE_CHECKING:
    from cluster.identity.enrolment import AuthorityKeys

START_SECONDS = 30.0
STOP_SECONDS = 5.0
SETTLE_SECONDS = 60.0
INVITE_SECONDS = 3600
SCHEMA = "esnode.cluster_status/"


class DemoFailed(Exception):
    """The demo cannot continue."""


@dataclass(slots=True, kw_only=True)
class DemoNode:
    """One agent of the demo."""

    name: str
    rack: str
    folder: Path
    hardware: str
    rest_watts: int
    """Maximum non-GPU draw."""
    process: subprocess.Popen[bytes] | None = None
    is_frozen: bool = False

    @property
    def is_running(self) -> bool:
        """Whether the agent process is alive."""
        return self.process is not None and self.process.poll() is None

    @property
    def endpoint(self) -> AgentEndpoint:
        """The agent's control socket."""
        return socket_endpoint(self.folder / SOCKET_NAME)

    @property
    def web_address(self) -> str:
        """The address of the agent's web view. It changes when the agent restarts."""
        return f"{announced_address(self.folder)}/"

    @property
    def hardware_path(self) -> Path:
        """The simulated hardware's state file."""
        return self.folder / MACHINE_FILE

    def start(self) -> None:
        """Start the agent. Its identity persists across restarts."""
        profile = self.folder / "profile.yaml"
        if not profile.exists():
            profile.write_text(PROFILE, encoding="utf-8")
        command = [
            sys.executable, "-m", "esnode", "agent",
            "--listen-address", "127.0.0.1:0",
            "--cluster-bind", "127.0.0.1:0",
            "--state-dir", str(self.folder),
            "--hardware", f"simulated:{self.hardware}",
            "--scrape-interval", "1s",
            "--simulated-sensors", "realistic",
            "--enable-ipmi", "false",
            "--enable-app", "false",
            "--power-rest-watts", str(self.rest_watts),
            "--jobs-from-peers", "all",
            "--control-thermal", "enforce",
            "--control-migration", "enforce",
            "--control-settle", "5s",
            "--checkpoint-free-gib", "0",
            "--efficiency-profile-path", str(profile),
            "--enforcement-mode", "enforce",
            "--enforcement-interval", "1s",
        ]  # fmt: skip
        inherited_env = {
            name: text for name, text in os.environ.items() if not name.startswith("ESNODE_")
        }
        with (self.folder / "agent.log").open("ab") as output:
            self.process = subprocess.Popen(
                command, stdout=output, stderr=output, env=inherited_env, cwd=self.folder
            )

    def kill(self) -> None:
        """Kill the agent with SIGKILL."""
        self.is_frozen = False
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def freeze(self) -> None:
        """Suspend the agent; its simulated hardware keeps running."""
        if self.process is not None and self.is_running:
            self.is_frozen = True
            self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume a suspended agent."""
        if self.process is not None and self.is_frozen:
            self.is_frozen = False
            self.process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Send SIGTERM; `reap` waits for the exit."""
        self.thaw()
        if self.process is not None and self.is_running:
            self.process.terminate()

    def reap(self) -> None:
        """Wait for the agent to exit, and kill it on timeout."""
        if self.process is None:
            return
        try:
            self.process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()

    def ask(self, path: str = "/v1/cluster", schema: str = SCHEMA) -> dict[str, Any] | None:
        """Fetch a document from the agent; None if the request fails."""
        if self.is_frozen:
            return None
        try:
            return request_document(self.endpoint, path, schema=schema)
        except AgentUnreachable, AgentRefused:
            return None

    def read[Document](self, route: Route[Document]) -> Document | None:
        """As `ask`, for a declared route."""
        return cast("Document | None", self.ask(route.target(), route.schema))

    def last_log_line(self) -> str:
        """Return the last line of the agent's log."""
        try:
            lines = (self.folder / "agent.log").read_text(errors="replace").strip().splitlines()
        except OSError:
            return "no log"
        return lines[-1] if lines else "its log is empty"


class DemoCluster:
    """The nodes of a demo cluster."""

    def __init__(self, folder: Path, *, nodes: int, racks: int, hardware: str) -> None:
        self.machines = [
            DemoNode(
                name=f"n{number + 1}",
                rack=f"r{number % racks + 1:02}",
                folder=folder / f"n{number + 1}",
                hardware=hardware,
                rest_watts=rest_watts(hardware),
            )
            for number in range(nodes)
        ]
        self.operator_folder = folder / "operator"

    def begin(self, show_progress: Callable[[str], None]) -> None:
        """Create the cluster and start all agents.

        Raises:
            DemoFailed: an agent does not start.
        """
        keys = create_cluster_keys(self.operator_folder, ClusterName("demo"))
        first, *others = self.machines
        for machine in self.machines:
            machine.folder.mkdir(parents=True)
        _enrol(keys, first, seeds=(), may_found=True)
        first.start()
        show_progress(f"{first.name} created cluster demo")
        address = self._address_of(first)
        for machine in others:
            _enrol(keys, machine, seeds=(address,), may_found=False)
            machine.start()
            show_progress(f"{machine.name} is joining rack {machine.rack} through {address}")
        for number, machine in enumerate(self.machines):
            self._address_of(machine)
            # Give the machines different loads: scenes 1 to 3, in turn.
            _, load = SCENES[1 + number % 3]
            apply_load(machine.folder, load)

    def _address_of(self, machine: DemoNode) -> str:
        """Wait for the agent to start and return its gossip address."""

        def poll() -> ClusterStatus | None:
            if not machine.is_running:
                raise DemoFailed(f"{machine.name} did not start: {machine.last_log_line()}")
            return machine.read(CLUSTER_STATUS)

        document = wait_for(poll, START_SECONDS, f"{machine.name} does not answer")
        return next(str(node["address"]) for node in document["nodes"] if node["is_asked"])

    def settled(self, *, has_budget: bool = False) -> ClusterStatus:
        """Wait until every node is a member and reports power; return the cluster status.
        With `has_budget`, also wait until every rack has a budget, and its caps are within it.

        Raises:
            DemoFailed: an agent exited, or the wait timed out.
        """

        def poll() -> ClusterStatus | None:
            for machine in self.machines:
                if not machine.is_running:
                    raise DemoFailed(f"{machine.name} exited: {machine.last_log_line()}")
            document = self.machines[0].read(CLUSTER_STATUS)
            if document is None or not self._is_complete(document):
                return None
            budgets = [rack["power"]["budget_watts"]["value"] for rack in document["racks"]]
            codes = {warning["code"] for warning in document["warnings"]}
            is_pending = None in budgets or WarningCode.RACK_CAPS_OVER_BUDGET in codes
            return None if has_budget and is_pending else document

        return wait_for(poll, SETTLE_SECONDS, "the cluster did not form")

    def _is_complete(self, document: ClusterStatus) -> bool:
        nodes = document["nodes"]
        return len(nodes) == len(self.machines) and all(
            node["state"] in RESPONDING_STATES and node["power"]["draw_watts"]["value"] is not None
            for node in nodes
        )

    def document(self) -> tuple[str, ClusterStatus] | None:
        """Return the name and cluster status of the first agent that responds."""
        for machine in self.machines:
            if machine.is_running and (document := machine.read(CLUSTER_STATUS)) is not None:
                return machine.name, document
        return None

    def racks(self) -> dict[str, list[DemoNode]]:
        """The machines of each rack."""
        racks: dict[str, list[DemoNode]] = {}
        for machine in self.machines:
            racks.setdefault(machine.rack, []).append(machine)
        return racks

    def end(self) -> None:
        """Stop all agents and jobs."""
        for machine in self.machines:
            machine.stop()
        for machine in self.machines:
            machine.reap()
            end_jobs(machine.folder)


def end_jobs(folder: Path) -> None:
    """Stop the demo's jobs, which would outlive their agents."""
    for path in (folder / "jobs").glob("*/state.json"):
        with suppress(OSError, ValueError, KeyError):
            document = json.loads(path.read_text())
            if document["phase"] != "ended":
                os.kill(int(document["supervisor"]["pid"]), signal.SIGQUIT)


def _remove_folder(folder: Path) -> None:
    """Remove a folder in which jobs that are ending may still write."""
    until = monotonic_seconds() + STOP_SECONDS
    shutil.rmtree(folder, ignore_errors=True)
    while folder.exists() and monotonic_seconds() < until:
        time.sleep(0.05)
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def running_demo(
    folder: Path, *, nodes: int, racks: int, hardware: str, show_progress: Callable[[str], None]
) -> Iterator[DemoCluster]:
    """Run a cluster in `folder`, and delete the folder on exit."""
    demo = DemoCluster(folder, nodes=nodes, racks=racks, hardware=hardware)
    try:
        demo.begin(show_progress)
        yield demo
    finally:
        # a second Ctrl-C must not abort cleanup
        before = signal.signal(signal.SIGINT, signal.SIG_IGN)
        demo.end()
        _remove_folder(folder)
        signal.signal(signal.SIGINT, before)


def _enrol(
    keys: AuthorityKeys, machine: DemoNode, *, seeds: tuple[str, ...], may_found: bool
) -> None:
    token = create_invite(
        keys,
        RackId(machine.rack),
        ttl_seconds=INVITE_SECONDS,
        may_found=may_found,
        uses=1,
        seeds=seeds,
    )
    save_stopped_node(node_folder(machine.folder), token, NodeName(machine.name))


def rest_watts(hardware: str) -> int:
    """Return the maximum non-GPU draw of a hardware spec."""
    from esnode.drivers.simulated.parts import parse_spec

    models = parse_spec(hardware)
    host_watts = max(model.host_watts for model in models)
    return math.ceil(host_watts + sum(model.chassis_share_watts for model in models))


def wait_for[Document](
    poll: Callable[[], Document | None], seconds: float, failure: str
) -> Document:
    """Poll `poll` until it returns a value.

    Raises:
        DemoFailed: the wait timed out.
    """
    deadline = monotonic_seconds() + seconds
    while (result := poll()) is None:
        if monotonic_seconds() > deadline:
            raise DemoFailed(f"{failure} within {seconds:g} s")
        time.sleep(0.1)
    return result
