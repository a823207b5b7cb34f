"""Conversion between HOST:PORT strings and socket addresses, without name resolution.

Gossip compares addresses as strings, so they are canonical: IPv4-mapped addresses are written as
IPv4, and IPv6 addresses are compressed and bracketed.
"""

import ipaddress
import re
import socket
from typing import TypeAlias

from cluster.base.errors import Malformed
from cluster.gossip.messages import Address

SocketAddress: TypeAlias = tuple[str, int] | tuple[str, int, int, int]
"""An IPv4 or IPv6 address tuple of the `socket` module."""

_HOST_PORT = re.compile(r"(?:\[(?P<bracketed>[^\[\]]+)\]|(?P<host>[^\[\]:]+)):(?P<port>[0-9]{1,5})")
_IPV4_MAPPED_PREFIX = "::ffff:"


def split_address(text: str) -> tuple[str, int]:
    """Split HOST:PORT, removing IPv6 brackets, or raise `Malformed`."""
    match = _HOST_PORT.fullmatch(text)
    if match is None or int(match["port"]) > 65_535:
        shown = text if len(text) <= 60 else text[:57] + "..."
        raise Malformed(f"{shown!r} is not HOST:PORT, e.g. 10.0.0.17:7947 or [fd00::17]:7947")
    return match["bracketed"] or match["host"], int(match["port"])


def join_address(host: str, port: int) -> Address:
    """Format a canonical HOST:PORT. Host names are left unchanged."""
    if host.startswith(_IPV4_MAPPED_PREFIX) and "." in host:
        host = host.removeprefix(_IPV4_MAPPED_PREFIX)
    if ":" in host:
        try:
            host = f"[{ipaddress.IPv6Address(host)}]"
        except ValueError:
            host = f"[{host}]"
    return Address(f"{host}:{port}")


def is_ip(host: str) -> bool:
    """Whether `host` is an IP address literal."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def one_host(host: str) -> str | None:
    """Return `host` if it is a specific IP address; None for a wildcard or a name."""
    return host if is_ip(host) and not ipaddress.ip_address(host).is_unspecified else None


def read_socket_address(address: SocketAddress) -> Address:
    """Format a socket address, keeping any IPv6 scope ID."""
    host = address[0]
    port = address[1]
    scope_id = address[3] if len(address) == 4 else 0
    if scope_id and "%" not in host:
        host = f"{host}%{scope_id}"
    return join_address(host, port)


def to_socket_address(address: Address, family: int) -> SocketAddress | None:
    """Convert an address for a socket family; None for a host name or an unusable address."""
    try:
        host, port = split_address(address)
        bare_host, _, scope_id = host.partition("%")
        ip = ipaddress.ip_address(bare_host)
    except ValueError, Malformed:
        return None
    if port == 0:
        return None
    if family == socket.AF_INET:
        return (bare_host, port) if ip.version == 4 else None
    if ip.version == 4:
        return (f"{_IPV4_MAPPED_PREFIX}{ip}", port, 0, 0)
    if scope_id and not scope_id.isdecimal():
        return None
    return (str(ip), port, 0, int(scope_id or 0))
