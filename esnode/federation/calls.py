"""The declaration of one peer RPC, from which both of its ends are derived."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from inspect import isawaitable
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import WORK, NodeId
from esnode.federation import fanout
from esnode.federation.codecs import Codec
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed

if TYPE_CHECKING:
    from cluster.gossip.messages import Address
    from cluster.identity.chains import NodeIdentity


class Call[Request, Reply]:
    """One kind of RPC. `ClusterService.serve` registers its handler."""

    def __init__(
        self,
        kind: str,
        request: Codec[Request],
        reply: Codec[Reply],
        *,
        needs_work_role: bool = False,
    ) -> None:
        self.kind = kind
        self.request = request
        self.reply = reply
        self.needs_work_role = needs_work_role
        """Only a member whose certificate lets it run jobs may ask."""

    async def answer(
        self,
        handler: Callable[[NodeIdentity, Request], Reply | Awaitable[Reply]],
        peer: NodeIdentity,
        body: bytes,
    ) -> Iterable[bytes]:
        """Serve a peer's request with a handler. Raises `PeerFault` to refuse it."""
        if self.needs_work_role and WORK not in peer.roles:
            raise PeerFault("the node's certificate does not allow it to run jobs")
        try:
            request = self.request.decode(body)
        except Malformed as error:
            raise Malformed(f"malformed {self.kind} request: {error}") from None
        reply = handler(peer, request)
        return self.reply.frames(await reply if isawaitable(reply) else reply)

    async def ask(self, peers: PeerAccess, node: NodeId, request: Request) -> Reply:
        """Ask one peer. Raises `PeerRequestFailed`."""
        return await self._send(peers, node, self.request.encode(request))

    async def ask_at(
        self,
        send: Callable[[Address, str, bytes], Awaitable[Sequence[bytes]]],
        address: Address,
        request: Request,
    ) -> Reply:
        """Ask whichever member has an address. Raises `StreamFailed` or `Malformed`."""
        return self.reply.from_frames(await send(address, self.kind, self.request.encode(request)))

    async def ask_each(
        self,
        peers: PeerAccess,
        nodes: Sequence[PeerNode],
        request: Request,
        *,
        node_seconds: float = fanout.NODE_SECONDS,
        all_seconds: float = fanout.ALL_SECONDS,
        concurrency: int = fanout.CONCURRENT_REQUESTS_MAX,
    ) -> dict[NodeId, Reply | PeerRequestFailed]:
        """Return each peer's reply or failure, in order. Peers that are down are not asked."""
        body = self.request.encode(request)
        return await fanout.ask_peers(
            nodes,
            lambda node: self._send(peers, node, body),
            node_seconds=node_seconds,
            all_seconds=all_seconds,
            concurrency=concurrency,
        )

    async def ask_all(
        self,
        peers: PeerAccess,
        nodes: Sequence[PeerNode],
        request: Request,
        *,
        concurrency: int = fanout.CONCURRENT_REQUESTS_MAX,
    ) -> tuple[list[tuple[PeerNode, Reply]], dict[str, str]]:
        """Return the replies, and the reason for each missing reply by node name.

        Replaced nodes are skipped: the name belongs to another machine now.
        """
        nodes = [node for node in nodes if not node.is_replaced]
        results = await self.ask_each(peers, nodes, request, concurrency=concurrency)
        return fanout.replies_and_errors(peers, nodes, results)

    async def _send(self, peers: PeerAccess, node: NodeId, body: bytes) -> Reply:
        data = await peers.ask(node, self.kind, body)
        try:
            return self.reply.decode(data)
        except Malformed as error:
            raise PeerRequestFailed(f"invalid response: {error}", code="invalid reply") from None
