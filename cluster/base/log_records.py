"""Log record framing (length, CRC-32, data) and recovery from corruption.

A log is a file of records that are only appended. A crash can leave a *torn* write, an incomplete
last record, which was never committed. A *corrupt* record was complete once, and has been damaged
since.

Recovery scans for the next valid frame without trusting corrupt lengths. Bytes inside a corrupt
record can resemble a frame, so salvaged records must be signed or harmless.
"""

import re
import struct
import zlib
from collections.abc import Iterable
from dataclasses import field

from cluster.base.structs import dataclass

RECORD_BYTES_MAX = 1 << 20
_HEAD = struct.Struct(">II")
"""Record length and CRC-32."""
_MAY_BEGIN = re.compile(rb"(?=\0[\0-\x10])(?!\0{4})")
"""Matches, without consuming it, a big-endian length that is not zero and is at most about 1 MiB: a
zero byte, then a byte of at most 0x10.
"""
_SEARCH_BYTES_MAX = 1 << 30
"""Checksum limit per recovery scan: under a second, enough for 8 MB of contiguous garbage."""
_UNWRITTEN = bytes(8)
"""Zeros left by a crash after the file was extended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ParsedRecords:
    """The records parsed from a log."""

    records: tuple[bytes, ...] = field(repr=False)
    end: int
    """Offset after the last complete record, intact or corrupt. The rest is a torn write."""
    damaged_bytes: int = 0
    """Corrupt bytes before `end`."""


def frame(records: Iterable[bytes]) -> bytes:
    """Prefix each record with its length and checksum."""
    return b"".join(_HEAD.pack(len(record), zlib.crc32(record)) + record for record in records)


def split(content: bytes, begin: int) -> ParsedRecords:
    """Parse records from `begin` to the first corruption.

    Zeros parse as empty records. One is valid (it ends a replaced log); two in a row are a hole.
    """
    records: list[bytes] = []
    if len(content) < begin:
        return ParsedRecords(records=(), end=0)
    while True:
        body_offset = begin + _HEAD.size
        if body_offset > len(content):
            break  # no complete header is left
        length, checksum = _HEAD.unpack_from(content, begin)
        record = content[body_offset : body_offset + length]
        # The record is torn or damaged.
        if length > RECORD_BYTES_MAX or len(record) < length or zlib.crc32(record) != checksum:
            break
        # The second empty record in a row.
        if not record and records and not records[-1]:
            break
        records.append(record)
        begin = body_offset + length
    return ParsedRecords(records=tuple(records), end=begin)


def salvage(content: bytes, begin: int) -> ParsedRecords:
    """Parse all intact records from `begin`, skipping corrupt regions."""
    search = _Search(content)
    parsed = split(content, begin)
    records = list(parsed.records)
    damaged_bytes = 0
    while parsed.end < len(content):
        next_offset = search.find(parsed.end + 1)
        if next_offset is None and _is_corrupt(content, parsed.end):
            next_offset = len(content)
        if next_offset is None:
            break
        damaged_bytes += next_offset - parsed.end
        parsed = split(content, next_offset)
        records += parsed.records
    return ParsedRecords(records=tuple(records), end=parsed.end, damaged_bytes=damaged_bytes)


def holds_record(content: bytes, begin: int) -> bool:
    """Whether an intact record follows `begin`; also True if the scan limit is reached."""
    return _Search(content).find(begin) is not None


class _Search:
    """A bounded scan for intact records."""

    def __init__(self, content: bytes) -> None:
        self._content = content
        self._left_bytes = _SEARCH_BYTES_MAX

    def find(self, begin: int) -> int | None:
        """Return the next record's offset, None if there is none, or the end at the scan limit."""
        content = self._content
        for candidate in _MAY_BEGIN.finditer(content, begin):
            body_offset = candidate.start() + _HEAD.size
            if body_offset >= len(content):
                break
            length, checksum = _HEAD.unpack_from(content, candidate.start())
            if length > min(RECORD_BYTES_MAX, len(content) - body_offset):
                continue
            self._left_bytes -= length
            if self._left_bytes < 0:
                return len(content)
            if zlib.crc32(content[body_offset : body_offset + length]) == checksum:
                return candidate.start()
        return None


def _is_corrupt(content: bytes, begin: int) -> bool:
    """Whether the last record has its full length, so it was corrupted rather than torn."""
    if begin + _HEAD.size > len(content):
        return False
    length, _ = _HEAD.unpack_from(content, begin)
    is_complete = begin + _HEAD.size + length == len(content)
    return is_complete and length > 0 and not content.endswith(_UNWRITTEN)
