"""Runs the real power control and cluster networking of a rack's nodes, all in one process."""

import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import trio

from cluster.base.ids import NodeId
from cluster.identity.operator_records import OpaqueCommand
from cluster.membership.peer import Effect
from cluster.node.host import ClusterHost
from cluster.power.ledger.commands import (
    GenesisCommand,
    PowerCommand,
    Slot,
    encode_power_command,
)
from cluster.power.units import SHARES_TOTAL, PowerDomainId
from cluster.status.model import NodeState
from cluster.status.wire import encode_node_state
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.gate import PowerGate
from esnode.power.measure.supply import Efficiency
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NodePowerSettings, PowerDependencies
from esnode.power.node.view import power_status_of
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.report.audit import PowerAudit
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices
from tests.support.harness.cluster.hosts import (
    Cluster,
    HostState,
    boottime_seconds,
    sees,
    unix_seconds,
    until,
)

RACK = PowerDomainId("rack:r01")
SETTLE_SECONDS = 0.2
REST_WATTS = 100
FLOOR_WATTS = 300
"""A node's power floor: its draw with its one GPU at the lowest limit."""


class PowerEffectRouter(list[Effect]):
    """Records the events that a node's cluster networking emits, and passes them to its power
    control.
    """

    def __init__(self) -> None:
        super().__init__()
        self.controller: PowerController | None = None

    def append(self, effect: Effect) -> None:
        super().append(effect)
        if self.controller is not None:
            self.controller.handle_effect(effect)


@dataclass
class Node:
    """A machine with one working GPU and its power demand."""

    name: str
    machine: HostState
    device: MemoryDevice = field(default_factory=MemoryDevice)
    others: dict[str, MemoryDevice] = field(default_factory=dict)
    """Further GPUs, which are idle."""
    demand_watts: float = 80.0
    drawn_watts: float | None = None
    """If set, the first GPU draws this much, whatever its limit is."""
    has_meter: bool = True
    host: ClusterHost | None = None
    controller: PowerController | None = None
    notices: list[str] = field(default_factory=list)

    @property
    def node_id(self) -> NodeId:
        return self.machine.keys.identity.node_id

    @property
    def state(self) -> str:
        return "" if self.controller is None else power_status_of(self.controller).state

    @property
    def share_watts(self) -> int:
        assert self.controller is not None
        view = power_status_of(self.controller).view
        return 0 if view is None else view.ledgers[0].own_watts

    def make(self, terms: NodePowerSettings) -> PowerController:
        folder = self.machine.folder
        (folder / "power").mkdir(exist_ok=True)
        gpus = MemoryDevices({"gpu": self.device, **self.others})
        setter = PowerSetter([gpus], Journal(folder / "power"))
        devices = PowerDevices(
            settle_seconds=SETTLE_SECONDS,
            rest_watts=REST_WATTS,
            efficiency=Efficiency(points=((0, 1.0),)),
        )
        hardware = CapWriter(
            setter,
            devices,
            clock=boottime_seconds,
            notify=lambda notice: self.notices.append(notice.line),
        )
        deps = PowerDependencies(
            settings=terms,
            gate=PowerGate(),
            ledger_store=LedgerStore(folder, self.notices.append),
            audit=PowerAudit(folder / "power", lambda: float(unix_seconds())),
            clock=boottime_seconds,
            rng=random.Random(self.name),
            read_boot_id=lambda: "boot",
            notify=self.notices.append,
        )
        return PowerController(deps, hardware)

    def snapshot(self) -> Snapshot:
        cap = self.device.enforced_watts
        draw = min(self.demand_watts, float(cap)) if self.drawn_watts is None else self.drawn_watts
        reasons = ("sw_power_cap",) if self.demand_watts > cap else ()
        identity = GpuIdentity(uuid="gpu", index=0, name="a GPU", vendor="nobody")
        reading = GpuReading(identity=identity, power_average_watts=draw, throttle_reasons=reasons)
        return Snapshot(
            taken_at_seconds=0.0,
            sequence=1,
            gpus=(
                GpuState(uuid="gpu", is_up=True, index=0, reading=reading, age_seconds=0.0),
                *(GpuState(uuid=uuid, is_up=False) for uuid in self.others),
            ),
            power=PowerState(
                node=NodePower(
                    power_watts=draw + 0.9 * REST_WATTS,
                    source="meter",
                    is_estimated=not self.has_meter,
                    age_seconds=0.0,
                )
            ),
        )

    async def tick_for_ever(self) -> None:
        while True:
            assert self.controller is not None
            self.controller.tick(self.snapshot())
            state = self.controller.with_power_state(NodeState(agent_version="0"))
            if self.host is not None:
                self.host.publish(encode_node_state(state), None)
            await trio.sleep(0.2)

    @asynccontextmanager
    async def running(self, terms: NodePowerSettings | None = None) -> AsyncIterator[Node]:
        router = PowerEffectRouter()
        self.machine.received = router
        self.controller = self.make(terms or NodePowerSettings(settle_seconds=SETTLE_SECONDS))
        router.controller = self.controller
        async with self.machine.running() as host, trio.open_nursery() as nursery:
            self.host = host
            self.controller.attach_host(host)
            nursery.start_soon(self.controller.run)
            nursery.start_soon(self.tick_for_ever)
            yield self
            nursery.cancel_scope.cancel()
        self.controller.detach_host()
        self.host = None

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[Node]:
        """Run the node's power controller alone, without the gossip that connects it to peers."""
        self.controller = self.make(NodePowerSettings(settle_seconds=SETTLE_SECONDS))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.controller.run)
            nursery.start_soon(self.tick_for_ever)
            yield self
            nursery.cancel_scope.cancel()


class Rack:
    """A rack of up to two nodes, and the operator who signs commands for them."""

    def __init__(self, folder: Path) -> None:
        self.cluster = Cluster(folder / "cluster")
        self.first = Node("gpu-01", self.cluster.enrol("gpu-01", may_found=True))
        self.second: Node | None = None

    @property
    def nodes(self) -> list[Node]:
        return [self.first] if self.second is None else [self.first, self.second]

    async def enter(self, stack: AsyncExitStack) -> None:
        await stack.enter_async_context(self.first.running())
        assert self.first.host is not None
        machine = self.cluster.enrol("gpu-02", seeds=(self.first.host.address,))
        self.second = Node("gpu-02", machine)
        await stack.enter_async_context(self.second.running())
        for node in self.nodes:
            assert node.host is not None
            host = node.host
            await until(lambda host=host: "alive" in sees(host).values())  # type: ignore[misc]  # bound here

    def sign(self, command: PowerCommand) -> None:
        assert self.first.host is not None
        if not self.cluster.records:
            assert self.first.host.submit_operator_record(self.cluster.introduce_operator()) is None
        if not isinstance(command, OpaqueCommand):
            kind, body = encode_power_command(command)
            command = OpaqueCommand(kind=kind, body=body)
        record = self.cluster.say(command)
        assert self.first.host.submit_operator_record(record) is None

    def genesis(self, shared_watts: int, *nodes: Node) -> GenesisCommand:
        slots = tuple(
            Slot(name=node.name, floor_watts=FLOOR_WATTS, node_id=node.node_id) for node in nodes
        )
        each, rest = divmod(SHARES_TOTAL, len(nodes))
        return GenesisCommand(
            domain_id=RACK,
            budget_watts=shared_watts + FLOOR_WATTS * len(nodes),
            margin_ppm=0,
            slots=slots,
            shares=tuple(
                (node.node_id, each + (rest if at == 0 else 0)) for at, node in enumerate(nodes)
            ),
        )
