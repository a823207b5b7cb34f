"""The agent's meters: its own, and those that rack peers report.

A *meter* is an external device, such as a PDU, that an agent polls as configured in a `[[drivers]]`
table. Its *role* says what it measures, such as this node, a feed of the rack, or a larger *domain*
such as a row. Only some nodes poll a shared meter, and they gossip its readings to the others.
"""

import math
import socket
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import trio

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.meter import AGE_SECONDS_MAX, MeteredDraw, MeterReport, MeterState
from cluster.power.units import PowerDomainId
from cluster.status.conditions import Condition, ConditionKind
from cluster.status.model import NodeState
from esnode.model.readings.power import ChassisPowerReading
from esnode.model.readings.sample import Reading, Sample
from esnode.model.readings.snapshot import Snapshot
from esnode.power.currents.gauges import MeteredPdu, metered_pdus
from esnode.power.currents.mismatch import MismatchMonitor, fresh_draws
from esnode.power.currents.nameplate import nameplate_conflicts
from esnode.power.currents.overload import OverloadMonitor
from esnode.power.measure.external_meters.cluster_draw import cluster_watts
from esnode.power.measure.external_meters.current_reports import CurrentReporter
from esnode.power.measure.external_meters.pue import compute_pue, sum_of_role
from esnode.power.measure.external_meters.rack_total import (
    RackNode,
    RackTotal,
    RackTotalTracker,
    aged,
)
from esnode.power.measure.rack_sample import RackSample, sample_rack
from esnode.power.rack.domain_draw import READERS
from esnode.power.rack.meter_memory import MeterMemory, StoredReader
from esnode.power.rack.rack_state import RackStateCache
from esnode.power.report.domain_total import domain_total
from esnode.power.wiring.signed import NO_WIRING, signed_wiring
from esnode.telemetry.metrics.model import MeterStats

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost
    from esnode.model.readings.meters import MeterStatus, Pue
    from esnode.power.measure.external_meters.poller import MeterPoller

HELD = (
    "the emergency throttle stays while a load that the failed meters showed may not fit; to "
    "release it, repair them, or set enabled = false in their [[drivers]] tables and reload"
)
"""The alarm while a rack is throttled and its meters have failed."""
IGNORED = "not used: the reading does not fit this node; check the scale and list every feed"
_SIMULATED = "not used: simulated hardware reports its own draw"
NO_NODE_ID = NodeId(bytes(16))
_RESTORE_SECONDS = 15.0
"""A new agent first gives the meters this long to report. A restored cut holds for longer."""


class MeterService:
    """Runs the poller, and derives the rack total and PUE at each tick.

    `local` has the meters that this node reads, and `reports` their readings for gossip. `rack` and
    `domains` are totals over the readings of all members.
    """

    def __init__(self) -> None:
        self.local: tuple[MeterStatus, ...] = ()
        self.reports: tuple[MeterReport, ...] = ()
        self.domain_reports: tuple[MeterReport, ...] = ()
        self.rack: RackTotal | None = None
        self.rack_sample: RackSample | None = None
        """The input for deriving this node's draw from the rack's meter."""
        self.domains: Mapping[PowerDomainId, RackTotal] = {}
        """The totals of this node's rows and feeds that have their own meters."""
        self._domain_trackers: dict[tuple[PowerDomainId, tuple[str, ...]], RackTotalTracker] = {}
        self.pue: Pue | None = None
        self.pdus: tuple[MeteredPdu, ...] = ()
        """The currents of the rack's meters, matched to the stated wiring."""
        self.overloads = OverloadMonitor()
        self.is_throttled = False
        """Set by the controller: whether an emergency cut lowers this node's cap."""
        self.pdu_conflicts: tuple[str, ...] = ()
        """The stated facts that a PDU which this node reads contradicts."""
        self._mismatch = MismatchMonitor()
        self._current_reporter = CurrentReporter()
        self._tables: Sequence[Mapping[str, object]] = ()
        self._node_name = socket.gethostname().lower()
        self._rack_name = ""
        """The node's name and rack select its tables."""
        self._poller: MeterPoller | None = None
        self._scope = trio.CancelScope()
        self._tracker = RackTotalTracker(is_continuous=True)
        self._lower_peers: list[RackNode] = []
        """The peers with lower IDs, which have precedence in reading a shared meter."""
        self._peer_readers: dict[NodeId, RackNode] = {}
        self._silent_readers: dict[NodeId, RackNode] = {}
        """The members that read meters before this agent started, and have not reported since."""
        self._stored: MeterMemory | None = None
        """The last agent's findings, until `_restore_at`."""
        self._restore_at = math.inf

    def restore(self, memory: MeterMemory) -> None:
        """Use the last agent's findings wherever the meters give no new ones."""
        self._stored = None if memory == MeterMemory() else memory

    def memory(self) -> MeterMemory:
        """Return the findings for the next agent."""
        if self._stored is not None or not (self.rack or self.domains):
            return self._stored or MeterMemory()
        loads = {key: tracker.other_load.stored() for key, tracker in self._trackers().items()}
        return MeterMemory(
            loads={key: load for key, load in loads.items() if load is not None},
            overloads=self.overloads.stored(),
            readers=[StoredReader.of(key, node) for key, node in self._peer_readers.items()],
        )

    def _trackers(self) -> dict[str, RackTotalTracker]:
        trackers = {domain_id: one for (domain_id, _), one in self._domain_trackers.items()}
        return trackers | {rack_domain_id(self._rack_name): self._tracker}

    def _adopt_stored(self, host: ClusterHost, config: DomainConfig, now: float) -> None:
        self._restore_at = min(self._restore_at, now + _RESTORE_SECONDS)
        if (stored := self._stored) is None or now < self._restore_at:
            return
        self._stored = None
        for domain_id, tracker in self._trackers().items():
            if domain_id in stored.loads:
                tracker.other_load.restore(stored.loads[domain_id], now)
        wiring = signed_wiring(host.peer.roster.log, self._rack_name).wiring
        self.overloads.restore(stored.overloads, wiring)
        readers = {reader.node_id: reader for reader in stored.readers}
        self._silent_readers = {
            slot.node_id: readers[slot.node_id].silent_node()
            for slot in config.slots
            if slot.node_id is not None and slot.node_id in readers
        }

    def configure(self, tables: Sequence[Mapping[str, object]]) -> None:
        """Start over with these tables, which also rereads secret files and certificates."""
        self._tables = tables
        self._poller = None
        if tables:
            from esnode.power.measure.external_meters.poller import MeterPoller

            self._poller = MeterPoller(
                tables, node=self._node_name, rack=self._rack_name, is_covered=self._is_covered
            )
        self._scope.cancel()

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            with trio.CancelScope() as self._scope:
                if self._poller is not None:
                    await self._poller.run()
                await trio.sleep_forever()

    def add_node_meter(self, reading: Reading, now: float) -> Reading:
        """Refresh the local results, and add the sum of the node's meters to a reading."""
        self.local = self._poller.statuses() if self._poller else ()
        watts = sum_of_role(self.local, "node")
        if not watts:  # a running node cannot draw 0 W
            return reading
        age = max(meter.age_seconds or 0.0 for meter in self.local if meter.role == "node")
        sample = Sample(
            value=ChassisPowerReading(power_watts=watts),
            taken_at_seconds=now - age,
            stale_after_seconds=max(
                status.max_age_seconds for status in self.local if status.role == "node"
            ),
        )
        return replace(reading, node_meter=sample)

    def tick(
        self, snapshot: Snapshot, host: ClusterHost | None, rack_state: RackStateCache, now: float
    ) -> None:
        """Update the rack total and PUE. After an exception they are unknown, never outdated."""
        self.rack_sample = None
        try:
            self._update(snapshot, host, rack_state, now)
        except Exception:
            self.reports = _as_stale(self.reports)
            self.domain_reports = _as_stale(self.domain_reports)
            self.rack = self.rack and _unknown(self.rack)
            self.pue = None
            self.pdus = ()
            self.overloads = OverloadMonitor()
            self.domains = {key: _unknown(total) for key, total in self.domains.items()}
            raise

    def _update(
        self, snapshot: Snapshot, host: ClusterHost | None, rack_state: RackStateCache, now: float
    ) -> None:
        """Refresh this node's meter reports, and then the rack's total and the PUE."""
        identity = None if host is None else host.keys.identity
        place = (self._node_name, self._rack_name)

        # Configure the meters again when the node's name or rack becomes known, or changes.
        if identity is not None and place != (identity.name, identity.rack):
            self._node_name = identity.name
            self._rack_name = identity.rack
            self.configure(self._tables)
        self.reports = ()
        if self._poller is not None:
            self.reports = self._current_reporter.add(
                self._poller.reports(), self.local, self.rack, now
            )
        self.domain_reports = self._poller.reports("domain") if self._poller else ()
        self._update_domains(rack_state, now)
        config = rack_state.domain_configs.get(rack_domain_id(self._rack_name))
        if host is not None and config is not None:
            self._adopt_stored(host, config, now)
        if self._poller is None and not (rack_state.has_meters or self._silent_readers):
            self.rack = None
            self.pue = None
            self._check_currents(None, None, {}, now)
            return
        self._mark_ignored_node_meters(snapshot)

        own_id = rack_state.own_id or NO_NODE_ID
        nodes = rack_state.nodes(now)
        self._silent_readers = {
            node_id: node
            for node_id, node in self._silent_readers.items()
            if node_id not in nodes and node_id not in rack_state.departed
        }
        nodes |= self._silent_readers
        self._peer_readers = {
            key: node for key, node in nodes.items() if node.state.meters and key != own_id
        }
        own_state = self._own_state(snapshot, nodes.get(own_id))
        nodes[own_id] = RackNode(name=self._node_name, state=own_state, age_seconds=0.0)
        self._lower_peers = [node for node_id, node in nodes.items() if node_id < own_id]
        self.rack = self._tracker.update(nodes, config, now, self._node_name)
        configs = rack_state.domain_configs.values()
        self.rack_sample = sample_rack(self.rack, nodes, own_id, configs, rack_state.racks)
        self.pue = compute_pue(self.local, lambda: cluster_watts(host, nodes.values(), self.rack))
        self._check_currents(host, config, nodes, now)

    def _check_currents(
        self,
        host: ClusterHost | None,
        config: DomainConfig | None,
        nodes: Mapping[NodeId, RackNode],
        now: float,
    ) -> None:
        """Compare the rack's currents with their ratings, and with the stated wiring."""
        rack = self._rack_name
        signed = NO_WIRING if host is None else signed_wiring(host.peer.roster.log, rack)
        self.pdus = pdus = metered_pdus(signed.wiring, nodes.values())
        total = self.rack
        if total and total.state is MeterState.IMPLAUSIBLE and total.lower_bound_watts is None:
            pdus = ()  # a total far above the rack's maximum is that of other equipment
        readings = {one.id: one.currents for one in self.local if one.currents is not None}
        self.pdu_conflicts = tuple(nameplate_conflicts(signed.wiring, pdus, readings))
        self._mismatch.update(rack, signed.wiring, config, pdus, nodes, now)
        self.overloads.update(
            signed,
            rack_domain_id(rack),
            pdus if config else (),
            fresh_draws(nodes),
            now,
            is_throttled=self.is_throttled,
        )

    def conditions(self) -> Iterator[Condition]:
        """Yield the node's failed meters, and currents that contradict the stated wiring."""
        for meter in self.local:
            if meter.role == "node" and meter.state.is_fault:
                text = f"The node meter {meter.id} has failed: {meter.reason}"
                yield Condition.of(ConditionKind.FAILED_SOURCE, text, f"meter {meter.id}")
        if alert := self._mismatch.alert:
            text = alert[0].upper() + alert[1:]
            yield Condition.of(ConditionKind.WIRING_MISMATCH, text, rack_domain_id(self._rack_name))

    def _update_domains(self, rack_state: RackStateCache, now: float) -> None:
        """Update the totals of the domains that name their own meters."""
        configs = [config for config in rack_state.domain_configs.values() if config.meters]
        reports = {}
        if configs:
            reports = {**rack_state.remote_reports(now), **rack_state.peer_reports(now)}
        before = self._domain_trackers
        self._domain_trackers = {}
        totals = {}
        for config in configs:
            key = config.domain_id, config.meters
            tracker = before.get(key) or RackTotalTracker(is_continuous=True)
            self._domain_trackers[key] = tracker
            if total := domain_total(tracker, config, reports, now):
                totals[config.domain_id] = total
        self.domains = totals

    def metered_draws(self) -> dict[str, MeteredDraw]:
        """Return the input of emergency throttling, for each domain that has meters."""
        totals = {rack_domain_id(self._rack_name): self.rack, **self.domains}
        return {
            key: total.draw(tracker.nodes)
            for key, tracker in self._trackers().items()
            if (total := totals.get(PowerDomainId(key)))
        }

    @property
    def frozen_domains(self) -> set[str]:
        """The domains whose metered total does not follow their nodes' draw."""
        totals = {rack_domain_id(self._rack_name): self.rack, **self.domains}
        return {key for key, total in totals.items() if total and total.state is MeterState.FROZEN}

    def alarms(self, *, is_throttled: bool) -> Iterator[str]:
        """Yield the ongoing alarms."""
        if self.rack is not None and self.rack.state.is_fault:
            yield f"the rack's metered draw is unknown: {self.rack.reason}"
            if is_throttled:
                yield HELD
        yield from self.overloads.alarms
        for domain_id, total in self.domains.items():
            if total.state.is_fault:
                yield f"the metered draw of {domain_id} is unknown: {total.reason}"
        for meter in self.local:
            if meter.state.is_fault and meter.role not in ("rack", "domain", "sensor"):
                yield f"{meter.role} meter {meter.id} failed: {meter.reason}"

    def stats(self) -> MeterStats | None:
        """Return the figures for `/metrics`, or None without meters."""
        domains = tuple(_total_stats(key, total) for key, total in self.domains.items())
        stats = MeterStats()
        if self.rack:
            stats = _total_stats(rack_domain_id(self._rack_name), self.rack)
        if not (self.rack or self.local or domains):
            return None
        return replace(stats, meters=self.local, pue=self.pue, domains=domains)

    def _mark_ignored_node_meters(self, snapshot: Snapshot) -> None:
        """Say on each node meter why telemetry does not use its reading."""
        source = snapshot.power.node and snapshot.power.node.source
        if source != "meter" and sum_of_role(self.local, "node") is not None:
            reason = _SIMULATED if source == "simulated" else IGNORED
            self.local = tuple(
                replace(status, reason=reason) if status.role == "node" else status
                for status in self.local
            )

    def _own_state(self, snapshot: Snapshot, gossiped: RackNode | None) -> NodeState:
        """Return this node's gossip state, with its newest meter readings.

        The gossiped draw follows the GPUs at once, whereas telemetry's can trail them by a BMC's
        whole period. Only a node that does not gossip uses telemetry's.
        """
        if gossiped and gossiped.age_seconds <= AGE_SECONDS_MAX:
            return replace(gossiped.state, meters=self.reports)
        draw = snapshot.power.node
        return replace(
            gossiped.state if gossiped else NodeState(agent_version=""),
            power_draw_watts=draw.power_watts if draw else None,
            is_power_draw_estimated=draw is not None and draw.is_estimated,
            meters=self.reports,
        )

    def _is_covered(self, meter_id: str) -> bool:
        """Whether enough peers with lower IDs read a meter. PDUs cannot serve a whole rack."""
        readers = sum(
            report.id == meter_id and aged(report, node).state is MeterState.OK
            for node in self._lower_peers
            for report in (*node.state.meters, *node.state.domain_meters)
        )
        return readers >= READERS


def _as_stale(reports: tuple[MeterReport, ...]) -> tuple[MeterReport, ...]:
    return tuple(
        replace(report, state=MeterState.STALE, watts=None, currents=b"") for report in reports
    )


def _unknown(total: RackTotal) -> RackTotal:
    return replace(
        total,
        state=MeterState.STALE,
        reason="internal error; see the agent's log",
        watts=None,
        unaccounted_watts=None,
        lower_bound_watts=None,
        assumed_watts=None,
    )


def _total_stats(domain_id: str, total: RackTotal) -> MeterStats:
    return MeterStats(
        domain_id=domain_id,
        is_rack_up=total.state.is_up,
        rack_watts=total.watts,
        unaccounted_watts=None if total.nodes_missing_count else total.unaccounted_watts,
    )
