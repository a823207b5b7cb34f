"""Asks every member for its usage, page by page, and names the nodes that do not answer."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec
import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from esnode.base.clock import unix_seconds
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import as_json
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX, UNSUPPORTED, by_name, unique_name
from esnode.federation.peers import PeerNode
from esnode.insights.accounting.usage import (
    DAY_HOURS,
    HOUR_SECONDS,
    UsagePage,
    UsageQuery,
    day_of,
)

USAGE = Call("usage/1", as_json(UsageQuery), as_json(UsagePage))
# Asking all nodes may take this long, plus one second for every `_NODES_PER_SECOND` nodes, up to
# `_MORE_SECONDS_MAX` more.
_ALL_SECONDS = 45.0
_NODES_PER_SECOND = 40
_MORE_SECONDS_MAX = 250
_LOCAL_SECONDS = 10.0

ReadPage = Callable[[UsageQuery], Awaitable[UsagePage]]


class NoAnswer(Exception):
    """A node did not deliver a page. The argument is the reason."""


class Survey:
    """One round of questions to the cluster. Nodes are known by their IDs, in hexadecimal."""

    def __init__(
        self,
        peers: ClusterPeers,
        local_page: ReadPage,
        *,
        removed: Mapping[NodeId, tuple[str, int]],
        roster: Sequence[PeerNode],
        rows_max: int,
    ) -> None:
        """`removed` has the name and removal time of former members. `roster` adds the members
        that gossip does not know. Reading stops once the nodes have returned over `rows_max` rows.
        """
        self._peers = peers
        self._local_page = local_page
        self._rows_left = rows_max
        known = {peer.node_id: peer for peer in (*roster, *peers.members())}
        members = [
            peer for peer in known.values() if not (peer.is_replaced or peer.node_id in removed)
        ]
        own = peers.own()
        self._own_id = own.node_id.hex() if own else ""
        self._members = {peer.node_id.hex(): peer for peer in members}
        self.racks = {node: peer.rack for node, peer in self._members.items()}
        self.racks[self._own_id] = own.rack if own else ""

        namesakes = by_name(members)
        self.names = {self._own_id: peers.own_name()}
        """A name that several nodes have had is followed by a short ID."""
        for node, peer in self._members.items():
            self.names[node] = unique_name(peers, peer, namesakes[peer.name])
        used_names = [peers.own_name(), *namesakes, *(name for name, _ in removed.values())]
        for node_id, (name, _) in removed.items():
            is_shared = used_names.count(name) > 1
            self.names[node_id.hex()] = f"{name} ({node_id.short})" if is_shared else name
        self.removed_at = {node_id.hex(): at for node_id, (_, at) in removed.items()}

        self.pages: dict[str, UsagePage] = {}
        """For each node that answered, a page with all its rows."""
        self.silent: dict[str, str] = {}
        """Why each other member did not answer."""
        self.limiter = trio.CapacityLimiter(CONCURRENT_REQUESTS_MAX)

    @property
    def has_too_many_rows(self) -> bool:
        """Whether the reading has stopped early."""
        return self._rows_left < 0

    def is_gone(self, node: str) -> bool:
        """Whether a node has left the cluster, or has been removed."""
        peer = self._members.get(node)
        return node != self._own_id if peer is None else peer.has_left

    async def ask_members(self, query: UsageQuery) -> None:
        """Fill `pages` and `silent`. A node that fails on any page is left out entirely."""

        async def ask(node: str) -> None:
            async with self.limiter:
                try:
                    self.pages[node] = await self._read_own_usage(node, query)
                    del self.silent[node]
                except NoAnswer as reason:
                    self.silent[node] = str(reason)

        # These reasons stay in place if the deadline cancels a task.
        self.silent = dict.fromkeys((self._own_id, *self._members), "timed out")
        more_seconds = min(_MORE_SECONDS_MAX, len(self._members) // _NODES_PER_SECOND)
        with trio.move_on_after(_ALL_SECONDS + more_seconds):
            async with trio.open_nursery() as nursery:
                for node in list(self.silent):
                    nursery.start_soon(ask, node)
                    await trio.lowlevel.checkpoint()

    async def read(self, node: str, query: UsageQuery) -> UsagePage:
        """Return a page with all rows that a node has for a query. Raises `NoAnswer`."""
        merged = UsagePage()
        while not self.has_too_many_rows:
            page = await self._read_page(node, msgspec.structs.replace(query, after=merged.last))
            if merged.file and page.file and merged.file.id != page.file.id:
                raise NoAnswer("its usage file was replaced during the report")
            self._rows_left -= len(page.rows)
            merged.rows += page.rows
            merged = msgspec.structs.replace(page, rows=merged.rows)
            if page.last is None:
                return merged
        raise NoAnswer("too many rows")

    async def _read_own_usage(self, node: str, query: UsageQuery) -> UsagePage:
        try:
            return await self.read(node, query)
        except NoAnswer as reason:
            # COMPAT(0.13): such an agent refuses this grouping.
            if query.by != "day" or reason.args != (UNSUPPORTED,):
                raise
        return await self._read_day_by_day(node, query)

    # COMPAT(0.13): ask for the node's sums on each day.
    async def _read_day_by_day(self, node: str, query: UsageQuery) -> UsagePage:
        whole = await self.read(node, msgspec.structs.replace(query, by="node"))
        if not whole.rows or whole.first_hour is None:
            return whole
        whole.rows = []
        start = max(query.hours.start, whole.first_hour)
        # The peer's clock may be ahead.
        stop = min(query.hours.stop, int(unix_seconds() // HOUR_SECONDS) + DAY_HOURS)
        for midnight in range(start - start % DAY_HOURS, stop, DAY_HOURS):
            since = max(start, midnight) * HOUR_SECONDS
            until = min(stop, midnight + DAY_HOURS) * HOUR_SECONDS
            page = await self.read(node, UsageQuery(since, until, "node", query.job))
            for row in page.rows:
                row.consumer = row.consumer._replace(id=day_of(midnight))
            whole.rows += page.rows
        return whole

    async def _read_page(self, node: str, query: UsageQuery) -> UsagePage:
        if node == self._own_id:
            with trio.move_on_after(_LOCAL_SECONDS):
                try:
                    return await self._local_page(query)
                except PeerFault as fault:
                    raise NoAnswer(str(fault)) from None
            raise NoAnswer("its disk does not respond")
        replies, errors = await USAGE.ask_all(self._peers, [self._members[node]], query)
        if errors:
            raise NoAnswer(*errors.values())
        _, page = replies[0]
        return page
