"""The operator record that distributes an efficiency profile."""

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.identity.operator_records import OpaqueCommand

KIND = "efficiency-profile"
TEXT_BYTES_MAX = 15 * 1024
"""Leaves room for the name within the size limit of a record."""


def encode_profile_record(name: str, text: str) -> OpaqueCommand:
    """Encode a profile's source text. Empty text deletes the profile."""
    return OpaqueCommand(kind=KIND, body=encode_document((1, name, text.encode())))


def decode_profile_record(body: bytes) -> tuple[str, str]:
    """Return the profile's name and text, or raise `Malformed`."""
    match decode_document(body):
        case (1, str() as name, bytes() as text) if name.isprintable():
            return name, text.decode(errors="replace")
        case _:
            raise Malformed("unsupported format; upgrade this agent")


def describe_profile_record(body: bytes) -> str:
    """Describe a record for events and logs."""
    try:
        name, text = decode_profile_record(body)
    except Malformed as error:
        return f"{KIND} ignored ({error})"
    return f"efficiency profile {name} was {'applied' if text else 'deleted'}"
