"""The RPC with which a node updates its copy on a holder. No I/O.

Each request lists the versions of the file's days, and may carry one part of a day. The reply names
a day that the holder still lacks. A copy is complete when the holder lacks none. An update usually
takes one request with the current hour, because nothing else has changed.
"""

import io
import zlib
from collections.abc import Iterable, Iterator
from typing import Annotated

import msgspec

from cluster.base.errors import Malformed
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.insights.accounting.usage import DAY_HOURS, HexId, Loss, Rates, StoredRow, UnixTime

DAYS_MAX = 500
"""The most days that a request lists. A node that runs all day has 91."""
PART_BYTES_MAX = 32 * 1024
"""In Base64 and with the other fields, a part must fit into a request of 64 KiB."""
DAY_BYTES_MAX = 16 * 1024**2
"""The largest compressed day."""
_DAY_TEXT_BYTES_MAX = 128 * 1024**2
_Day = Annotated[int, msgspec.Meta(ge=0, le=10**6)]
_Version = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
_ROW = msgspec.json.Decoder(StoredRow)


class DayPart(msgspec.Struct):
    """A part of the result of `pack_day`."""

    day: _Day
    offset: Annotated[int, msgspec.Meta(ge=0, le=DAY_BYTES_MAX)]
    data: Annotated[bytes, msgspec.Meta(max_length=PART_BYTES_MAX)]
    is_last: bool
    base: _Version = 0
    """If set, the day has only the hours that changed after this version of it."""


class CopyUpdate(msgspec.Struct):
    """The state of the caller's usage file."""

    file: HexId
    versions: Annotated[dict[_Day, _Version], msgspec.Meta(min_length=1, max_length=DAYS_MAX)]
    """By day since the Unix epoch."""
    stored_until: UnixTime
    """The file has all usage up to this time."""
    rates: Rates
    losses: list[Loss] = []
    part: DayPart | None = None
    is_final: bool = False
    """The caller is stopping or leaving its cluster, and has stored all its usage."""


class CopyReply(msgspec.Struct, omit_defaults=True):
    """What the holder needs next."""

    wanted_day: int | None = None
    declined: str = ""
    """Why the holder takes no more. The caller then looks for another holder."""


USAGE_COPY = Call("usage-copy/1", as_json(CopyUpdate), as_json(CopyReply))


def pack_day(rows: Iterable[StoredRow]) -> bytes:
    """Compress a day's rows, as lines of JSON.

    Rows are encoded one by one, because one long call would hold the interpreter lock.
    """
    text = io.BytesIO()
    for row in rows:
        text.write(msgspec.json.encode(row) + b"\n")
    return zlib.compress(text.getbuffer())


def day_parts(day: int, packed: bytes, base: int = 0) -> Iterator[DayPart]:
    """Cut a packed day into the parts of requests."""
    for offset in range(0, len(packed), PART_BYTES_MAX):
        end = offset + PART_BYTES_MAX
        yield DayPart(day, offset, packed[offset:end], is_last=end >= len(packed), base=base)


def unpack_day(day: int, packed: bytes) -> Iterator[StoredRow]:
    """Reverse `pack_day`. Raises `Malformed`."""
    decompressor = zlib.decompressobj()
    try:
        text = decompressor.decompress(packed, _DAY_TEXT_BYTES_MAX)
        if not decompressor.eof:
            raise Malformed("the day is incomplete, or too large")
        for line in io.BytesIO(text):
            row = _ROW.decode(line)
            if row.hour // DAY_HOURS != day:
                raise Malformed("a row belongs to another day")
            yield row
    except (zlib.error, msgspec.DecodeError) as error:
        raise Malformed(f"the day cannot be read: {error}") from None
