"""Name resolution and detection of the advertised address, both of which can change at runtime.

The *advertised* address is the one that this node tells its peers to use. It can differ from the
*bound* address, which may be a wildcard. *Seeds* are the configured addresses of other members.
"""

import ipaddress
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

import trio

from cluster.base.errors import Malformed
from cluster.gossip.messages import Address
from cluster.transport.addresses import join_address, split_address, to_socket_address

LookUp: TypeAlias = Callable[[Sequence[str]], Awaitable[tuple[Address, ...]]]
"""Resolves HOST:PORT strings to addresses."""

LOOKUP_SECONDS = 5.0
_OBSERVED_MAX = 16
ADDRESSES_PER_NAME_MAX = 8
_LOOPBACK_NAMES = ("localhost", "ip6-localhost")
_PROBES = (Address("192.0.2.1:9"), Address("[2001:db8::1]:9"))
"""Documentation addresses (RFC 5737, RFC 3849), used only for route lookups."""


async def look_up(names: Sequence[str]) -> tuple[Address, ...]:
    """Resolve HOST:PORT strings, skipping names that fail."""
    addresses: dict[Address, None] = {}
    for name in names:
        try:
            host, port = split_address(name)
        except Malformed:
            continue
        for address in await _addresses(host):
            addresses[join_address(address, port)] = None
    return tuple(addresses)


async def _addresses(host: str) -> tuple[str, ...]:
    if _is_ip(host):
        return (host,)
    answers: list[tuple[object, object, object, str, tuple[object, ...]]] = []
    with trio.move_on_after(LOOKUP_SECONDS):
        try:
            answers = list(await trio.socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM))
        except OSError, UnicodeError:
            return ()
    hosts = dict.fromkeys(str(socket_address[0]) for *_, socket_address in answers)
    return tuple(hosts)[:ADDRESSES_PER_NAME_MAX]


def own_address(bound: Address, advertised: Address | None, seeds: Sequence[Address]) -> Address:
    """Choose the address to advertise, among families that the socket supports.

    In order: the configured address, a specific bind address, the source of the route to a seed,
    the source of the default route, any interface address, loopback.
    """
    if advertised is not None:
        return advertised
    host, port = split_address(bound)
    if not ipaddress.ip_address(host.partition("%")[0]).is_unspecified:
        return bound
    # A loopback seed with this port is this node, whose own name often resolves to loopback.
    others = [
        seed
        for seed in sorted(seeds, key=is_loopback)
        if seed != bound and not (is_loopback(seed) and split_address(seed)[1] == port)
    ]
    for seed in (*others, *_PROBES):
        if not is_served(seed, bound):
            continue
        target, _ = split_address(seed)
        source = _source_towards(target)
        if source is not None:
            return join_address(source, port)
    addresses = (
        join_address(candidate, port) for candidate in (*_interface_addresses(), "127.0.0.1")
    )
    return next(candidate for candidate in addresses if is_served(candidate, bound))


def is_loopback(address: Address) -> bool:
    """Whether HOST:PORT leads to the machine that uses it, as loopback and wildcard hosts do."""
    host = split_address(address)[0].partition("%")[0]
    if not _is_ip(host):
        return False
    ip = ipaddress.ip_address(host)
    return ip.is_loopback or ip.is_unspecified


def is_served(address: Address, bound: Address) -> bool:
    """Whether a socket bound to `bound` supports an address. IPv6 sockets are dual-stack."""
    family = socket.AF_INET6 if ":" in split_address(bound)[0] else socket.AF_INET
    return to_socket_address(address, family) is not None


class AdvertisedAddress:
    """Tracks the advertised address, configured or detected."""

    def __init__(self, bound: Address, wanted: str | None, *, find: LookUp = look_up) -> None:
        """`wanted` is HOST or HOST:PORT; the port defaults to the bound port."""
        self._resolver = find
        self._bound = bound
        if wanted is not None and not _has_port(wanted):
            wanted = _with_port(wanted, bound)
        self._configured = wanted
        self._latest: Address | None = None
        self.error: str | None = None
        """Why the configured address is currently unusable, if it is."""

    async def find(self, seeds: Sequence[Address]) -> Address:
        """Resolve the advertised address.

        The previous address is kept if resolution fails or still includes it, in any order.
        """
        if self._configured is None:
            address = own_address(self._bound, None, seeds)
            self.error = _ipv6_only_error(self._bound) if is_loopback(address) else None
            return address

        resolved = await self._resolver((self._configured,))
        addresses = tuple(address for address in resolved if is_served(address, self._bound))
        self.error = None
        host, _ = split_address(self._configured)
        # A host name can resolve to a loopback address, which no peer could reach. Accept such an
        # address only if the configuration asks for loopback explicitly.
        if addresses and host not in _LOOPBACK_NAMES and not _is_loopback_ip(host):
            reachable = tuple(address for address in addresses if not is_loopback(address))
            addresses = reachable or self._detect(seeds)
        if addresses and self._latest not in addresses:
            self._latest = addresses[0]

        if not resolved:
            self.error = f"cluster_advertise: {self._configured} is not found; check the name"
        elif not addresses:
            self.error = (
                f"cluster_advertise: {self._configured} has no IPv4 address, but cluster_bind is "
                "IPv4 only; bind [::] for both families"
            )
        return own_address(self._bound, self._latest, seeds)

    def _detect(self, seeds: Sequence[Address]) -> tuple[Address]:
        """Replace a name that resolves to loopback, as Debian's /etc/hosts does with its own."""
        assert self._configured is not None
        host, _ = split_address(own_address(self._bound, None, seeds))
        _, port = split_address(self._configured)
        address = join_address(host, port)
        if is_loopback(address):
            self.error = (
                f"cluster_advertise: {self._configured} is a loopback address on this machine, so "
                "other machines cannot reach it; set an IP address, or correct /etc/hosts"
            )
        return (address,)


class ObservedAddresses:
    """Tracks this node's source address as seen by peers."""

    def __init__(self) -> None:
        self._hosts: dict[Address, str] = {}
        """By peer, oldest first."""

    def note(self, peer: Address, seen: Address) -> None:
        """Record the source address that a peer observed."""
        try:
            host, _ = split_address(seen)
        except Malformed:
            return
        self._hosts.pop(peer, None)
        self._hosts[peer] = host
        if len(self._hosts) > _OBSERVED_MAX:
            self._hosts.pop(next(iter(self._hosts)))

    def elsewhere(self, announced: Address) -> str | None:
        """Return the most commonly observed host, if it differs from the advertised one."""
        own_host, _ = split_address(announced)
        if not self._hosts:
            return None
        [(observed, _)] = Counter(self._hosts.values()).most_common(1)
        if observed == own_host:
            return None
        is_unreachable = is_loopback(announced) and not _is_loopback_ip(observed)
        if not is_unreachable and is_own_host(observed) and is_own_host(own_host):
            return None  # a multihomed host's source address depends on the route
        return observed


def is_own_host(host: str) -> bool:
    """Whether the address belongs to this machine, which rules out NAT."""
    if not _is_ip(host):
        return False
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError, UnicodeError:  # the scope ID after `%` is untrusted
            return False
    return True


def _has_port(text: str) -> bool:
    try:
        split_address(text)
    except Malformed:
        return False
    return True


def _with_port(host: str, bound: Address) -> str:
    return join_address(host.strip("[]"), split_address(bound)[1])


def _source_towards(host: str) -> str | None:
    """Return the local source address of the route to `host`."""
    bare_host = host.partition("%")[0]
    if not _is_ip(bare_host):
        return None
    family = socket.AF_INET6 if ":" in bare_host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((bare_host, 9))  # nothing is sent: the kernel only chooses a route
            return str(probe.getsockname()[0])
        except OSError:
            return None


def _interface_addresses() -> list[str]:
    """Return the addresses that other machines may reach, IPv4 first."""
    import psutil  # rarely needed, and slow to import

    entries = [entry for addresses in psutil.net_if_addrs().values() for entry in addresses]
    hosts = (
        entry.address for entry in entries if entry.family in (socket.AF_INET, socket.AF_INET6)
    )
    # An IPv6 address with a scope is valid on one link only.
    usable = (host for host in hosts if "%" not in host and not _is_loopback_ip(host))
    return sorted(usable, key=lambda host: ":" in host)


def _ipv6_only_error(bound: Address) -> str | None:
    """Explain a wildcard IPv4 address on a machine that peers can reach only through IPv6."""
    host, port = split_address(bound)
    if host != "0.0.0.0":
        return None
    addresses = _interface_addresses()
    if not addresses or not all(":" in address for address in addresses):
        return None
    return (
        "this machine has only IPv6 addresses, but cluster_bind is IPv4 only; "
        f'set cluster_bind = "[::]:{port}" and restart the agent'
    )


def _is_loopback_ip(host: str) -> bool:
    return _is_ip(host) and ipaddress.ip_address(host.partition("%")[0]).is_loopback


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True
