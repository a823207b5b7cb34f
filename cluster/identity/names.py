"""Encodes node name and rack as a DNS name, so that X.509 name constraints enforce the rack.

Names under ``rack-R.esnode.invalid`` never resolve (RFC 2606).
"""

from cluster.base.errors import Malformed
from cluster.base.ids import NodeName, RackId, parse_node_name, parse_rack

SUFFIX = "esnode.invalid"
_RACK_LABEL = "rack-"


def rack_domain(rack: RackId) -> str:
    """Return the DNS subtree that a rack's invites permit."""
    return f"{_RACK_LABEL}{rack}.{SUFFIX}"


def node_domain(name: NodeName, rack: RackId) -> str:
    """Return a node's subject alternative name."""
    return f"{name}.{rack_domain(rack)}"


def parse_rack_domain(domain: str) -> RackId:
    """Extract the rack from a name constraint, or raise `Malformed`."""
    label = domain.removesuffix(f".{SUFFIX}")
    if label == domain or not label.startswith(_RACK_LABEL):
        raise Malformed("name constraint is not a rack domain")
    return parse_rack(label.removeprefix(_RACK_LABEL))


def parse_node_domain(domain: str) -> tuple[NodeName, RackId]:
    """Extract node name and rack from an alternative name, or raise `Malformed`."""
    inner = domain.removesuffix(f".{SUFFIX}")
    name, dot, label = inner.rpartition(".")
    if inner == domain or not dot or not label.startswith(_RACK_LABEL):
        raise Malformed("alternative name is not a node domain")
    return parse_node_name(name), parse_rack(label.removeprefix(_RACK_LABEL))


def is_in_subtree(name: str, domain: str) -> bool:
    """Whether a DNS name is in a subtree, ignoring case (RFC 5280, section 4.2.1.10).

    A leading dot in `domain` is treated as OpenSSL treats it.
    """
    name = name.lower()
    domain = domain.lower()
    if not domain or name == domain:
        return True
    return name.endswith(domain if domain.startswith(".") else f".{domain}")
