"""A rack or a site of `TraceNode`s on a healthy network."""

import random
import zlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring
from cluster.identity.limit_records import DAY_SECONDS, Period
from cluster.power.ledger.messages import decode_message, encode_message
from cluster.power.rack_power import RackPower
from esnode.drivers.simulated.demand_traces import DemandTrace
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Sensors
from esnode.model.readings.limits import LimitRange
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.measure.reserve import default_reserve_watts
from esnode.power.measure.supply import round_up
from esnode.power.measure.uncapped_bound import EFFICIENCY
from esnode.power.node.governor import DECIDE_SECONDS
from simulations.power.machine import Machine
from simulations.power.node import Datagram, RowGossip
from simulations.power.operator import FLOOR_WATTS, SimulatedOperator, rack_limit
from simulations.power.site import LATENCY_SECONDS
from simulations.power.site_operator import Domain, SiteOperator
from simulations.power.trace_node import TraceGpus, TraceNode
from simulations.power.trace_processes import LOADING_SECONDS, TraceProcesses
from simulations.world import World

_START_SECONDS = 8.0
"""The rack idles until its first caps have settled and the gate would let work start."""


def node_watts(gpus: int, limit_watts: float) -> float:
    """Return the cap of a node whose GPUs all have this limit, with default settings."""
    gpu = LimitRange(
        device="",
        kind="gpu",
        minimum_watts=H100.limit_min_watts,
        maximum_watts=H100.limit_max_watts,
    )
    return EFFICIENCY.wall_watts(default_reserve_watts([gpu] * gpus) + gpus * limit_watts)


class TraceRack:
    """A rack of `TraceNode`s that plays a trace whose nodes have equally many GPUs.

    Each node's GPUs take their demand from the trace, and `play` records the limits that the agents
    set. The rack is also the nodes' network, which loses nothing. Subclasses replace the source of
    demand in `_make_gpus`, or the budgets in `_make_operator`.
    """

    def __init__(
        self,
        trace: DemandTrace,
        budget_watts: int,
        *,
        peak_watts: int | None = None,
        seed: int = 1,
        sensors: Sensors = IDEAL,
        loading_seconds: float = LOADING_SECONDS,
        rest_watts: int | None = None,
    ) -> None:
        """`rest_watts` is every node's `power_rest_watts`, as a calibration would set it."""
        self.world = World(seed)
        self._trace = trace
        self._columns = trace.nodes
        self._processes = TraceProcesses(trace, loading_seconds)
        self._chance = self.world.chance("network")
        self._last_sent: tuple[object, Datagram] = None, RowGossip((), 0)
        keys = KeyedHashKeyring()
        signers = {name: keys.new_signer(self._chance.randbytes) for name in self._columns}
        public_keys = {
            NodeId.of_public_key(signer.public_key): signer.public_key
            for signer in signers.values()
        }
        gpus = len(trace.columns) // len(self._columns)
        slots = {f"u{index:02}": node_id for index, node_id in enumerate(public_keys)}
        self._racks: dict[NodeId, str] = {}
        floor_watts = node_watts(gpus, H100.limit_min_watts)
        if rest_watts is not None:
            floor_watts = EFFICIENCY.wall_watts(rest_watts + gpus * H100.limit_min_watts)
        self.operator = operator = self._make_operator(budget_watts, slots, round_up(floor_watts))
        if peak_watts is not None:
            operator.set_budget(budget_watts, peak_watts=peak_watts)
        self.nodes: dict[NodeId, TraceNode] = {}
        for (name, signer), slot in zip(signers.items(), slots, strict=True):
            chance = self.world.chance(f"node {slot}")
            machine = Machine(self.world, chance, on_change=lambda _: None)
            machine.become(2 * round_up(node_watts(gpus, H100.limit_max_watts)) - FLOOR_WATTS)
            node = TraceNode(
                name=name,
                slot=slot,
                signer=signer,
                verifier=keys,
                world=self.world,
                network=self,
                machine=machine,
                desk=operator,
                chance=chance,
                on_disk=lambda *_: None,
                public_key_of=public_keys.get,
                make=partial(RackPower, decide_seconds=DECIDE_SECONDS),
            )
            node.gpus = self._make_gpus(name, sensors, self.world.chance(f"sensors {slot}"))
            node.gang = self._gang(name)
            node.calibrate(rest_watts)
            node.racks = self._racks
            node.peers = partial(
                list, [node_id for node_id in public_keys if node_id != node.node_id]
            )
            node.records_persisted_count = operator.count
            self.nodes[node.node_id] = node
        for node in self.nodes.values():
            node.start()
        self.world.after(1.0, self._report_draw)

    def _make_gpus(self, name: str, sensors: Sensors, rng: random.Random) -> TraceGpus:
        columns = self._columns[name]
        gpus = TraceGpus(self.world, len(columns), partial(self._demand, columns), sensors, rng)
        gpus.has_process = partial(self._has_process, columns)
        return gpus

    def _has_process(self, columns: Sequence[int], index: int) -> bool:
        return self._processes.is_running(columns[index], self.world.now - _START_SECONDS)

    def _make_operator(
        self, budget_watts: int, slots: Mapping[str, NodeId], floor_watts: int
    ) -> SimulatedOperator:
        return SimulatedOperator(
            budget_watts, slots, floor_watts=floor_watts, margin_ppm=MARGIN_PPM_DEFAULT
        )

    def _report_draw(self) -> None:
        """Give the nodes the sum of their estimated draws, for emergency throttling."""
        for domain_id, config in self.operator.domain_configs(self.operator.count).items():
            nodes = [self.nodes[node_id] for node_id in config.holders]
            watts = sum(filter(None, (node.draw_watts for node in nodes if node.is_up)))
            for node in nodes:
                if node.power is not None and node.power.is_witness(domain_id, node.now):
                    self.world.after(1.0, node.read_meter, watts, 1.0, domain_id)
        self.world.after(1.0, self._report_draw)

    def _demand(self, columns: Sequence[int]) -> list[float]:
        if self.world.now < _START_SECONDS:
            return [H100.idle_watts] * len(columns)
        row = self._trace.row_at(self.world.now - _START_SECONDS)
        return [row[column] for column in columns]

    def _gang(self, node: str) -> str:
        """Return the node's largest job that also runs elsewhere, as a scheduler declares it."""
        columns = self._trace.columns
        elsewhere = {column.job for column in columns if column.node != node}
        jobs = Counter(
            column.job for column in columns if column.node == node and column.job in elsewhere
        )
        return f"{zlib.crc32(jobs.most_common(1)[0][0].encode()):08x}" if jobs else ""

    def add_limit(self, watts: int, *, is_mean: bool) -> None:
        """Give every node a temporary limit that lasts from now on."""
        period = Period(int(self.world.now), 30 * DAY_SECONDS)
        limit = rack_limit(watts, period, self.world.now, is_mean=is_mean)
        for node in self.nodes.values():
            node.receive_limits((limit,))

    def at(self, elapsed_seconds: float, action: Callable[[], None]) -> None:
        """Schedule an action, relative to the first row of the trace."""
        self.world.at(_START_SECONDS + elapsed_seconds, action)

    def send(self, sender: NodeId, to: NodeId, datagram: Datagram) -> None:
        """Deliver a datagram, through the wire format."""
        if isinstance(datagram, tuple):
            domain_id, message = datagram
            last_message, datagram = self._last_sent
            if message is not last_message:  # one message goes to many nodes
                datagram = decode_message(encode_message(domain_id, message))
                self._last_sent = message, datagram
        delay = self._chance.uniform(*LATENCY_SECONDS)
        self.world.after(delay, self.nodes[to].receive, sender, datagram)

    def play(self, progress: Callable[[float], None] = lambda seconds: None) -> list[list[int]]:
        """Run the trace, and return the limits in force at each of its rows."""
        rows = []
        for at in self._trace.seconds:
            elapsed = at - self._trace.seconds[0]
            self.world.run_until(_START_SECONDS + elapsed)
            row = [0] * len(self._trace.columns)
            for node in self.nodes.values():
                for column, watts in zip(
                    self._columns[node.name], node.gpus.limits_watts, strict=True
                ):
                    row[column] = watts
            rows.append(row)
            progress(elapsed)
        return rows


class TraceSite(TraceRack):
    """Plays a trace whose nodes are in several racks."""

    def __init__(
        self,
        trace: DemandTrace,
        domains: Sequence[Domain],
        nodes: Mapping[str, Sequence[str]],
        *,
        seed: int = 1,
        sensors: Sensors = IDEAL,
    ) -> None:
        """`nodes` has the names of each rack's nodes."""
        self._domains = domains
        self._placement = nodes
        super().__init__(trace, 0, seed=seed, sensors=sensors)

    def _make_operator(
        self, budget_watts: int, slots: Mapping[str, NodeId], floor_watts: int
    ) -> SimulatedOperator:
        by_name = dict(zip(self._columns, slots.items(), strict=True))
        racks = {
            rack: dict(by_name[name] for name in names) for rack, names in self._placement.items()
        }
        for rack, rack_slots in racks.items():
            self._racks.update(dict.fromkeys(rack_slots.values(), rack))
        return SiteOperator(
            self._domains, racks, floor_watts=floor_watts, margin_ppm=MARGIN_PPM_DEFAULT
        )
