"""Callers: how long each may hold a place that others want, and how many may knock.

Its own file because it is what others can cost a node's streams. The rules:

1. Whoever has not said yet who it is waits in one of two rows: one for addresses where members are,
   one for all others. So strangers take no place from a member.
2. While there is room in a row, a caller has the whole time of a handshake. Once there is none, the
   next takes the place of one that has been silent for a while, or of one from the network that
   has most of them: a single network may fill a row, as a mass join behind one address does, but
   keeps nobody else out.
3. A handshake costs both ends. So many in a second are begun for one network, and for all that are
   no member's together.
4. Whoever has said who it is has a place of its own; each node a few, from however many addresses
   it calls. One that is idle gives it to the next of them, never to a stranger.

It must not know sockets, nor what is said.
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
"""What a single machine commonly has. Source: RFC 4291, section 2.5.4."""
_NETWORKS_MAX = 4096
_HOSTS_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """So many in a moment, and so many a second in the long run."""

    burst_count: float
    per_second: float


@dataclass(frozen=True, slots=True, kw_only=True)
class DoorstepLimits:
    """How many callers, and how often."""

    known_max: int = 256
    """A crowd that joins through one member waits there together."""
    known_per_node_max: int = 8
    """From wherever it calls; a node needs one, and a few while the network cuts some."""
    waiting_max: int = 256
    """In each row."""
    patience_seconds: float = 1.0
    """For a handshake where others want the place; a hundred times what an idle machine needs."""
    per_network: Pace = Pace(burst_count=500.0, per_second=20.0)
    """Some hundreds that join behind one address are let in at once."""
    all_strangers: Pace = Pace(burst_count=1000.0, per_second=50.0)
    """A handshake takes 2 ms of a processor here: a tenth of one, in the long run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Caller:
    network: str
    is_at_member: bool
    since_seconds: float


class Doorstep:
    """Who is waiting to be known, and who is known and asks nothing; the earliest first."""

    def __init__(
        self,
        limits: DoorstepLimits | None = None,
        *,
        is_at_member: Callable[[str], bool] = lambda _host: False,
    ) -> None:
        """`is_at_member` tells whether a member says that it is at a host."""
        self._limits = limits or DoorstepLimits()
        self._is_at_member = is_at_member
        self._waiting: dict[trio.CancelScope, _Caller] = {}
        self._idle: dict[trio.CancelScope, tuple[float, NodeId | None]] = {}
        self._known: Counter[NodeId | None] = Counter()
        self._paces: dict[str, _Allowance] = {}
        self._all_strangers = _Allowance(self._limits.all_strangers)

    @property
    def count(self) -> int:
        """How many have a place."""
        return len(self._waiting) + self._known.total()

    @property
    def has_room(self) -> bool:
        """Whether many more may come without anybody being turned away."""
        return 4 * self._known.total() < 3 * self._limits.known_max

    def admits(self, host: str) -> bool:
        """Whether a caller from this host may say who it is, perhaps in the place of another."""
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
        networks = Counter(one.network for one in row.values())
        crowded, count = networks.most_common(1)[0]
        has_most = count > networks[caller.network] + 1  # else two would take turns
        latest = caller.since_seconds - self._limits.patience_seconds
        for scope, one in row.items():
            if one.since_seconds <= latest or (has_most and one.network == crowded):
                scope.cancel()
                return True
        return False

    @contextmanager
    def stand(self, host: str, seconds: float) -> Iterator[None]:
        """Somebody from this host says who it is.

        Raises:
            TooSlowError: not within the time, or not soon enough for those who came later.
        """
        with trio.fail_after(seconds) as scope:
            self._waiting[scope] = self._caller(host)
            try:
                yield
            finally:
                del self._waiting[scope]

    @contextmanager
    def know(self, node_id: NodeId | None) -> Iterator[bool]:
        """A caller has said who it is; whether it may stay.

        Beyond its places, a node loses the connection that it has left idle longest; if it uses
        all of them, the new one may not stay. Beyond all places, who has been idle longest goes.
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
        """A known caller has no question; left early once the time is over or others want in."""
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
        """Members are not held up by what strangers have used."""
        now = caller.since_seconds
        own = self._paces.pop(caller.network, None) or _Allowance(self._limits.per_network)
        self._paces[caller.network] = own  # the latest last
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
        for scope, (_, one) in self._idle.items():
            if one == node_id and not scope.cancel_called:
                scope.cancel()
                return True
        return False


class MemberHosts:
    """Whether a member says that it is at a host; read anew only where somebody has called."""

    def __init__(self, places: Callable[[], Iterable[Address]]) -> None:
        """`places` tells where all members are."""
        self._places = places
        self._hosts: frozenset[str] = frozenset()
        self._until_seconds = -math.inf

    def __call__(self, host: str) -> bool:
        """Whether one is there."""
        now = trio.current_time()
        if now >= self._until_seconds:
            self._until_seconds = now + _HOSTS_SECONDS
            self._hosts = frozenset(one.rpartition(":")[0].strip("[]") for one in self._places())
        return host in self._hosts


class _Allowance:
    """What is left of a pace."""

    __slots__ = ("_at_seconds", "_left_count", "_pace")

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._left_count = pace.burst_count
        self._at_seconds = 0.0

    def take(self, now: float) -> bool:
        """One more, if there is one."""
        earned = (now - self._at_seconds) * self._pace.per_second
        self._left_count = min(self._pace.burst_count, self._left_count + earned)
        self._at_seconds = now
        if self._left_count < 1.0:
            return False
        self._left_count -= 1.0
        return True


def network_of(host: str) -> str:
    """What counts as one source: an IPv4 address, or the IPv6 network that one machine has."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if address.version == 4:
        return host
    return str(ipaddress.IPv6Network((int(address), _IPV6_NETWORK_BITS), strict=False))
