"""Limits on inbound peer connections.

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
    """Tracks pending and idle connections, evicting the oldest first."""

    def __init__(
        self,
        limits: PeerConnectionLimits | None = None,
        *,
        is_at_member: Callable[[str], bool] = lambda _host: False,
    ) -> None:
        """`is_at_member` reports whether a member advertises a host."""
        self._limits = limits or PeerConnectionLimits()
        self._is_at_member = is_at_member
        self._waiting: dict[trio.CancelScope, _Caller] = {}
        self._idle: dict[trio.CancelScope, tuple[float, NodeId | None]] = {}
        self._known: Counter[NodeId | None] = Counter()
        self._paces: dict[str, _TokenBucket] = {}
        self._all_strangers = _TokenBucket(self._limits.all_strangers)

    @property
    def count(self) -> int:
        """The number of pending and authenticated connections."""
        return len(self._waiting) + self._known.total()

    @property
    def has_room(self) -> bool:
        """Whether the authenticated pool is less than three quarters full."""
        return 4 * self._known.total() < 3 * self._limits.known_max

    def admits(self, host: str) -> bool:
        """Decide whether a host may start a handshake, evicting another if necessary."""
        caller = self._caller(host)
        if not self._is_in_pace(caller):
            return False
        row = {
            scope: one
            for scope, one in self._waiting.items()
            if one.is_at_member == caller.is_at_member and not scope.cancel_called
        }
        if len(row) < self._limits.waiting_max:
            return True
        networks = Counter(caller.network for caller in row.values())
        crowded, count = networks.most_common(1)[0]
        has_most = count > networks[caller.network] + 1  # + 1 prevents mutual eviction
        latest = caller.since_seconds - self._limits.patience_seconds
        for scope, one in row.items():
            if one.since_seconds <= latest or (has_most and one.network == crowded):
                scope.cancel()
                return True
        return False

    @contextmanager
    def stand(self, host: str, seconds: float) -> Iterator[None]:
        """Hold a handshake slot. Raises `trio.TooSlowError` on timeout or eviction."""
        with trio.fail_after(seconds) as scope:
            self._waiting[scope] = self._caller(host)
            try:
                yield
            finally:
                del self._waiting[scope]

    @contextmanager
    def know(self, node_id: NodeId | None) -> Iterator[bool]:
        """Hold an authenticated slot, yielding whether the connection may stay.

        At the per-node or total limit, the longest-idle connection under that limit is evicted. If
        there is none, the new connection is rejected.
        """
        if self._known[node_id] >= self._limits.known_per_node_max:
            may_stay = self._send_away(node_id)
        else:
            may_stay = self._known.total() < self._limits.known_max or self._send_idle_away()
        self._known[node_id] += 1
        try:
            yield may_stay
        finally:
            self._known[node_id] -= 1
            if not self._known[node_id]:
                del self._known[node_id]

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

    def _is_in_pace(self, caller: _Caller) -> bool:
        """Apply handshake rate limits. Member addresses are exempt from the shared limit."""
        now = caller.since_seconds
        own = self._paces.pop(caller.network, None) or _TokenBucket(self._limits.per_network)
        self._paces[caller.network] = own  # LRU order
        if len(self._paces) > _NETWORKS_MAX:
            del self._paces[next(iter(self._paces))]
        return own.take(now) and (caller.is_at_member or self._all_strangers.take(now))

    def _send_idle_away(self) -> bool:
        latest = trio.current_time() - self._limits.patience_seconds
        for scope, (since, _) in self._idle.items():
            if since <= latest and not scope.cancel_called:
                scope.cancel()
                return True
        return False

    def _send_away(self, node_id: NodeId | None) -> bool:
        for scope, (_, other_id) in self._idle.items():
            if other_id == node_id and not scope.cancel_called:
                scope.cancel()
                return True
        return False


class MemberHosts:
    """A lazily refreshed set of the hosts that members advertise."""

    def __init__(self, places: Callable[[], Iterable[Address]]) -> None:
        """`places` returns all member addresses."""
        self._places = places
        self._hosts: frozenset[str] = frozenset()
        self._until_seconds = -math.inf

    def __call__(self, host: str) -> bool:
        """Whether a member advertises this host."""
        now = trio.current_time()
        if now >= self._until_seconds:
            self._until_seconds = now + _HOSTS_SECONDS
            self._hosts = frozenset(
                address.rpartition(":")[0].strip("[]") for address in self._places()
            )
        return host in self._hosts


class _TokenBucket:
    """A token bucket."""

    __slots__ = ("_at_seconds", "_left_count", "_pace")

    def __init__(self, pace: HandshakeRate) -> None:
        self._pace = pace
        self._left_count = pace.burst_count
        self._at_seconds = 0.0

    def take(self, now: float) -> bool:
        """Consume a token if available."""
        earned = (now - self._at_seconds) * self._pace.per_second
        self._left_count = min(self._pace.burst_count, self._left_count + earned)
        self._at_seconds = now
        if self._left_count < 1.0:
            return False
        self._left_count -= 1.0
        return True


def network_of(host: str) -> str:
    """Return the rate limiting key: the IPv4 address or the IPv6 /64."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if address.version == 4:
        return host
    return str(ipaddress.IPv6Network((int(address), _IPV6_NETWORK_BITS), strict=False))
