"""Limits on inbound peer connections.

A TLS handshake costs CPU time before the caller is authenticated, so a flood of connections could
keep members out. A *pool* is a bounded set of connections, and a *network* is one IPv4 address or
one IPv6 /64. The rules are:

1. Handshakes from member addresses and from other addresses use separate pools.
2. In a full pool, a new connection evicts a stalled one or one from the network with the most. One
  network can fill a pool, as in a mass join behind NAT, but cannot lock others out.
3. Handshakes are rate-limited per network and across all non-member addresses.
4. Authenticated connections have their own pool and a per-node limit. Only another authenticated
  connection can evict an idle one.
"""

import ipaddress
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address

_IPV6_NETWORK_BITS = 64
"""The prefix commonly assigned to one machine (RFC 4291, section 2.5.4)."""
_NETWORKS_MAX = 4096
_HOSTS_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class HandshakeRate:
    """A token bucket's burst size and refill rate."""

    burst_count: float
    per_second: float


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerConnectionLimits:
    """Connection count and handshake rate limits."""

    known_max: int = 256
    """Authenticated connections; must accommodate a join batch."""
    known_per_node_max: int = 8
    """Across all source addresses. A node needs one, plus spares for broken connections."""
    waiting_max: int = 256
    """Pending handshakes per pool."""
    patience_seconds: float = 1.0
    """Age at which a handshake can be evicted; 100 times its duration on an idle machine."""
    per_network: HandshakeRate = HandshakeRate(burst_count=500.0, per_second=20.0)
    """Allows hundreds of simultaneous joins from behind one address."""
    all_strangers: HandshakeRate = HandshakeRate(burst_count=1000.0, per_second=50.0)
    """At 2 ms of CPU per handshake, a sustained 10% of a core."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Caller:
    network: str
    is_at_member: bool
    since_seconds: float


class ConnectionLimiter:
    """Tracks pending and idle connections, evicting the oldest first.

    A connection passes `admits`, holds a handshake slot, and then an authenticated slot, within
    which it is `idle` between requests. Each wait is a cancel scope, and cancelling that scope
    evicts the connection.
    """

    def __init__(
        self,
        limits: PeerConnectionLimits | None = None,
        *,
        is_at_member: Callable[[str], bool] = lambda _host: False,
    ) -> None:
        """`is_at_member` reports whether a member advertises a host."""
        self._limits = limits or PeerConnectionLimits()
        self._is_at_member = is_at_member
        self._handshakes: dict[trio.CancelScope, _Caller] = {}
        self._idle: dict[trio.CancelScope, tuple[float, NodeId | None]] = {}
        self._authenticated: Counter[NodeId | None] = Counter()
        self._network_buckets: dict[str, _TokenBucket] = {}
        self._non_member_bucket = _TokenBucket(self._limits.all_strangers)

    @property
    def count(self) -> int:
        """The number of pending and authenticated connections."""
        return len(self._handshakes) + self._authenticated.total()

    @property
    def has_room(self) -> bool:
        """Whether the authenticated pool is less than three quarters full."""
        return 4 * self._authenticated.total() < 3 * self._limits.known_max

    def admits(self, host: str) -> bool:
        """Decide whether a host may start a handshake, evicting another if necessary."""
        caller = self._caller(host)
        if not self._is_within_rate(caller):
            return False
        pool = {
            scope: other
            for scope, other in self._handshakes.items()
            if other.is_at_member == caller.is_at_member and not scope.cancel_called
        }
        if len(pool) < self._limits.waiting_max:
            return True
        counts = Counter(other.network for other in pool.values())

        # The pool is full. Evict the first handshake that has stalled, or that belongs to a network
        # which takes more than its part of the pool.
        [(busiest_network, busiest_count)] = counts.most_common(1)
        # The margin of one keeps two networks from evicting each other in turn.
        is_crowding = busiest_count > counts[caller.network] + 1
        stalled_before = caller.since_seconds - self._limits.patience_seconds
        for scope, other in pool.items():
            is_stalled = other.since_seconds <= stalled_before
            if is_stalled or (is_crowding and other.network == busiest_network):
                scope.cancel()
                return True
        return False

    @contextmanager
    def handshake_slot(self, host: str, seconds: float) -> Iterator[None]:
        """Hold a handshake slot. Raises `trio.TooSlowError` on timeout or eviction."""
        with trio.fail_after(seconds) as scope:
            self._handshakes[scope] = self._caller(host)
            try:
                yield
            finally:
                del self._handshakes[scope]

    @contextmanager
    def authenticated_slot(self, node_id: NodeId | None) -> Iterator[bool]:
        """Hold an authenticated slot, yielding whether the connection may stay.

        At the per-node or total limit, the longest-idle connection under that limit is evicted. If
        there is none, the new connection is rejected.
        """
        if self._authenticated[node_id] >= self._limits.known_per_node_max:
            may_stay = self._evict_idle_of(node_id)
        else:
            may_stay = (
                self._authenticated.total() < self._limits.known_max or self._evict_any_idle()
            )
        self._authenticated[node_id] += 1
        try:
            yield may_stay
        finally:
            self._authenticated[node_id] -= 1
            if not self._authenticated[node_id]:
                del self._authenticated[node_id]

    @contextmanager
    def idle(self, node_id: NodeId | None, seconds: float) -> Iterator[None]:
        """Mark a connection idle. The block exits early on timeout or eviction."""
        with trio.move_on_after(seconds) as scope:
            self._idle[scope] = trio.current_time(), node_id
            try:
                yield
            finally:
                del self._idle[scope]

    def _caller(self, host: str) -> _Caller:
        return _Caller(
            network=network_of(host),
            is_at_member=self._is_at_member(host),
            since_seconds=trio.current_time(),
        )

    def _is_within_rate(self, caller: _Caller) -> bool:
        """Apply handshake rate limits. Member addresses are exempt from the shared limit."""
        now = caller.since_seconds
        bucket = self._network_buckets.pop(caller.network, None) or _TokenBucket(
            self._limits.per_network
        )
        self._network_buckets[caller.network] = bucket  # LRU order
        if len(self._network_buckets) > _NETWORKS_MAX:
            del self._network_buckets[next(iter(self._network_buckets))]
        return bucket.take(now) and (caller.is_at_member or self._non_member_bucket.take(now))

    def _evict_any_idle(self) -> bool:
        idle_before = trio.current_time() - self._limits.patience_seconds
        for scope, (since, _) in self._idle.items():
            if since <= idle_before and not scope.cancel_called:
                scope.cancel()
                return True
        return False

    def _evict_idle_of(self, node_id: NodeId | None) -> bool:
        for scope, (_, other_id) in self._idle.items():
            if other_id == node_id and not scope.cancel_called:
                scope.cancel()
                return True
        return False


class MemberHosts:
    """A lazily refreshed set of the hosts that members advertise."""

    def __init__(self, addresses: Callable[[], Iterable[Address]]) -> None:
        """`addresses` returns all member addresses."""
        self._addresses = addresses
        self._hosts: frozenset[str] = frozenset()
        self._until_seconds = -math.inf

    def __call__(self, host: str) -> bool:
        """Whether a member advertises this host."""
        now = trio.current_time()
        if now >= self._until_seconds:
            self._until_seconds = now + _HOSTS_SECONDS
            self._hosts = frozenset(
                address.rpartition(":")[0].strip("[]") for address in self._addresses()
            )
        return host in self._hosts


class _TokenBucket:
    """A token bucket."""

    __slots__ = ("_rate", "_refilled_seconds", "_tokens")

    def __init__(self, rate: HandshakeRate) -> None:
        self._rate = rate
        self._tokens = rate.burst_count
        self._refilled_seconds = 0.0

    def take(self, now: float) -> bool:
        """Consume a token if available."""
        earned = (now - self._refilled_seconds) * self._rate.per_second
        self._tokens = min(self._rate.burst_count, self._tokens + earned)
        self._refilled_seconds = now
        if self._tokens < 1.0:
            return False
        self._tokens -= 1.0
        return True


def network_of(host: str) -> str:
    """Return the rate limiting key: the IPv4 address or the IPv6 /64."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if address.version == 4:
        return host
    return str(ipaddress.IPv6Network((int(address), _IPV6_NETWORK_BITS), strict=False))
