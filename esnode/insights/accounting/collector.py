"""Collects the GPU usage of every node for a usage report.

Each node stores only its own usage. The agent that receives the request for a report asks all
members of the cluster, page by page, and merges their answers.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import msgspec
import trio

from cluster.base.ids import NodeId
from esnode.base.clock import unix_seconds
from esnode.base.thread_pools import thread_pool
from esnode.base.times import utc_text
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import as_json
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX, by_name, unique_name
from esnode.federation.peers import PeerNode
from esnode.insights.accounting.usage import HOUR_SECONDS, UsagePage, UsageQuery

if TYPE_CHECKING:
    from esnode.insights.accounting.report import Report

USAGE = Call("usage/1", as_json(UsageQuery), as_json(UsagePage))
ROWS_MAX = 200_000
"""The most rows that all nodes together may return, to bound the asking agent's memory."""
# The whole collection may take this long, plus one second for every `_NODES_PER_SECOND` nodes, up
# to `_MORE_SECONDS_MAX` more.
_ALL_SECONDS = 45.0
_NODES_PER_SECOND = 40
_MORE_SECONDS_MAX = 250
_LOCAL_SECONDS = 10.0


class ReportTooLarge(Exception):
    """The nodes have more than `ROWS_MAX` rows."""


class _NoAnswer(Exception):
    """A node did not deliver a page. The argument is the reason."""


async def collect_report(
    peers: ClusterPeers,
    local_page: Callable[[UsageQuery], Awaitable[UsagePage]],
    query: UsageQuery,
    *,
    removed: Mapping[NodeId, tuple[str, int]] | None = None,
    roster: Sequence[PeerNode] = (),
) -> Report:
    """Query all nodes. A node that fails on any page is left out entirely, and named.

    `removed` has the name and removal time of former members, whose usage left with them. `roster`
    adds the members that gossip does not know.
    """
    from esnode.insights.accounting.report import build_report

    removed = removed or {}
    known = {peer.node_id: peer for peer in (*roster, *peers.members())}
    members = [peer for peer in known.values() if not (peer.is_replaced or peer.node_id in removed)]
    own = peers.own()
    answers = []
    row_count = 0
    unreachable: dict[str, str] = {}
    limiter = trio.CapacityLimiter(CONCURRENT_REQUESTS_MAX)

    async def read_local(wanted: UsageQuery) -> UsagePage:
        with trio.move_on_after(_LOCAL_SECONDS):
            return await local_page(wanted)
        raise _NoAnswer("its disk does not respond")

    async def read_peer(peer: PeerNode, wanted: UsageQuery) -> UsagePage:
        replies, errors = await USAGE.ask_all(peers, [peer], wanted)
        if errors:
            raise _NoAnswer(*errors.values())
        _, page = replies[0]
        return page

    async def read_node(
        name: str, rack: str, read: Callable[[UsageQuery], Awaitable[UsagePage]]
    ) -> None:
        nonlocal row_count
        merged = UsagePage()
        # Stays in place if the deadline cancels this task.
        unreachable[name] = "timed out"
        async with limiter:
            while row_count <= ROWS_MAX:
                try:
                    page = await read(msgspec.structs.replace(query, after=merged.last))
                except _NoAnswer as reason:
                    unreachable[name] = str(reason)
                    return
                row_count += len(page.rows)
                merged.rows += page.rows
                merged = msgspec.structs.replace(page, rows=merged.rows)
                if page.last is None:
                    del unreachable[name]
                    answers.append((name, rack, merged))
                    return

    namesakes = by_name(members)
    timeout_seconds = _ALL_SECONDS + min(_MORE_SECONDS_MAX, len(members) // _NODES_PER_SECOND)
    with trio.move_on_after(timeout_seconds):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_node, peers.own_name(), own.rack if own else "", read_local)
            for peer in members:
                name = unique_name(peers, peer, namesakes[peer.name])
                nursery.start_soon(read_node, name, peer.rack, partial(read_peer, peer))
                with trio.CancelScope(shield=True):  # so that every node is at least named
                    await trio.lowlevel.checkpoint()
    # A node that was removed after the period began took part of the period's usage with it.
    names = [peers.own_name(), *namesakes, *(name for name, _ in removed.values())]
    removal_times = {}
    for node_id, (name, removed_at) in removed.items():
        if removed_at > query.hours.start * HOUR_SECONDS:
            label = f"{name} ({node_id.short})" if names.count(name) > 1 else name
            removal_times[label] = utc_text(removed_at)
            unreachable[label] = f"removed from the cluster at {removal_times[label]}"
    if row_count > ROWS_MAX:
        raise ReportTooLarge(
            f"The report has more than {ROWS_MAX:,} rows. Choose a shorter period, or group by "
            "user, node or rack."
        )
    report = await trio.to_thread.run_sync(
        build_report,
        query,
        answers,
        unreachable,
        unix_seconds(),
        abandon_on_cancel=True,
        limiter=thread_pool(__name__),
    )
    report["removed"] = removal_times
    return report
