"""Parses the entries of `names_visible_to`: networks, addresses and host names."""

import ipaddress
import re

from esnode.base.inputs.errors import BadValue
from esnode.config.values import parse_text

_HOST_NAME = re.compile(r"(?=.*[a-z])[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63}){0,20}")


def parse_network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    """Return a network, or an address as a network of one; None for any other text."""
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def parse_viewer(value: object) -> str:
    """Return an entry in lower case, or raise `BadValue`."""
    text = parse_text(value).strip().lower().removesuffix(".")
    if parse_network(text) is None and not _HOST_NAME.fullmatch(text):
        raise BadValue(
            "is not a network, an address or a host name; write e.g. 203.0.113.0/24 or "
            "gpus.example.org, without a scheme, a port or a wildcard"
        )
    return text
