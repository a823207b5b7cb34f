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

_WRITTEN = re.compile(r"(?:\[([^\[\]]+)\]|([^\[\]:]+)):([0-9]{1,5})")
_MAPPED = "::ffff:"


def split_address(text: str) -> tuple[str, int]:
    """Split HOST:PORT, removing IPv6 brackets, or raise `Malformed`."""
    match = _WRITTEN.fullmatch(text)
    port = int(match.group(3)) if match else 65_536
    if match is None or port > 65_535:
        shown = text if len(text) <= 60 else text[:57] + "..."
        raise Malformed(f"{shown!r} is not HOST:PORT, e.g. 10.0.0.17:7947 or [fd00::17]:7947")
    return match.group(1) or match.group(2), port


def join_address(host: str, port: int) -> Address:
    """Format a canonical HOST:PORT. Host names are left unchanged."""
    if host.startswith(_MAPPED) and "." in host:
        host = host.removeprefix(_MAPPED)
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


def read_socket_address(where: SocketAddress) -> Address:
    """Format a socket address, keeping any IPv6 scope ID."""
    host = where[0]
    port = where[1]
    if len(where) == 4 and where[3] and "%" not in host:
        host = f"{host}%{where[3]}"
    return join_address(host, port)


def to_socket_address(address: Address, family: int) -> SocketAddress | None:
    """Convert an address for a socket family; None for a host name or an unusable address."""
    try:
        host, port = split_address(address)
        plain, _, link = host.partition("%")
        ip = ipaddress.ip_address(plain)
    except ValueError:
        return None
    except Malformed:
        return None
    if port == 0:
        return None
    if family == socket.AF_INET:
        return (plain, port) if ip.version == 4 else None
    if ip.version == 4:
        return (f"{_MAPPED}{ip}", port, 0, 0)
    if link and not link.isdecimal():
        return None
    return (str(ip), port, 0, int(link or 0))
