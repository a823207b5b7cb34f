"""When a log file is damaged at any position, all of its undamaged records can still be read."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.base.durable import LoadedLog, RecordLog, StorageError
from cluster.base.log_records import frame, holds_record, salvage
from tests.support.examples import examples

HEADER = b"esnode test 1\n"
RECORDS = [b"first", b"x" * 56, b"y" * 56, b"\0" * 40, b"\0\0\0\4of a length", b"last"]
"""The records of a test log.

Their sizes are such that one flipped bit in the second record's length makes it span the third
record too.
"""


def is_fill(record: bytes) -> bool:
    """Whether a stretch of 0xFF bytes followed by zeros would be read as this record, checksum
    included.

    Damage of that kind cannot be told from a real record.
    """
    return not record or (record.startswith(b"\xff" * 4) and not record[4:].strip(b"\0"))


def read(content: bytes) -> LoadedLog:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "it.log"
        path.write_bytes(content)
        return RecordLog(path, "test", "look at it").load(may_lose_records=True)


def test_corrupt_byte_loses_only_its_own_record() -> None:
    whole = HEADER + frame(RECORDS)
    owners = [None] * len(HEADER) + [
        number for number, one in enumerate(RECORDS) for _ in range(len(one) + 8)
    ]
    for at, owner in enumerate(owners):
        for change in (0x01, 0x80, 0xFF):
            damaged = bytearray(whole)
            damaged[at] ^= change
            if damaged.startswith(b"esnode test 0\n"):
                # This damaged header cannot be told from that of another version.
                with pytest.raises(StorageError, match="later version"):
                    read(bytes(damaged))
                continue

            kept = read(bytes(damaged))

            expected = [one for number, one in enumerate(RECORDS) if number != owner]
            assert [one for one in kept.records if one] == expected
            assert kept.damaged_bytes or kept.cut_bytes


@st.composite
def damage(draw: st.DrawFn) -> tuple[list[bytes], bytes]:
    """Generate records, and a log of them in which some byte ranges are overwritten."""
    some = st.binary(min_size=1, max_size=600).filter(lambda one: not is_fill(one))
    records = draw(st.lists(some, min_size=1, max_size=12))
    content = bytearray(frame(records))
    for _ in range(draw(st.integers(1, 4))):
        begin = draw(st.integers(0, len(content) - 1))
        size = draw(st.integers(1, min(700, len(content) - begin)))
        filled = draw(st.sampled_from([0, 0xFF, None]))
        new = bytes([filled]) * size if filled is not None else draw(st.randoms()).randbytes(size)
        content[begin : begin + size] = new
    return records, bytes(content)


@pytest.mark.slow
@settings(max_examples=examples(300), deadline=None)
@given(damage())
def test_recovery_returns_all_intact_records_and_no_corrupt_ones(
    case: tuple[list[bytes], bytes],
) -> None:
    records, content = case
    at, spared = 0, []
    for one in records:
        framed = frame([one])
        if content[at : at + len(framed)] == framed:
            spared.append(one)
        at += len(framed)

    found = salvage(content, 0)

    believed = [one for one in found.records if not is_fill(one)]
    assert believed == spared
    if len(believed) == len(found.records):
        assert (found.damaged_bytes > 0 or found.end < len(content)) == (spared != records)


@pytest.mark.slow
@pytest.mark.parametrize("fill", [b"\0", b"\0\x0f", b"\0\0\0\1"])
def test_record_search_terminates_on_data_full_of_false_headers(
    fill: bytes,
) -> None:
    hole = fill * (4_000_000 // len(fill))

    found = salvage(frame([b"first"]) + b"damage" + hole, 0)

    assert found.records[0] == b"first"
    # Data that is too costly to search must not be mistaken for a torn write.
    assert holds_record(hole, 0) == (fill != b"\0")
