"""On-demand status RPCs, answered with one report per node from the responder's view.

A command such as a status query asks one node, the *responder*, what it knows about the members.
This module has the format of the answer. Ages are sent in tenths of a second.
"""

from dataclasses import field

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass

_FORMAT = 1
_TENTHS = 10
STATUS_CHARACTERS_MAX = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport:
    """One node as seen by the responder, which reports itself first."""

    node_id: NodeId
    status: str
    status_age_seconds: float | None = None
    contact_age_seconds: float | None = None
    state: bytes | None = field(repr=False, default=None)
    """The encoded gossip state; see `wire.decode_node_state`."""
    state_age_seconds: float | None = None
    view_digest: int | None = None
    """The responder's membership digest; set in its own report."""


def encode_report(report: NodeReport) -> bytes:
    """Encode a node report."""
    return encode_document(
        (
            _FORMAT,
            bytes(report.node_id),
            report.status,
            _encode_age(report.status_age_seconds),
            _encode_age(report.contact_age_seconds),
            report.state,
            _encode_age(report.state_age_seconds),
            report.view_digest,
        )
    )


def decode_report(part: bytes) -> NodeReport:
    """Decode a node report, or raise `Malformed`."""
    match decode_document(part):
        case (
            1,
            bytes() as node_id,
            str() as status,
            status_age,
            contact_age,
            state,
            state_age,
            digest,
            *_,
        ):
            is_text = len(status) <= STATUS_CHARACTERS_MAX and status.isprintable()
            if not is_text or not (state is None or isinstance(state, bytes)):
                raise Malformed("node report has an invalid status or state")
            return NodeReport(
                node_id=NodeId.from_wire(node_id),
                status=status,
                status_age_seconds=_read_age(status_age),
                contact_age_seconds=_read_age(contact_age),
                state=state,
                state_age_seconds=_read_age(state_age),
                view_digest=digest if isinstance(digest, int) else None,
            )
        case _:
            raise Malformed("not a node report")


def _encode_age(seconds: float | None) -> int | None:
    return None if seconds is None else max(0, round(seconds * _TENTHS))


def _read_age(value: Value) -> float | None:
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        raise Malformed("node report has an invalid age")
    return value / _TENTHS
