"""How records lie in a log, and what can still be read of a damaged one. Pure.

Its own file because what is behind damage is found without trusting what is damaged: not even the
length that says where the next record begins. Each record has its length and a checksum before it.
Where that does not hold, the next place is looked for where a whole record begins. What lies within
a damaged record may look like a whole one: what is read behind damage must prove itself, as signed
papers do, or do no harm. It must not know files.
"""

import re
import struct
import zlib
from collections.abc import Iterable
from dataclasses import field

from cluster.base.structs import dataclass

RECORD_BYTES_MAX = 1 << 20
_HEAD = struct.Struct(">II")
"""Length of the record, CRC-32 of it."""
_MAY_BEGIN = re.compile(rb"(?=\0[\0-\x10])(?!\0{4})")
"""Where a length may stand that is neither 0 nor above the most."""
_SEARCH_BYTES_MAX = 1 << 30
"""Of which checksums are made in the search of one log: below a second of work, and enough for
8 MB of anything in a row."""
_UNWRITTEN = bytes(8)
"""What a crash leaves at the end of a file that had grown already."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """What a log holds."""

    records: tuple[bytes, ...] = field(repr=False)
    end: int
    """Behind the last record, whole or damaged; from there on a write was torn."""
    damaged_bytes: int = 0
    """Before that end."""


def frame(records: Iterable[bytes]) -> bytes:
    """Records as they lie in a log."""
    return b"".join(_HEAD.pack(len(one), zlib.crc32(one)) + one for one in records)


def split(content: bytes, begin: int) -> Found:
    """Whole records from here on, up to the first damage.

    Zeros read as records of no length: one may stand (a replaced log ends with one), and two in a
    row are a hole that no write has filled.
    """
    records: list[bytes] = []
    if len(content) < begin:
        return Found(records=(), end=0)
    while True:
        body = begin + _HEAD.size
        if body > len(content):
            break
        length, check = _HEAD.unpack_from(content, begin)
        record = content[body : body + length]
        if length > RECORD_BYTES_MAX or len(record) < length or zlib.crc32(record) != check:
            break
        if not record and records and not records[-1]:
            break
        records.append(record)
        begin = body + length
    return Found(records=tuple(records), end=begin)


def salvage(content: bytes, begin: int) -> Found:
    """All whole records from here on, also those behind damage."""
    search = _Search(content)
    found = split(content, begin)
    records, damaged_bytes = list(found.records), 0
    while found.end < len(content):
        after = search.find(found.end + 1)
        if after is None and _is_rotten(content, found.end):
            after = len(content)
        if after is None:
            break
        damaged_bytes += after - found.end
        found = split(content, after)
        records += found.records
    return Found(records=tuple(records), end=found.end, damaged_bytes=damaged_bytes)


def holds_record(content: bytes, begin: int) -> bool:
    """Whether a whole record begins somewhere from here on, or that is too much work to tell."""
    return _Search(content).find(begin) is not None


class _Search:
    """For whole records behind damage, within a bound of work."""

    def __init__(self, content: bytes) -> None:
        self._content = content
        self._left_bytes = _SEARCH_BYTES_MAX

    def find(self, begin: int) -> int | None:
        """Where the next one begins; None if none does.

        The end of the content where the work is used up: all before it counts as damaged then.
        """
        content = self._content
        for place in _MAY_BEGIN.finditer(content, begin):
            body = place.start() + _HEAD.size
            if body >= len(content):
                break
            length, check = _HEAD.unpack_from(content, place.start())
            if length > min(RECORD_BYTES_MAX, len(content) - body):
                continue
            self._left_bytes -= length
            if self._left_bytes < 0:
                return len(content)
            if zlib.crc32(content[body : body + length]) == check:
                return place.start()
        return None


def _is_rotten(content: bytes, begin: int) -> bool:
    """Whether the last record is all there and has changed since: a torn write leaves less."""
    if begin + _HEAD.size > len(content):
        return False
    length, _ = _HEAD.unpack_from(content, begin)
    is_complete = begin + _HEAD.size + length == len(content)
    return is_complete and length > 0 and not content.endswith(_UNWRITTEN)
