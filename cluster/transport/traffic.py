"""Datagram counters, classified by the first message.

Inbound traffic is counted before authentication, so the set of classes is fixed.
"""

from collections import Counter
from dataclasses import field
from typing import Final

from cluster.base.structs import dataclass

OTHER: Final = "other"
"""The class of unrecognized datagrams."""

_TAG_OFFSET = 54
"""Envelope (49), payload head (2), length of the message (2), head of its array (1).
Layout: `docs/internals/protocol.md`."""
_STATEMENT_TAG = 11
_BYTES_LENGTHS = {0xC4: 1, 0xC5: 2}
"""Widths of the length fields of msgpack bin 8 and bin 16."""

_BY_TAG = {
    1: "probe",
    2: "probe",
    3: "probe",
    4: "probe",
    5: "probe",
    6: "reconciliation",
    7: "reconciliation",
    8: "reconciliation",
    9: "operator",
    10: "application",
}
"""Traffic classes by the message's tag in `cluster.gossip.wire`."""
_BY_KIND = {1: "member", 2: "state", 3: "summary", 4: "claim", 5: "claim", 6: "member"}
"""Traffic classes of statements, by `StatementKind`."""

CLASSES: Final = tuple(sorted({*_BY_TAG.values(), *_BY_KIND.values(), OTHER}))


def class_of(datagram: bytes) -> str:
    """Return a datagram's traffic class."""
    if len(datagram) <= _TAG_OFFSET:
        return OTHER
    tag = datagram[_TAG_OFFSET]
    if tag != _STATEMENT_TAG:
        return _BY_TAG.get(tag, OTHER)
    # The statement is a msgpack byte string: a marker, a length, and then the statement's kind.
    # Slices, unlike indexes, are safe on a truncated datagram.
    marker = int.from_bytes(datagram[_TAG_OFFSET + 1 : _TAG_OFFSET + 2])
    length_width = _BYTES_LENGTHS.get(marker)
    if length_width is None:
        return OTHER
    kind_offset = _TAG_OFFSET + 2 + length_width
    return _BY_KIND.get(int.from_bytes(datagram[kind_offset : kind_offset + 1]), OTHER)


@dataclass(slots=True)
class TrafficCounters:
    """Traffic counters for one direction, excluding IP and UDP headers."""

    datagrams_total: Counter[str] = field(default_factory=Counter)
    bytes_total: Counter[str] = field(default_factory=Counter)

    def count(self, datagram: bytes) -> None:
        """Count a datagram."""
        kind = class_of(datagram)
        self.datagrams_total[kind] += 1
        self.bytes_total[kind] += len(datagram)
