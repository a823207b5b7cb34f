"""Simulated membership sync, replacing `cluster.node.host`, `cluster.node.sync` and TLS.

Encodings are real; latency and reachability are simulated. As in the agent, requests are merged per
address and rate-limited, and concurrent joins are batched. Gossip-only nodes exchange introductions
instead.
"""

import random
from collections.abc import Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import Protocol

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import Address
from cluster.identity.refusals import ValidationRule
from cluster.membership.peer import Caller, Effect, Peer, StartSync
from cluster.membership.records import (
    SyncRequest,
    decode_request,
    encode_membership_record,
    encode_request,
)
from cluster.membership.sync_scheduler import (
    PATIENCE_SECONDS,
    JoinBatchTimer,
    can_redirect,
    is_covered_by,
    is_full_sync,
    merge_syncs,
    narrow_sync,
    pop_next_sync,
)
from cluster.node.sync import BURST_COUNT, GATHER_SECONDS, PACE_SECONDS, RUNNING_MAX, WANTED_MAX
from simulations.network import Network
from simulations.node import Node
from simulations.world import World

_SHORTEST_SECONDS = 0.005
_SPAN_SECONDS = 0.02
_SILENCE_SECONDS = 5.0
"""Connection timeout, from `cluster.transport.stream.StreamLimits`."""
_ROUNDING_SECONDS = 1e-6
_KEPT_SECONDS = 10.0
"""Idle timeout, from `cluster.transport.stream.StreamLimits`."""
_HANDSHAKE_WORK = 10.0
"""Server cost of a handshake, chain validation and admission, in datagram equivalents."""
_RECORD_WORK = 0.6
"""Client cost per record, in datagrams. Measured: 40 ms for 149 records, 0.5 ms per datagram."""
_RECORDS_PER_NODE = 3
"""Records per node: certificate chain, admission and latest statement."""
_WITHDRAWN = (ValidationRule.REVOKED, ValidationRule.REMOVED)


def joining_work(nodes_count: int) -> float:
    """Return the CPU cost of one join, in datagram equivalents."""
    return _HANDSHAKE_WORK + _RECORD_WORK * _RECORDS_PER_NODE * nodes_count


class Driver(Protocol):
    """The fleet operations that streams need."""

    by_address: dict[Address, Node]

    @property
    def now_unix_seconds(self) -> int:
        """Wall-clock time."""
        ...

    def local(self, node: Node) -> float:
        """Return the node's monotonic time."""
        ...

    def do(self, node: Node, effects: Sequence[Effect]) -> None:
        """Execute a core's effects."""
        ...


@dataclass(slots=True, kw_only=True, eq=False)
class _SyncState:
    """Sync scheduler state of one node incarnation."""

    core: Peer
    pending: dict[Address, StartSync] = field(default_factory=dict)
    running: dict[Address, StartSync] = field(default_factory=dict)
    allowance_count: float = 1.0
    allowance_seconds: float
    is_due: bool = False
    patient_until_seconds: float
    idle_since: dict[Address, float] = field(default_factory=dict)
    """When each open connection became idle, most recent last."""
    avoided: Address | None = None
    """A connected peer that could not fully answer the last request."""
    join_timer: JoinBatchTimer = field(default_factory=JoinBatchTimer)
    joins: list[_Call] = field(default_factory=list)
    """Join requests waiting to be admitted as a batch."""

    def nearest(self, request: StartSync, now: float) -> Address:
        """Choose the peer to ask, preferring an open connection for bulk requests."""
        self.idle_since = {
            at: since for at, since in self.idle_since.items() if now - since < _KEPT_SECONDS
        }
        near = next(reversed(self.idle_since), None)
        if near is None or near in self.running or near == self.avoided:
            return request.address
        return near if can_redirect(request) else request.address

    def wait_seconds(self, now: float) -> float:
        """Return the delay until the rate limit allows another exchange."""
        earned = (now - self.allowance_seconds) / PACE_SECONDS
        self.allowance_count = min(float(BURST_COUNT), self.allowance_count + earned)
        self.allowance_seconds = now
        wait = (1.0 - self.allowance_count) * PACE_SECONDS
        # Rounding can leave the allowance just below one.
        return wait if wait > _ROUNDING_SECONDS else 0.0


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class _Call:
    """One exchange between two node incarnations."""

    node: Node
    sync_state: _SyncState
    other: Node
    server: Peer
    sent: StartSync
    intended: StartSync
    request: SyncRequest

    @property
    def is_cut(self) -> bool:
        """Whether either process has exited."""
        return self.node.core is not self.sync_state.core or self.other.core is not self.server


class Streams:
    """All streams of one fleet.

    `want` queues a node's request. An exchange then passes through `_begin` (rate limit and choice
    of peer), `_exchange` (the request arrives), `_hold` (joins wait for their batch), `_respond`,
    `_receive_response` and `_end`. Either process may exit between any two of these steps.
    """

    introduced: Mapping[NodeId, MemberIdentity]
    """Gossip-only fleets: introductions known to every node from the start."""

    def __init__(
        self, driver: Driver, *, world: World, network: Network, chance: random.Random
    ) -> None:
        self._driver = driver
        self._world = world
        self._network = network
        self._chance = chance
        self._sync_states: dict[int, _SyncState] = {}
        self.introduced = {}

    def begin(self, node: Node) -> None:
        """Reset the sync state of a starting node."""
        now = self._world.now
        sync_state = _SyncState(
            core=node.peer, allowance_seconds=now, patient_until_seconds=now + PATIENCE_SECONDS
        )
        self._sync_states[node.number] = sync_state
        self._world.after(PATIENCE_SECONDS, self._remind, node, sync_state)

    def want(self, node: Node, request: StartSync) -> None:
        """Queue a sync request."""
        sync_state = self._sync_states[node.number]
        running = sync_state.running.get(request.address)
        if running is not None and is_covered_by(running, request):
            return
        held = sync_state.pending.get(request.address)
        if held is None and len(sync_state.pending) >= WANTED_MAX:
            return
        sync_state.pending[request.address] = (
            request if held is None else merge_syncs(held, request)
        )
        self._schedule_next(node, sync_state)

    def want_introductions(
        self, node: Node, address: Address, node_ids: tuple[NodeId, ...]
    ) -> None:
        """Request introductions for a gossip-only node."""
        self._world.after(self._delay(), self._introduce, node, address, node_ids)

    def _schedule_next(
        self, node: Node, sync_state: _SyncState, wait_seconds: float = GATHER_SECONDS
    ) -> None:
        if not sync_state.is_due:
            sync_state.is_due = True
            self._world.after(wait_seconds, self._begin, node, sync_state)

    def _begin(self, node: Node, sync_state: _SyncState) -> None:
        """Start the next queued exchange if the rate and concurrency limits allow."""
        sync_state.is_due = False
        if node.core is not sync_state.core:
            return
        if node.is_paused:
            self._schedule_next(node, sync_state, PACE_SECONDS)
            return
        wait = sync_state.wait_seconds(self._world.now)
        if wait > 0.0:
            self._schedule_next(node, sync_state, wait)
            return
        if len(sync_state.running) >= RUNNING_MAX:
            return
        narrow = partial(_narrowed, node, sync_state.core)
        is_patient = self._world.now < sync_state.patient_until_seconds
        request = pop_next_sync(
            sync_state.pending, sync_state.running, narrow, prefers_full_sync=is_patient
        )
        if request is None:
            return
        sync_state.allowance_count -= 1.0
        sent = replace(request, address=sync_state.nearest(request, self._world.now))
        sync_state.running[sent.address] = sent
        sync_state.idle_since.pop(sent.address, None)
        other = self._driver.by_address.get(sent.address)
        if other is not None and self._is_silent(node, other):
            self._world.after(_SILENCE_SECONDS, self._end, node, sync_state, sent)
        else:
            handshake_seconds = (
                other.work(self._world.now, _HANDSHAKE_WORK) if other is not None else 0.0
            )
            self._world.after(
                self._delay() + handshake_seconds, self._exchange, node, sync_state, sent, request
            )
        if sync_state.pending:
            self._schedule_next(node, sync_state)

    def _remind(self, node: Node, sync_state: _SyncState) -> None:
        if node.core is sync_state.core and sync_state.pending:
            self._schedule_next(node, sync_state)

    def _end(self, node: Node, sync_state: _SyncState, request: StartSync) -> None:
        sync_state.running.pop(request.address, None)
        if node.core is sync_state.core and sync_state.pending:
            self._schedule_next(node, sync_state)

    def _exchange(
        self, node: Node, sync_state: _SyncState, request: StartSync, intended: StartSync
    ) -> None:
        """Send a request. A join may be held for batching."""
        other = self._driver.by_address.get(request.address)
        if node.core is not sync_state.core or other is None or not self._is_open(node, other):
            self._end(node, sync_state, request)
            return
        call = _Call(
            node=node,
            sync_state=sync_state,
            other=other,
            server=other.peer,
            sent=request,
            intended=intended,
            request=_as_sent(sync_state.core.request_for(request)),
        )
        unix_seconds = self._driver.now_unix_seconds
        if call.request.node_ids or not call.server.roster.is_admissible(
            node.chain, now_unix_seconds=unix_seconds
        ):
            self._respond(call, self._admit([call])[0])
            return
        host = self._sync_states[other.number]
        host.joins.append(call)
        self._hold(call, host, host.join_timer.arrive(self._world.now))

    def _hold(self, call: _Call, host: _SyncState, until: float) -> None:
        """Admit and answer the batch of joins once arrivals stop."""
        if call not in host.joins:
            return  # already admitted in a batch
        if call.is_cut:
            host.joins.remove(call)
            self._respond(call, None)
            return
        wait = host.join_timer.wait_seconds(until, self._world.now)
        if wait > 0.0:
            self._world.after(wait, self._hold, call, host, until)
            return
        joins = [join for join in host.joins if not join.is_cut]
        host.joins = [join for join in host.joins if join.is_cut]
        for join, refused in zip(joins, self._admit(joins), strict=True):
            self._respond(join, refused)

    def _respond(self, call: _Call, refused: ValidationRule | None) -> None:
        """Deliver the response unless either process has exited."""
        parts: tuple[bytes, ...] | None = None
        if not call.is_cut and refused is None:
            parts = call.server.sync_response(call.request)
        elif not call.is_cut and refused in _WITHDRAWN:
            parts = call.server.operator_records_response(call.request)
        read_seconds = call.node.work(self._world.now, _RECORD_WORK * len(parts or ()))
        if read_seconds > 0.0:
            self._world.after(read_seconds, self._receive_response, call, parts)
        else:
            self._receive_response(call, parts)

    def _receive_response(self, call: _Call, parts: tuple[bytes, ...] | None) -> None:
        """Finish an exchange after the client has read the response."""
        node = call.node
        sync_state = call.sync_state
        if parts is not None and node.core is sync_state.core:
            self._handle_response(call, (encode_membership_record(call.other.chain), *parts))
            if node.core is sync_state.core:
                sync_state.idle_since[call.sent.address] = self._world.now
                if is_full_sync(call.sent):
                    sync_state.patient_until_seconds = self._world.now
                self._ask_for_the_rest(node, sync_state, call.sent, call.intended)
        self._end(node, sync_state, call.sent)

    def _ask_for_the_rest(
        self, node: Node, sync_state: _SyncState, request: StartSync, intended: StartSync
    ) -> None:
        """Ask the original target for records that the substitute peer lacked."""
        if request.address == intended.address:
            sync_state.avoided = None
            return
        rest = _narrowed(node, sync_state.core, intended)
        if rest is not None:
            sync_state.avoided = request.address
            sync_state.allowance_count += 1.0
            self.want(node, rest)

    def _handle_response(self, call: _Call, parts: tuple[bytes, ...]) -> None:
        """Apply a response and send the records that the server requested."""
        peer = call.sync_state.core
        local = self._driver.local(call.node)
        should_broadcast = bool(call.sent.node_ids)
        effects = peer.merge_records(parts, call.sent.address, local, are_news=should_broadcast)
        self._driver.do(call.node, effects)
        for offer in peer.offers_for(parts):
            if not call.is_cut:
                self._admit([replace(call, request=_as_sent(offer))])

    def _admit(self, calls: Sequence[_Call]) -> list[ValidationRule | None]:
        """Run the server's admission check; return each caller's rejection rule or None."""
        first = calls[0]
        callers = [
            Caller(chain=call.node.chain, address=call.node.address, offered=call.request.offered)
            for call in calls
        ]
        effects, refused = first.server.admit(
            callers,
            self._driver.local(first.other),
            now_unix_seconds=self._driver.now_unix_seconds,
        )
        for call in calls:
            failure = refused.get(call.node.chain)
            if failure is not None and failure.rule not in _WITHDRAWN:
                call.node.effect_log.refusals.append(failure.line)
        self._driver.do(first.other, effects)
        found = (refused.get(call.node.chain) for call in calls)
        return [None if failure is None else failure.rule for failure in found]

    def _introduce(self, node: Node, address: Address, node_ids: tuple[NodeId, ...]) -> None:
        """Exchange both ends' introductions, plus those that the client requested."""
        other = self._driver.by_address.get(address)
        if other is None or other is node or not self._is_open(node, other):
            return
        introductions = {other.node_id: other.introduction}
        for node_id in node_ids or tuple(other.known):
            known = other.known.get(node_id) or self.introduced.get(node_id)
            if known is not None:
                introductions[node_id] = known
        node.known.update(introductions)
        other.known[node.node_id] = node.introduction
        for learner, learned, source in (
            (other, (node.introduction,), node.address),
            (node, tuple(introductions.values()), address),
        ):
            assert learner.gossip is not None
            self._driver.do(
                learner, learner.gossip.trust(learned, source, self._driver.local(learner))
            )

    def _delay(self) -> float:
        return _SHORTEST_SECONDS + _SPAN_SECONDS * self._chance.random()

    def _is_open(self, node: Node, other: Node) -> bool:
        is_way = self._network.is_open(node.address, other.address)
        return other is not node and node.is_running and other.is_running and is_way

    def _is_silent(self, node: Node, other: Node) -> bool:
        """Return whether a connection attempt would time out."""
        if not self._network.is_open(node.address, other.address) or other.is_paused:
            return True
        return other.core is None and not other.is_host_up


def _narrowed(node: Node, peer: Peer, request: StartSync) -> StartSync | None:
    """Return the unsatisfied part of a request; None if empty or self-addressed."""
    return None if request.address == node.address else narrow_sync(request, peer, node.node_id)


def _as_sent(request: SyncRequest) -> SyncRequest:
    """Round-trip a request through the wire format."""
    return decode_request(encode_request(request))
