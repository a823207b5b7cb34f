"""Runs a `Peer` over real sockets and disk.

A `Peer` is the I/O-free state machine that tracks a cluster's members. It gossips over UDP, and
fetches certificates and operator records in *syncs* over TLS. The *incarnation number* (`epoch`)
rises with each run of the agent, and orders the node's signed messages. *Seeds* are configured
addresses through which the node finds the cluster.

The incarnation number is persisted before any send. Syncs and disk writes run in separate tasks, so
they cannot delay probes. Seed and advertised names are re-resolved every `RESOLVE_SECONDS`.
"""

import random
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import field
from functools import partial
from pathlib import Path

import trio
import trio.lowlevel

from cluster.base.errors import PeerFault
from cluster.base.files import node_folder
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.gossip.effects import LeaveEnded, PersistEpoch, PersistHighWaterMarks, Send
from cluster.gossip.inputs import Input
from cluster.gossip.messages import Address
from cluster.gossip.settings import GossipSettings
from cluster.gossip.view import LocalGossipStatus, MemberView
from cluster.identity.chains import NodeIdentity
from cluster.identity.enrolment import NodeKeys
from cluster.identity.operator_records import SignedRecord
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.membership.pages import PAGES_MAX, next_offset, page_of
from cluster.membership.peer import (
    Alarm,
    Caller,
    Effect,
    LocalNodeExcluded,
    Peer,
    PeerView,
    PersistRecords,
    StartSync,
)
from cluster.membership.records import (
    Chain,
    MembershipRecord,
    decode_request,
    encode_membership_record,
    encode_request,
    unwrap_statements,
)
from cluster.membership.sync_scheduler import narrow_sync
from cluster.node.factory import chain_of, make_peer
from cluster.node.join_batcher import JoinBatcher
from cluster.node.state_store import ClusterStateStore
from cluster.node.state_writer import ClusterStateWriter
from cluster.node.sync import SyncRunner
from cluster.transport import tls
from cluster.transport.addresses import read_socket_address, split_address
from cluster.transport.connection import PeerHello
from cluster.transport.connection_limiter import MemberHosts
from cluster.transport.resolver import (
    AdvertisedAddress,
    ObservedAddresses,
    is_own_host,
    own_address,
)
from cluster.transport.seeds import Seeds
from cluster.transport.stream import RpcResponse, StreamClient, StreamServer
from cluster.transport.stream_frames import Hello
from cluster.transport.udp import UdpDriver

SYNC_RPC = "papers"
"""The RPC kind of a membership sync."""
RESOLVE_SECONDS = 30.0
RESOLVE_ALONE_SECONDS = 3.0
"""Resolution interval while no member is known."""
SYNC_BATCH_MAX = 256
"""Records validated before yielding to other tasks (about 50 ms)."""
SYNC_BATCH_MIN = 96
"""Minimum batch size. Batches grow with the roster, since each one scans it."""
WITHDRAWN = (ValidationRule.REVOKED, ValidationRule.REMOVED)
"""Callers rejected for these reasons receive operator records only."""

MemberRpcHandler = Callable[[NodeIdentity, bytes], Awaitable[Iterable[bytes]]]
"""An RPC handler for members; raises `PeerFault` to reject a request."""


class EpochGate:
    """Wraps a `Peer`, dropping its sends while an incarnation write is pending.

    Gossip repairs dropped datagrams, whereas reusing a number after a crash would be equivocation.
    """

    def __init__(self, peer: Peer, writer: ClusterStateWriter) -> None:
        self._peer = peer
        self._writer = writer

    def receive(self, came: Input, now: float) -> list[Effect]:
        """Handle a network input."""
        return drop_blocked_sends(self._peer.receive(came, now), self._writer)

    def advance(self, now: float) -> list[Effect]:
        """Run due timers."""
        return drop_blocked_sends(self._peer.advance(now), self._writer)

    def deadline(self) -> float | None:
        """Return when `advance` is next due."""
        return self._peer.deadline()


def drop_blocked_sends(effects: Iterable[Effect], writer: ClusterStateWriter) -> list[Effect]:
    """Filter out sends that would use an unpersisted incarnation number."""
    allowed: list[Effect] = []
    is_blocked = writer.blocks_sends
    for effect in effects:
        is_blocked = is_blocked or isinstance(effect, PersistEpoch)
        if not (is_blocked and isinstance(effect, Send)):
            allowed.append(effect)
    return allowed


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSettings:
    """Configuration of a cluster node."""

    advertise: str | None = None
    """Advertised HOST or HOST:PORT; None to detect it."""
    seeds: tuple[str, ...] = ()
    """HOST:PORT seeds in addition to the invite's."""
    gossip: GossipSettings = field(default_factory=GossipSettings)
    agent_version: str = ""


class ClusterHost:
    """A running cluster node.

    `run` builds the `Peer` from the stored state, and then connects it to the world:

    - `UdpDriver` feeds it datagrams and timers, and sends its datagrams.
    - `SyncRunner` performs its syncs over `stream_client`.
    - `stream_server` answers other nodes' RPCs. `JoinBatcher` holds the requests of joining nodes.
    - `ClusterStateWriter` persists its records in the background.

    `peer` and `datagrams` exist only once `run` has started.
    """

    def __init__(
        self,
        *,
        keys: NodeKeys,
        state_folder: Path,
        sockets: tuple[socket.socket, socket.socket],
        settings: HostSettings,
        clock: Callable[[], float],
        unix_clock: Callable[[], float],
        rng: random.Random,
        on_effect: Callable[[Effect], None],
        rpc_handlers: Mapping[str, MemberRpcHandler] | None = None,
    ) -> None:
        """`sockets` is the (UDP, TCP) pair; `on_effect` observes effects."""
        self.keys = keys
        self._settings = settings
        self._clock = clock
        self._unix_clock = unix_clock
        self._rng = rng
        self._on_effect = on_effect
        self._rpc_handlers = dict(rpc_handlers or {})
        self._udp_socket, self._tcp_socket = sockets
        self._state_store = ClusterStateStore(state_folder)
        self._seeds = Seeds((*settings.seeds, *keys.seeds))
        self._writer = ClusterStateWriter(
            self._state_store, lambda line: on_effect(Alarm(line=line))
        )
        self._left = trio.Event()
        self.informed_count = 0
        self.withdrawn: str | None = None
        """The reason, if an operator removed or revoked this node."""
        self.losses: tuple[str, ...] = ()
        """Messages about data loss detected at startup."""
        self._observed = ObservedAddresses()
        folder = node_folder(state_folder)
        self._chain = chain_of(keys)
        self.stream_server = StreamServer(
            context=tls.server_context(folder, keys.authority),
            introduce=self._introduce,
            answer=self._handle_rpc,
            is_at_member=MemberHosts(
                lambda: self._seeds.with_stored(self._member_addresses()).values()
            ),
        )
        self._join_batcher = JoinBatcher(self._admit, clock, lambda: self.stream_server.has_room)
        bind_host, _ = split_address(_bound_address(self._udp_socket))
        self.stream_client = StreamClient(
            context=tls.client_context(folder, keys.authority),
            introduce=self._introduce,
            bind_host=bind_host,
        )
        self._sync_runner = SyncRunner(
            self._sync, self._narrow, lambda: self.stream_client.pooled_address
        )
        self._advertised = AdvertisedAddress(_bound_address(self._udp_socket), settings.advertise)
        self._address = own_address(_bound_address(self._udp_socket), None, ())

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled or the node leaves.

        Raises:
            StorageError: startup state could not be read or written; nothing was sent.
        """
        stored = await trio.to_thread.run_sync(
            self._state_store.begin,
            self.keys.identity.node_id,
            abandon_on_cancel=True,
            limiter=trio.CapacityLimiter(1),
        )
        self.losses = stored.losses
        for note in (*stored.notes, *stored.losses):
            self._on_effect(Alarm(line=note))
        await self._seeds.refresh()
        self._address = await self._find_address()
        self._seeds.remember(stored.addresses, self._rng)
        # Use a thread: revalidating stored records takes 0.3 ms each.
        self.peer = await trio.to_thread.run_sync(
            partial(
                make_peer,
                self.keys,
                stored,
                address=self._address,
                seeds=self._seeds.all,
                settings=self._settings.gossip,
                rng=self._rng,
            )
        )
        self.datagrams = UdpDriver[Effect](
            udp_socket=self._udp_socket,
            core=EpochGate(self.peer, self._writer),
            carry_out=self._execute,
            clock=self._clock,
            unix_clock=self._unix_clock,
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(self.stream_server.run, [self._tcp_socket])
            nursery.start_soon(self.stream_client.run)
            nursery.start_soon(self._sync_runner.run)
            nursery.start_soon(self._writer.run)
            nursery.start_soon(self._resolve_periodically)
            now = self._clock()
            self.submit(self.peer.start(now, now_unix_seconds=int(self._unix_clock())))
            if self.withdrawn is None:
                nursery.start_soon(self.datagrams.run)
            task_status.started()
            await self._left.wait()
            nursery.cancel_scope.cancel()

    async def leave(self) -> int:
        """Leave gracefully and return the number of peers that acknowledged."""
        self.submit(self.peer.leave(self._clock()))
        await self._left.wait()
        return self.informed_count

    @property
    def address(self) -> Address:
        """The advertised address."""
        return self._address

    @property
    def address_error(self) -> str | None:
        """Why the configured address cannot be advertised, if it cannot."""
        return self._advertised.error

    @property
    def is_own_seed(self) -> bool:
        """Whether every seed is an address of this node."""
        _, own_port = split_address(_bound_address(self._udp_socket))
        seeds = [split_address(seed) for seed in self._seeds.named]
        return bool(seeds) and all(port == own_port and is_own_host(host) for host, port in seeds)

    @property
    def is_accepted(self) -> bool:
        """Whether a member has admitted the current certificate."""
        return self.peer.roster.is_own_accepted

    @property
    def last_failure(self) -> str | None:
        """The latest sync's error, or None if it succeeded."""
        return self._sync_runner.last_failure

    @property
    def disk_error(self) -> str | None:
        """The current persistence error, if any."""
        return self._writer.error

    async def wait_persisted(self) -> str | None:
        """Wait until queued records are persisted; return the error if that fails."""
        return await self._writer.wait_persisted()

    def view(self) -> PeerView:
        """Return a snapshot of cluster membership."""
        return self.peer.view(self._clock())

    def rack_peers(self) -> tuple[MemberView, ...]:
        """Return the local rack's members, more cheaply than `view`."""
        return self.peer.gossip.queries.rack_peers(self._clock())

    def local_status(self) -> LocalGossipStatus:
        """Return the local node's gossip status."""
        return self.peer.gossip.queries.local_status(self._clock())

    def observed_elsewhere(self) -> str | None:
        """Return the source host that most peers see, if it differs from the advertised host."""
        return self._observed.elsewhere(self._address)

    @property
    def now(self) -> float:
        """The current time on the peer's clock."""
        return self._clock()

    def publish(self, state: bytes, summary: bytes | None) -> None:
        """Publish the node state and, if given, the rack summary."""
        now = self._clock()
        self.submit(self.peer.publish_state(state, now))
        if summary is not None:
            self.submit(self.peer.publish_summary(summary, now))

    def push_records(self, records: Iterable[MembershipRecord]) -> None:
        """Push local records, such as a renewed certificate, to peers."""
        self.submit(self.peer.push_records(records, self._clock()))

    def submit_operator_record(self, record: SignedRecord) -> str | None:
        """Submit an operator record; return the rejection message, or None."""
        effects, refused = self.peer.submit_operator_record(record, self._clock())
        self.submit(effects)
        return None if refused is None else refused.line

    async def ask(self, address: Address, kind: str, body: bytes = b"") -> tuple[bytes, ...]:
        """Send an RPC to a member. Raises `StreamFailed` on failure."""
        response = await self.stream_client.ask(address, kind, body)
        return response.parts

    async def node_at(self, address: Address) -> NodeId | None:
        """Return the node that answers on TCP at an address. Raises `StreamFailed` if none does."""
        request = self.peer.request_for(
            StartSync(address=address, node_ids=(self.keys.identity.node_id,))
        )
        response = await self.stream_client.ask(address, SYNC_RPC, encode_request(request))
        return tls.node_id_of(response.peer.hello.certificate)

    def submit(self, effects: Iterable[Effect]) -> None:
        """Execute the peer's effects."""
        self.datagrams.submit(drop_blocked_sends(effects, self._writer))

    def _execute(self, effect: Effect) -> None:
        match effect:
            case StartSync():
                self._sync_runner.enqueue(effect)
            case PersistRecords(records=records):
                self._writer.persist_records(records)
            case PersistHighWaterMarks(marks=heads):
                self._writer.persist_marks(heads, self._seeds.with_stored(self._member_addresses()))
            case PersistEpoch(epoch=epoch):
                self._writer.persist_epoch(epoch)
            case LeaveEnded(informed_count=count):
                self.informed_count = count
                self._left.set()
            case LocalNodeExcluded(reason=reason):
                self.withdrawn = reason
                self._left.set()
            case _:
                pass
        self._on_effect(effect)

    def _introduce(self, address: Address) -> Hello:
        return Hello(
            certificate=self._chain.node_der,
            issuer_certificate=self._chain.issuer_der,
            advertised=self._address,
            seen=address,
            agent_version=self._settings.agent_version,
        )

    async def _handle_rpc(self, caller: PeerHello, kind: str, body: bytes) -> Iterable[bytes]:
        """Authorize the caller and dispatch its request."""
        hello = caller.hello
        chain = Chain(node_der=hello.certificate, issuer_der=hello.issuer_certificate)
        # `request` is None for every kind of RPC but a sync. A full sync has no `node_ids`.
        request = decode_request(body) if kind == SYNC_RPC else None
        offered = () if request is None else request.offered
        client = Caller(chain=chain, address=hello.advertised or None, offered=offered)
        is_joining = request is not None and not request.node_ids and self._is_admissible(chain)
        if is_joining:
            # Batch joining nodes' full syncs, so that each response lists the whole batch.
            refused = await self._join_batcher.receive(client)
        else:
            refused = self._admit([client]).get(chain)

        if refused is not None:
            # The operator records let the caller learn that it has been excluded.
            if request is not None and refused.rule in WITHDRAWN:
                return self.peer.operator_records_response(request)
            raise PeerFault(refused.line)

        if request is not None:
            if is_joining and self.peer.roster.identity_by(chain) is None:  # excluded meanwhile
                return self.peer.operator_records_response(request)
            return page_of(self.peer.sync_response(request), request.offset or 0)
        handler = self._rpc_handlers.get(kind)
        if handler is None:
            raise PeerFault(f"this agent does not support {kind!r} requests; update it")
        return await handler(self.peer.identity_of(chain), body)

    def _admit(self, callers: Sequence[Caller]) -> Mapping[Chain, ValidationFailure]:
        unix_seconds = int(self._unix_clock())
        effects, refused = self.peer.admit(callers, self._clock(), now_unix_seconds=unix_seconds)
        self.submit(effects)
        return refused

    def _is_admissible(self, chain: Chain) -> bool:
        return self.peer.roster.is_admissible(chain, now_unix_seconds=int(self._unix_clock()))

    def _narrow(self, request: StartSync) -> StartSync | None:
        return narrow_sync(request, self.peer, self.keys.identity.node_id)

    async def _fetch_pages(self, sync: StartSync) -> RpcResponse:
        request = replace(self.peer.request_for(sync), offset=0)
        parts: list[bytes] = []
        for _ in range(PAGES_MAX):
            response = await self.stream_client.ask(sync.address, SYNC_RPC, encode_request(request))
            parts += response.parts
            request = replace(request, offset=next_offset(response.parts))
            if request.offset is None:
                break
        if len(parts) > len(response.parts):
            # There were several pages. Gossip buffers only a few thousand statements of unknown
            # nodes, so move the statements behind the certificates.
            parts.sort(key=lambda part: bool(unwrap_statements([part])))
        return replace(response, parts=tuple(parts))

    async def _sync(self, sync: StartSync) -> None:
        """Run one membership sync as the client."""
        if sync.address == self._address:
            return
        response = await self._fetch_pages(sync)
        hello = response.peer.hello
        self._observed.note(sync.address, hello.seen)
        chain = Chain(node_der=hello.certificate, issuer_der=hello.issuer_certificate)
        parts = (encode_membership_record(chain), *response.parts)
        end = 0
        while end < len(parts):
            known_count = len(self.peer.roster.member_ids)
            begin = end
            end = end + min(SYNC_BATCH_MAX, max(SYNC_BATCH_MIN, known_count))
            # The source is given only with the last batch, which completes the sync.
            source = sync.address if end >= len(parts) else None
            effects = self.peer.merge_records(
                parts[begin:end], source, self._clock(), are_news=bool(sync.node_ids)
            )
            self.submit(effects)
            await trio.lowlevel.checkpoint()
        node_id = tls.node_id_of(hello.certificate)
        if node_id is not None:
            self.peer.gossip.reconnector.record_seed_answer(sync.address, node_id)
        for offer in self.peer.offers_for(response.parts):
            await self.stream_client.ask(sync.address, SYNC_RPC, encode_request(offer))

    def _member_addresses(self) -> Mapping[NodeId, Address]:
        return self.peer.gossip.reconnector.addresses()

    async def _find_address(self) -> Address:
        previous_error = self._advertised.error
        address = await self._advertised.find(self._seeds.named)
        if (error := self._advertised.error) is not None and previous_error is None:
            self._on_effect(Alarm(line=error))
        return address

    async def _resolve_periodically(self) -> None:
        while True:
            await trio.sleep(RESOLVE_SECONDS if self._member_addresses() else RESOLVE_ALONE_SECONDS)
            if await self._seeds.refresh():
                self.submit(self.peer.set_seeds(self._seeds.all, self._clock()))
            address = await self._find_address()
            if address != self._address:
                self._address = address
                self.submit(self.peer.move((address,), self._clock()))


def _bound_address(sock: socket.socket) -> Address:
    return read_socket_address(sock.getsockname())
