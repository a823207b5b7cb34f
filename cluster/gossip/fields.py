"""Field readers for gossip messages and statements. Invalid values raise `DecodeError`."""

from collections.abc import Sequence

from cluster.base.codec import Value, decode_document
from cluster.base.errors import Malformed
from cluster.base.fields import DecodeError, read_number, read_text
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.gossip.messages import Address, Version

ADDRESS_CHARACTERS_MAX = 262
"""The longest DNS name, brackets, a colon and a port."""

Fields = Sequence[Value]


def read_body(body: bytes, count: int) -> Fields:
    """Decode the first `count` fields of a statement body."""
    try:
        return take(decode_document(body), count)
    except DecodeError:
        raise
    except Malformed as error:
        raise DecodeError(str(error)) from None


def take(fields: Fields, count: int, *defaults: Value) -> Fields:
    """Return `count` fields, ignoring extra ones and filling missing ones from `defaults`."""
    missing = max(0, count - len(fields))
    if missing > len(defaults):
        raise DecodeError(f"expected {count} fields, got {len(fields)}")
    return (*fields[:count], *defaults[len(defaults) - missing :])


def read_address(value: Value) -> Address:
    """Read a HOST:PORT string, checking only its length."""
    text = read_text(value)
    if not text or len(text) > ADDRESS_CHARACTERS_MAX:
        raise DecodeError("not an address")
    return Address(text)


def read_node_id(value: Value) -> NodeId:
    """Read a node ID."""
    if not isinstance(value, bytes) or len(value) != KEY_ID_BYTES:
        raise DecodeError("not a node id")
    return NodeId(value)


def read_version(epoch: Value, sequence: Value) -> Version:
    """Read a version from its epoch and sequence number."""
    return Version(epoch=read_number(epoch), sequence=read_number(sequence))
