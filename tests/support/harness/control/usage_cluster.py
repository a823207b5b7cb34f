"""Nodes with real usage files, copies and RPC handlers, joined by a network in memory."""

from dataclasses import replace
from types import SimpleNamespace

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import ClusterId, NodeId
from cluster.transport.stream_frames import BODY_BYTES_MAX
from esnode.agent.api.routes.report import ReportApi
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.insights.accounting.collector import collect_report
from esnode.insights.accounting.copies.folder import CopyFolder
from esnode.insights.accounting.copies.holder import CopyHolder
from esnode.insights.accounting.copies.sender import CopySender
from esnode.insights.accounting.copies.wire import USAGE_COPY
from esnode.insights.accounting.survey import USAGE
from esnode.insights.accounting.usage import UsageQuery
from tests.support.harness.control.usage import START, stored_node

COPIED_UNTIL = START + 100 * 86_400
"""How far the usage of each `Member` reaches, unless a test changes it."""


class UsageCluster:
    """The members, by name."""

    def __init__(self, folder):
        self.folder = folder
        self.members = {}
        self.removed = {}
        self.rates = {}
        self.requests = []
        """The caller, the receiver and the kind of each RPC."""

    def add(self, name, jobs=1, hours=1, rack="r01", **options):
        """Add a node on which each job used one GPU-hour and 1 kWh in each hour."""
        node = stored_node(self.folder / name, jobs, hours, **options)
        self.members[name] = Member(self, name, rack, node)
        return self.members[name]

    def remove(self, name):
        self.removed[self.members.pop(name).peer.node_id] = (name, int(COPIED_UNTIL + 60))


class Member:
    """One node's accounting. It stands in for its own `ClusterPeers`."""

    def __init__(self, cluster, name, rack, node):
        self._cluster = cluster
        self.node = node
        self.peer = PeerNode(node_id=NodeId(name.encode().ljust(16)), name=name, rack=rack)
        self.cluster = ClusterId(bytes(16))
        node.recorder.stored_until = COPIED_UNTIL
        self.copies = CopyFolder(node.folder)
        self.holder = CopyHolder(self.copies, self, lambda: cluster.rates)
        self.api = ReportApi(node.recorder, self, self.holder)
        self.handlers = {USAGE: self.api.answer, USAGE_COPY: self.holder.answer_update}
        self.restart_sender()

    def restart_sender(self):
        self.sender = CopySender(self.node.recorder, self, self.node.rates, self.node.folder)

    def fail(self, *, is_live=False):
        self.peer = replace(self.peer, is_live=is_live)

    async def report(self, **query):
        removed = self._cluster.removed
        return await collect_report(self, self.api._page, UsageQuery(**query), removed=removed)

    async def hours(self, **query):
        return {row["name"]: row["gpu_hours"] for row in (await self.report(**query))["rows"]}

    def own(self):
        return self.peer

    def own_name(self):
        return self.peer.name

    def cluster_id(self):
        return self.cluster

    def members(self):
        return tuple(one.peer for one in self._cluster.members.values() if one is not self)

    roster = members

    def removed(self):
        return self._cluster.removed

    def why_cut_off(self):
        return ""

    def is_discovering(self):
        return False

    def name_of(self, node_id):
        return node_id.decode().strip()

    async def ask(self, node_id, kind, body):
        assert len(body) <= BODY_BYTES_MAX
        other = self._cluster.members[self.name_of(node_id)]
        self._cluster.requests.append((self.peer.name, other.peer.name, kind))
        peer = self.peer
        caller = SimpleNamespace(
            node_id=peer.node_id, name=peer.name, rack=peer.rack, cluster_id=self.cluster
        )
        for call, handler in other.handlers.items():
            if call.kind == kind:
                try:
                    return b"".join(await call.answer(handler, caller, body))
                except (PeerFault, Malformed) as fault:
                    raise PeerRequestFailed(str(fault), is_refused=True) from None
        raise PeerRequestFailed("unknown request", is_refused=True)
