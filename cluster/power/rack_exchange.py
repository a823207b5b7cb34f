"""Carries account reports between the racks of one power domain.

A *power domain* is a group of nodes with one budget; a row or a feed spans several racks. Its
members trade *shares* of the budget, guided by each other's *account reports* (`row` in the code),
which state a node's shares and demand. A report's *revision* is a checksum of its content.

Gossip spreads a node's report only within its rack. Once a second, every member of another rack
therefore gets one `RackReport` from this rack, so messages grow with the racks and not the nodes.

1. The rack's nodes divide the recipients among themselves, and stand in for silent peers.
2. An account report is included for a few seconds after it changes, and otherwise in rotation. Its
   revision is always included, which keeps the recipient's copy fresh for as long as it is current.
3. A node may report only its own rack. A relayed report is never evidence of a rollback, and
   transfers stay between the two nodes, so a false report cannot create shares.
4. A member that is not known to read rack reports gets each node's own announcements.
"""

import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from cluster.base.codec import encode_document
from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.rack_report import (
    NodeLoad,
    RackReport,
    ReportedNode,
    encode_reported_node,
)
from cluster.power.ledger.row_wire import encode_row
from cluster.power.meter import MeteredDraw
from cluster.power.rebalancing import ROW_ALIVE_SECONDS, Rebalancer
from cluster.power.rows import AccountReport

RELAY_SECONDS = 2.0
"""How much later than its rack the other racks learn of a node, allowing for one lost report."""
_REPEAT_SECONDS = 2.5
"""A changed account report is included for this long."""
_ROTATION_REPORTS = 5
"""An unchanged account report is included once in this many rounds."""
_REPORTER_SECONDS = 2.5
"""A peer that is silent for this long no longer counts as a sender."""
_NODES_BYTES_MAX = 1100
_TRANSFERS_MAX = 12


class _KnownRevision(NamedTuple):
    """An account report and its revision: a checksum that ignores the report's counter."""

    row: AccountReport
    revision: int


class _Change(NamedTuple):
    """A rack peer's revision, and when it was first reported."""

    revision: int
    time: float


class RackExchange:
    """One node's part in the exchange: `reports` sends, and `record` receives."""

    def __init__(self, own_id: NodeId, rebalancer: Rebalancer) -> None:
        self._own = own_id
        self._rebalancer = rebalancer
        self.racks: Mapping[NodeId, str] = {}
        """Each node's rack. A node that is not listed counts as a rack peer."""
        self._is_capable: dict[NodeId, bool] = {}
        """Whether each node's agent reads rack reports."""
        self._revisions: dict[NodeId, _KnownRevision] = {}
        self._changes: dict[NodeId, _Change] = {}
        self._round = 0

    def is_remote(self, node_id: NodeId) -> bool:
        """Whether a node is in another rack."""
        own_rack = self.racks.get(self._own)
        return self.racks.get(node_id, own_rack) != own_rack

    def is_reached(self, node_id: NodeId) -> bool:
        """Whether a member learns of this node from rack reports."""
        return self._is_capable.get(node_id, False) and self.is_remote(node_id)

    def is_older(self, node_id: NodeId) -> bool:
        """Whether a member's agent may ignore the peak and limits of a domain above its rack."""
        return not self._is_capable.get(node_id, not self.is_remote(node_id))

    def reports(
        self,
        own_row: AccountReport,
        members: Sequence[NodeId],
        loads: Mapping[NodeId, NodeLoad],
        metered: MeteredDraw | None,
        now: float,
    ) -> Iterator[tuple[tuple[NodeId, ...], RackReport]]:
        """Yield this second's reports with their recipients. `loads` has the rack's nodes."""
        for node_id, load in loads.items():
            self._is_capable[node_id] = load.supports_nested_domains
        self._round += 1
        if not (to := self._recipients(members, now)):
            return
        watts = None if metered is None or metered.is_lost else metered.watts
        report = RackReport(
            nodes=(), metered_watts=watts, metered_age_seconds=metered.age_seconds if metered else 0
        )
        nodes: list[ReportedNode] = []
        size = 0
        for index, (node_id, load) in enumerate(sorted(loads.items())):
            node = self._describe(node_id, load, own_row, index, now)
            node_bytes = len(encode_document(encode_reported_node(node)))
            if nodes and size + node_bytes > _NODES_BYTES_MAX:
                yield to, replace(report, nodes=tuple(nodes))
                nodes = []
                size = 0
            nodes.append(node)
            size += node_bytes
        yield to, replace(report, nodes=tuple(nodes))

    def _recipients(self, members: Sequence[NodeId], now: float) -> tuple[NodeId, ...]:
        """Return the remote members that this node serves: its own, and those of silent peers."""
        local = sorted(node_id for node_id in members if not self.is_remote(node_id))
        if self._own not in local or len(local) == len(members):
            return ()
        own_index = local.index(self._own)
        turns = {own_index}
        # Stand in for the preceding peers in the ring, back to the first that sends reports itself.
        for distance in range(1, len(local)):
            index = (own_index - distance) % len(local)
            peer = local[index]
            age = self._rebalancer.age_seconds(peer, now)
            if self._is_capable.get(peer) and age is not None and age <= _REPORTER_SECONDS:
                break
            turns.add(index)
        remote = sorted(filter(self.is_remote, members))
        return tuple(node_id for turn, node_id in enumerate(remote) if turn % len(local) in turns)

    def _describe(
        self, node_id: NodeId, load: NodeLoad, own_row: AccountReport, index: int, now: float
    ) -> ReportedNode:
        is_own = node_id == self._own
        row = own_row if is_own else self._rebalancer.row(node_id)
        if row is None:
            return ReportedNode(node_id=node_id, load=load)
        revision = self._revision(row)
        if node_id not in self._changes or self._changes[node_id].revision != revision:
            self._changes[node_id] = _Change(revision, now)
        is_due = (
            now - self._changes[node_id].time <= _REPEAT_SECONDS
            or (self._round + index) % _ROTATION_REPORTS == 0
        )
        return ReportedNode(
            node_id=node_id,
            load=load,
            revision=revision,
            row_age_seconds=0.0 if is_own else self._rebalancer.age_seconds(node_id, now) or 0.0,
            row=_shortened(row) if is_due else None,
        )

    def nodes_of(self, sender: NodeId, report: RackReport) -> list[ReportedNode]:
        """Return the nodes of a report for which its sender may speak."""
        if not self.is_remote(sender):
            return []
        return [node for node in report.nodes if self.racks.get(node.node_id) == self.racks[sender]]

    def record(self, node: ReportedNode, now: float) -> AccountReport | None:
        """Store or refresh a remote node's account report; return it if it is current."""
        rebalancer = self._rebalancer
        node_id = node.node_id
        self._is_capable[node_id] = node.load.supports_nested_domains
        received_at = now - node.row_age_seconds
        if node.row is not None:
            if node.row_age_seconds <= ROW_ALIVE_SECONDS and not rebalancer.is_alive(node_id, now):
                rebalancer.forget(node_id)  # a false stamp must not block later reports for good
            if rebalancer.record_report(node.row, received_at):
                if node.revision is not None:
                    self._revisions[node_id] = _KnownRevision(node.row, node.revision)
                return node.row
        row = rebalancer.row(node_id)
        if row is None or self._revision(row) != node.revision:
            return None
        rebalancer.refresh(node_id, received_at)
        return row

    def _revision(self, row: AccountReport) -> int:
        """Return a report's revision, encoding it only if its content has changed."""
        cached = self._revisions.get(row.node_id)
        if cached is not None and cached.row is row:
            return cached.revision
        content = _without_counter(row)
        if cached is not None and content == _without_counter(cached.row):
            revision = cached.revision
        else:
            revision = zlib.crc32(encode_document(encode_row(_shortened(content))))
        self._revisions[row.node_id] = _KnownRevision(row, revision)
        return revision


def _without_counter(row: AccountReport) -> AccountReport:
    return replace(row, stamp=row.incarnation)


def _shortened(row: AccountReport) -> AccountReport:
    """Drop the advisory entries that would not fit into a datagram."""
    if max(len(row.promises), len(row.credits)) <= _TRANSFERS_MAX:
        return row
    return replace(
        row, promises=row.promises[:_TRANSFERS_MAX], credits=row.credits[:_TRANSFERS_MAX]
    )
