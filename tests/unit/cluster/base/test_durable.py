"""Durable logs and files survive crashes, corruption and failed writes."""

import errno
import os
import stat
from pathlib import Path

import pytest

from cluster.base.durable import EpochFile, RecordLog, StorageError
from tests.support.fakes.failing_disk import fail_lookups

ADVICE = "no test is run; move it away, which forgets its tests"


def open_log(path: Path) -> RecordLog:
    return RecordLog(path, "test", ADVICE)


def log_at(path: Path, *records: bytes) -> RecordLog:
    log = open_log(path / "it.log")
    log.load(may_lose_records=True)
    log.append(records)
    return log


def read_again(path: Path) -> tuple[tuple[bytes, ...], int]:
    kept = open_log(path / "it.log").load(may_lose_records=True)
    return kept.records, kept.cut_bytes


def test_log_returns_records_in_append_order(tmp_path: Path) -> None:
    log = log_at(tmp_path, b"one", b"")
    log.append([b"three" * 1000])

    assert read_again(tmp_path) == ((b"one", b"", b"three" * 1000), 0)
    assert stat.S_IMODE((tmp_path / "it.log").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    "at", [pytest.param(0, id="length"), pytest.param(5, id="check"), pytest.param(9, id="record")]
)
def test_corruption_before_intact_records_is_not_a_torn_tail(tmp_path: Path, at: int) -> None:
    log_at(tmp_path, b"first", b"second", b"third")
    path = tmp_path / "it.log"
    whole = path.read_bytes()
    begin = whole.index(b"second") - 8
    damaged = bytearray(whole)
    damaged[begin + at] ^= 0x40
    path.write_bytes(damaged)

    with pytest.raises(StorageError, match=f"damaged at byte {begin}, before intact records"):
        open_log(path).load(may_lose_records=False)

    assert path.read_bytes() == damaged
    assert read_again(tmp_path)[0] == (b"first", b"third")  # if records may be lost


def test_log_repair_keeps_intact_records_and_saves_the_damaged_file(tmp_path: Path) -> None:
    log_at(tmp_path, b"first", b"second", b"third")
    path = tmp_path / "it.log"
    damaged = path.read_bytes().replace(b"second", b"sEcond")
    path.write_bytes(damaged)

    log = open_log(path)
    kept = log.load(may_lose_records=True)
    log.append([b"fourth"])  # before a repair, which a full disk may prevent
    again = open_log(path)
    again.repair(again.load(may_lose_records=True))
    again.append([b"fifth"])

    assert kept.damaged_bytes == len(b"second") + 8
    records, cut_bytes = read_again(tmp_path)
    assert [one for one in records if one] == [b"first", b"third", b"fourth", b"fifth"]
    assert cut_bytes == 0
    assert (tmp_path / "it.log.damaged").read_bytes().startswith(damaged)


def test_torn_tail_is_truncated_even_in_strict_mode(tmp_path: Path) -> None:
    log_at(tmp_path, b"first", b"second")
    path = tmp_path / "it.log"
    path.write_bytes(path.read_bytes()[:-2])

    kept = open_log(path).load(may_lose_records=False)

    assert (kept.records, kept.cut_bytes) == ((b"first",), 12)


def test_new_log_is_empty(tmp_path: Path) -> None:
    assert read_again(tmp_path) == ((), 0)


def test_torn_tail_is_truncated_and_saved_and_appends_continue(tmp_path: Path) -> None:
    log_at(tmp_path, b"first", b"second")
    whole = (tmp_path / "it.log").read_bytes()
    begin = len(whole) - len(b"second") - 8
    for end in range(begin + 1, len(whole)):
        (tmp_path / "it.log").write_bytes(whole[:end])

        log = open_log(tmp_path / "it.log")
        kept = log.load(may_lose_records=True)
        log.append([b"third"])

        assert (kept.records, kept.cut_bytes) == ((b"first",), end - begin)
        assert (tmp_path / "it.log.cut").read_bytes() == whole[begin:end]
        assert read_again(tmp_path) == ((b"first", b"third"), 0)


@pytest.mark.parametrize("offset", [0, 4, 9])
def test_bit_flip_truncates_the_log_at_the_corrupt_record(tmp_path: Path, offset: int) -> None:
    log_at(tmp_path, b"first", b"second")
    path = tmp_path / "it.log"
    content = bytearray(path.read_bytes())
    content[len(content) - len(b"second") - 8 + offset] ^= 1
    path.write_bytes(content)

    assert read_again(tmp_path)[0] == (b"first",)


@pytest.mark.parametrize("length", range(1, 14))
def test_log_with_torn_header_starts_empty(tmp_path: Path, length: int) -> None:
    log_at(tmp_path, b"first")
    path = tmp_path / "it.log"
    path.write_bytes(path.read_bytes()[:length])

    log = open_log(path)
    assert log.load(may_lose_records=True).records == ()
    log.append([b"again"])

    assert read_again(tmp_path) == ((b"again",), 0)


@pytest.mark.parametrize(
    ("content", "says"),
    [
        pytest.param(b"esnode test 2\nwhatever", "later version", id="of-a-later-version"),
        pytest.param(b"esnode other 1\n", "unrecognized log header", id="of-another-kind"),
        pytest.param(b"#!/bin/sh\necho hello, this is a script\n", "move it away", id="foreign"),
    ],
)
def test_foreign_file_is_rejected_and_left_unchanged(
    tmp_path: Path, content: bytes, says: str
) -> None:
    (tmp_path / "it.log").write_bytes(content)

    with pytest.raises(StorageError, match=says):
        open_log(tmp_path / "it.log").load(may_lose_records=True)

    assert (tmp_path / "it.log").read_bytes() == content


@pytest.mark.parametrize("may_lose_records", [True, False])
@pytest.mark.parametrize("content", [bytes(300), b"esnode test 2\n", b"\x7fELF" * 20])
def test_unreadable_log_error_explains_what_removal_loses(
    tmp_path: Path, content: bytes, may_lose_records: bool
) -> None:
    (tmp_path / "it.log").write_bytes(content)

    with pytest.raises(StorageError, match="move it away, which forgets its tests"):
        open_log(tmp_path / "it.log").load(may_lose_records=may_lose_records)


def test_failed_write_leaves_the_log_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = log_at(tmp_path, b"first")

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        with pytest.raises(StorageError, match="No space left"):
            log.append([b"second"])
    log.append([b"third"])

    assert read_again(tmp_path) == ((b"first", b"third"), 0)


def test_replace_swaps_all_records_atomically(tmp_path: Path) -> None:
    log = log_at(tmp_path, b"old", b"older")

    log.replace([b"new"])
    log.append([b"newer"])

    assert [one for one in read_again(tmp_path)[0] if one] == [b"new", b"newer"]


def test_epoch_file_returns_the_highest_complete_write(tmp_path: Path) -> None:
    epoch = EpochFile(tmp_path / "epoch")
    assert epoch.read() == 0

    for number in (1, 2, 3, 9):
        epoch.write(number)

        assert EpochFile(tmp_path / "epoch").read() == number


def test_epoch_file_survives_a_torn_write_in_one_slot(tmp_path: Path) -> None:
    path = tmp_path / "epoch"
    for number in (6, 7):
        EpochFile(path).write(number)
    whole = path.read_bytes()
    for offset in range(len(whole)):
        damaged = bytearray(whole)
        damaged[offset] ^= 0xFF
        path.write_bytes(damaged)

        assert EpochFile(path).read() in (6, 7)
        assert not EpochFile(path).is_damaged()


@pytest.mark.parametrize("content", [b"", b"7\n", b"\0" * 128, bytes(range(128))])
def test_epoch_file_detects_a_lost_epoch(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "epoch"
    path.write_bytes(content)

    assert EpochFile(path).is_damaged()
    EpochFile(path).write(5)
    assert EpochFile(path).read() == 5


def test_the_epoch_file_never_grows_after_its_first_write(tmp_path: Path) -> None:
    epoch = EpochFile(tmp_path / "epoch")
    epoch.write(1)
    size = (tmp_path / "epoch").stat().st_size

    for number in range(2, 50):
        epoch.write(number)

    assert (tmp_path / "epoch").stat().st_size == size


def test_appends_after_a_replace_with_failed_directory_sync_persist(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = log_at(tmp_path, *[b"x" * 50 for _ in range(40)])
    synced: list[Path] = []

    def refuse_twice(folder: Path) -> None:
        synced.append(folder)
        if len(synced) < 3:
            raise OSError(28, "No space left on device")

    monkeypatch.setattr("cluster.base.durable.sync_folder", refuse_twice)
    with pytest.raises(StorageError):
        log.replace([b"sum"])
    with pytest.raises(StorageError):
        log.append([b"later"])  # the rename has not been synced yet
    log.append([b"later"])

    records, cut_bytes = read_again(tmp_path)
    assert records == (b"sum", b"", b"later")
    assert cut_bytes == 0


@pytest.mark.parametrize("left_bytes", [0, 5, 14, 20], ids=("empty", "torn", "header", "record"))
def test_log_with_no_valid_record_reports_data_loss(tmp_path: Path, left_bytes: int) -> None:
    log_at(tmp_path, b"one", b"two")
    path = tmp_path / "it.log"
    path.write_bytes(path.read_bytes()[:left_bytes])

    with pytest.raises(StorageError, match="has lost all its records: no test is run"):
        open_log(path).load(may_lose_records=False)

    assert path.stat().st_size == left_bytes
    assert read_again(tmp_path)[0] == ()  # unless records may be lost


def test_log_is_empty_after_failed_initialization(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(folder: Path) -> None:
        raise OSError(5, "Input/output error")

    log = open_log(tmp_path / "it.log")
    with monkeypatch.context() as failing:
        failing.setattr("cluster.base.durable.sync_folder", refuse)
        with pytest.raises(StorageError):
            log.append([b"refused"])
    assert read_again(tmp_path)[0] == ()

    log.append([b"one"])

    assert read_again(tmp_path)[0] == (b"one",)


def test_zeroed_region_is_not_parsed_as_records(tmp_path: Path) -> None:
    log_at(tmp_path, b"one")
    path = next(tmp_path.iterdir())
    with path.open("ab") as file:
        file.write(bytes(400))

    records, cut_bytes = read_again(tmp_path)

    assert records == (b"one", b"")
    assert cut_bytes == 392


def test_append_to_an_externally_truncated_file_raises(tmp_path: Path) -> None:
    log = log_at(tmp_path, b"one", b"two")
    path = next(tmp_path.iterdir())
    path.write_bytes(path.read_bytes()[:30])

    with pytest.raises(StorageError):
        log.append([b"three"])


def test_file_that_cannot_be_examined_does_not_count_as_missing(tmp_path, monkeypatch):
    """Otherwise the next append would replace the log, and the incarnation would start over."""
    log = log_at(tmp_path, b"kept")
    epoch = EpochFile(tmp_path / "epoch")
    epoch.write(7)
    fail_lookups(monkeypatch, log.path)
    fail_lookups(monkeypatch, epoch.path)

    for read in lambda: read_again(tmp_path), log.peek, epoch.read, epoch.is_damaged:
        with pytest.raises(StorageError, match="Input/output error"):
            read()
