"""Sends one read-only request to many peers, with deadlines."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio

from cluster.base.ids import NodeId
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed

NODE_SECONDS = 4.0
ALL_SECONDS = 15.0
"""The deadline for all peers together. `NODE_SECONDS` is that for each peer."""
CONCURRENT_REQUESTS_MAX = 16
UNSUPPORTED = "needs an upgrade"
"""The error for a peer that is up and does not serve the request."""
TIMED_OUT = "timed out"
"""The failure's code for a live member that has not answered in time."""


async def ask_peers[T](
    peers: Sequence[PeerNode],
    ask: Callable[[NodeId], Awaitable[T]],
    *,
    node_seconds: float = NODE_SECONDS,
    all_seconds: float = ALL_SECONDS,
    concurrency: int = CONCURRENT_REQUESTS_MAX,
) -> dict[NodeId, T | PeerRequestFailed]:
    """Return each peer's reply or failure, in order. Peers that are down are not asked."""
    not_asked = PeerRequestFailed("not queried before the timeout", code=TIMED_OUT)
    down = PeerRequestFailed("the node is down or has left", code="down")
    timed_out = PeerRequestFailed(
        f"no answer within {min(node_seconds, all_seconds):g} s", code=TIMED_OUT
    )
    # Each entry holds what to report if a deadline expires at that point.
    results: dict[NodeId, T | PeerRequestFailed] = {
        peer.node_id: not_asked if peer.is_live else down for peer in peers
    }
    waiting = [peer.node_id for peer in reversed(peers) if peer.is_live]

    async def ask_waiting() -> None:
        while waiting:
            node = waiting.pop()
            results[node] = timed_out
            with trio.move_on_after(node_seconds):
                try:
                    results[node] = await ask(node)
                except PeerRequestFailed as failure:
                    results[node] = failure

    with trio.move_on_after(all_seconds):
        async with trio.open_nursery() as nursery:
            for _ in range(min(concurrency, len(waiting))):
                nursery.start_soon(ask_waiting)
    return results


def replies_and_errors[T](
    cluster: PeerAccess,
    peers: Sequence[PeerNode],
    results: Mapping[NodeId, T | PeerRequestFailed],
) -> tuple[list[tuple[PeerNode, T]], dict[str, str]]:
    """Divide the result of `ask_peers` into the replies, and the reasons by node name."""
    replies = []
    errors = {}
    namesakes = by_name(peers)
    for peer in peers:
        if isinstance(result := results[peer.node_id], PeerRequestFailed):
            reason = UNSUPPORTED if result.is_refused else result.code or str(result)
            errors[unique_name(cluster, peer, namesakes[peer.name])] = reason
        else:
            replies.append((peer, result))
    return replies, errors


def by_name(peers: Sequence[PeerNode]) -> dict[str, list[PeerNode]]:
    """Group peers by name, so that `unique_name` need not scan a whole site for each of them."""
    namesakes: dict[str, list[PeerNode]] = {}
    for peer in peers:
        namesakes.setdefault(peer.name, []).append(peer)
    return namesakes


def unique_name(cluster: PeerAccess, peer: PeerNode, peers: Sequence[PeerNode]) -> str:
    """Return a peer's name, with its short ID if another node has the same name."""
    name = cluster.name_of(peer.node_id)
    is_shared = any(
        other and other.name == peer.name and other.node_id != peer.node_id
        for other in (cluster.own(), *peers)
    )
    return f"{name} ({peer.node_id.short})" if is_shared else name
