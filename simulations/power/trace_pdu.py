"""A PDU for the nodes of a `TraceRack`, and the gossip that carries its readings.

Two nodes poll the PDU. Each node then sees only its peers' states, a moment late and in the wire
format, and runs the agent's own code on them.
"""

from collections.abc import Collection
from functools import partial

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from cluster.power.meter import MeterReport, MeterState
from cluster.status.model import NodeState
from cluster.status.wire import decode_node_state, encode_node_state
from esnode.drivers.simulated.sensors import Sensors, SimulatedMeter
from esnode.power.measure.external_meters.rack_total import RackNode, RackTotalTracker
from esnode.power.measure.rack_sample import RackSample, sample_rack
from esnode.power.rack.domain_draw import READERS
from simulations.power.trace_rack import TraceRack

METERS = ("node", "rack", "none")
_SAMPLE_SECONDS = 0.1
_POLL_SECONDS = 2.0
_MAX_AGE_SECONDS = 10.0
"""The defaults of a meter's table."""
_GOSSIP_SECONDS = (0.05, 1.0)
"""A state waits for the node's next round of gossip."""


def set_meters(rack: TraceRack, meters: str, sensors: Sensors) -> None:
    """Give a rack one of `METERS`."""
    for node in rack.nodes.values():
        node.gpus.has_meter = meters == "node"
    if meters == "rack":
        TracePdu(rack, sensors)


class TracePdu:
    """Measures the given nodes, by default all. The attributes inject faults."""

    def __init__(
        self, rack: TraceRack, sensors: Sensors, node_ids: Collection[NodeId] | None = None
    ) -> None:
        self.scale = 1.0
        """The part of the draw that the PDU shows."""
        self.other_watts = 0.0
        """The draw of equipment without an agent."""
        self.is_reachable = True
        self.is_stuck = False
        self.silent: set[NodeId] = set()
        """The nodes whose states are lost."""
        self._rack = rack
        self._world = rack.world
        self._nodes = {node_id: rack.nodes[node_id] for node_id in node_ids or rack.nodes}
        self._chance = self._world.chance(f"pdu {min(self._nodes).short}")
        self._meter = SimulatedMeter(sensors, self._chance)
        self._shown_watts = 0.0
        self._polls: dict[NodeId, tuple[float | None, float]] = {}
        self._gossiped: dict[NodeId, tuple[NodeState, float]] = {}
        self._configs = rack.operator.domain_configs(rack.operator.count).values()
        self._world.after(0.0, self._sample)
        for reader in sorted(self._nodes)[:READERS]:
            self._world.after(self._chance.uniform(0, _POLL_SECONDS), self._poll, reader)
        for node_id, node in self._nodes.items():
            tracker = RackTotalTracker(is_continuous=True)
            node.exchange_state = partial(self._exchange, node_id, tracker)

    @property
    def draw_watts(self) -> float:
        """The true draw behind the PDU."""
        return self.other_watts + sum(node.gpus.inlet_watts() for node in self._nodes.values())

    def _sample(self) -> None:
        self._meter.record(self.scale * self.draw_watts, self._world.now)
        self._world.after(_SAMPLE_SECONDS, self._sample)

    def _poll(self, reader: NodeId) -> None:
        if not self.is_stuck:
            self._shown_watts = self._meter.read(self.scale * self.draw_watts, self._world.now)
        self._polls[reader] = self._shown_watts if self.is_reachable else None, self._world.now
        self._world.after(_POLL_SECONDS, self._poll, reader)

    def _reports(self, node_id: NodeId) -> tuple[MeterReport, ...]:
        if node_id not in self._polls:
            return ()
        watts, polled_seconds = self._polls[node_id]
        report = MeterReport(
            id="pdu",
            fingerprint=1,
            state=MeterState.UNREACHABLE if watts is None else MeterState.OK,
            watts=watts,
            age_seconds=self._world.now - polled_seconds,
            max_age_seconds=_MAX_AGE_SECONDS,
        )
        return (report,)

    def _exchange(
        self, own_id: NodeId, tracker: RackTotalTracker, state: NodeState
    ) -> RackSample | None:
        now = self._world.now
        own = self._nodes[own_id]
        state = replace(state, meters=self._reports(own_id))
        if own_id not in self.silent:
            sent = decode_node_state(encode_node_state(state))
            self._world.after(self._chance.uniform(*_GOSSIP_SECONDS), self._deliver, own_id, sent)
        nodes = {
            node_id: RackNode(name=self._nodes[node_id].name, state=peer, age_seconds=now - at)
            for node_id, (peer, at) in self._gossiped.items()
        }
        nodes[own_id] = RackNode(name=own.name, state=state, age_seconds=0.0)
        configs = [config for config in self._configs if own_id in config.holders]
        config = next((config for config in configs if is_rack_domain(config.domain_id)), None)
        total = tracker.update(nodes, config, now, own.name)
        if own.power is not None and total is not None:
            own.carry_out(own.power.handle_metered_draw(total.draw(tracker.nodes), own.now))
        return sample_rack(total, nodes, own_id, configs, own.racks)

    def _deliver(self, sender: NodeId, state: NodeState) -> None:
        self._gossiped[sender] = state, self._world.now
