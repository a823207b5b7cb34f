"""The default port of cluster traffic. Imported by `esnode --help`: keep imports light."""

import re

from esnode.config import values

CLUSTER_PORT = 7947


def with_cluster_port(address: str) -> str:
    """Add the default port to a host. Return anything else unchanged, for the caller to check."""
    host = address.strip()
    if re.fullmatch(r"\[[^\[\]]+\]|[\w.-]+", host) and not host.isdecimal():
        return f"{host}:{CLUSTER_PORT}"
    # Without brackets, the end of fd00::1:7947 could be a port or a part of the address.
    head, _, last_group = host.rpartition(":")
    if _is_ipv6(host) and not (last_group.isdecimal() and _is_ipv6(head)):
        return f"[{host}]:{CLUSTER_PORT}"
    return address


def parse_seed_setting(value: object) -> str:
    """Parse an entry of `cluster_seeds`."""
    return with_cluster_port(values.parse_text(value))


def _is_ipv6(text: str) -> bool:
    import ipaddress

    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True
