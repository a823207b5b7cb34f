"""Tests the files in which a node stores its shares of power budgets, called ledgers.

The tests cover loading them at a start, disk faults, and that written entries survive a crash.
"""

from pathlib import Path

import pytest
import trio

from cluster.base.durable import RecordLog
from cluster.base.files import node_folder
from cluster.base.ids import NodeId
from cluster.power.ledger.state import LedgerEntry, MemberAdded, Opened, Started
from cluster.power.ledger.state_wire import encode_entry
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, BudgetVersion, PowerDomainId
from esnode.power.rack import ledger_store as logs_module
from esnode.power.rack.ledger_store import KIND, MARK, LedgerStore, LedgerUnusable, LoadedLedgers
from tests.support.fakes.failing_disk import fail_lookups
from tests.support.harness.cluster.hosts import until

OWN, OTHER = NodeId(bytes(range(16))), NodeId(bytes(range(1, 17)))
RACK, FEED = PowerDomainId("rack:r01"), PowerDomainId("feed/a")
OPENED = Opened(
    epoch=FIRST_EPOCH,
    members=(OWN, OTHER),
    own_shares=SHARES_TOTAL,
    version=BudgetVersion(sequence=2, watts=5000),
)


class Disk:
    """A node's on-disk power accounting in a state directory, with its errors and
    completed writes.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        node_folder(folder).mkdir(mode=0o700, exist_ok=True)
        self.said: list[str] = []
        self.kept: list[tuple[PowerDomainId, int]] = []
        self.logs = LedgerStore(folder, self.said.append)

    @property
    def path(self) -> Path:
        return self.folder / "power" / "ledger-rack:r01.log"

    def begin(self, own: NodeId = OWN, *named: PowerDomainId) -> LoadedLedgers:
        return self.logs.load(own, RACK, frozenset(named))

    def note(self, domain_id: PowerDomainId, number: int) -> None:
        self.kept.append((domain_id, number))

    async def write(self, *entries: LedgerEntry, domain_id: PowerDomainId = RACK) -> None:
        wanted = len(self.kept) + len(entries)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.logs.run, OWN, self.note)
            for number, entry in enumerate(entries, 1):
                self.logs.enqueue(domain_id, number, entry)
            await until(lambda: len(self.kept) >= wanted)
            nursery.cancel_scope.cancel()


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(tmp_path)


async def test_abandoned_load_does_not_take_the_ledger_from_the_next_load(
    disk: Disk,
) -> None:
    """The disk hangs while the agent loads its power accounting file, so it gives up and tries
    again.

    When the disk recovers, the second attempt must get the file, whichever thread continues first.
    """
    found: dict[str, LoadedLedgers | LedgerUnusable] = {}

    def begin(name: str) -> None:
        try:
            found[name] = disk.begin()
        except LedgerUnusable as unusable:
            found[name] = unusable

    async with trio.open_nursery() as nursery:
        with disk.logs._lock:  # as during a hung write
            for name in ("late", "next"):
                nursery.start_soon(trio.to_thread.run_sync, begin, name)
                await trio.sleep(0.05)

    assert isinstance(found["late"], LedgerUnusable)
    assert isinstance(found["next"], LoadedLedgers)


def test_the_first_start_begins_an_empty_ledger_and_marks_the_key(disk: Disk) -> None:
    ledgers = disk.begin()

    assert not ledgers.is_lost
    assert ledgers.ledgers[RACK].is_blank
    assert disk.path.stat().st_mode & 0o777 == 0o600
    assert (node_folder(disk.folder) / MARK).exists()


async def test_holds_any_is_true_once_an_account_is_opened(disk: Disk) -> None:
    assert not disk.logs.may_hold_shares()
    disk.begin()
    await disk.write(Started(incarnation=1))
    assert not disk.logs.may_hold_shares()

    await disk.write(OPENED)

    assert Disk(disk.folder).logs.may_hold_shares()


def test_unreadable_ledger_is_assumed_to_hold_watts(disk: Disk) -> None:
    disk.begin()
    disk.path.write_bytes(b"esnode power-ledger 2\nwhatever")

    assert disk.logs.may_hold_shares()


async def test_ledger_survives_restart(disk: Disk) -> None:
    disk.begin()
    await disk.write(Started(incarnation=1), OPENED)
    await disk.write(Started(incarnation=1), domain_id=FEED)

    again = Disk(disk.folder).begin()

    assert disk.kept == [(RACK, 1), (RACK, 2), (FEED, 1)]
    assert again.ledgers[RACK].own_shares == SHARES_TOTAL
    assert again.ledgers[FEED].incarnation == 1
    assert again.notes == ()


@pytest.mark.parametrize(
    "named",
    [
        pytest.param((), id="by the mark beside the key"),
        pytest.param((RACK,), id="by an operator's record that gives it shares"),
    ],
)
def test_missing_ledger_is_reported_lost_not_recreated(
    disk: Disk, named: tuple[PowerDomainId, ...]
) -> None:
    disk.begin()
    disk.path.unlink()
    if named:
        (node_folder(disk.folder) / MARK).unlink()

    again = Disk(disk.folder).begin(OWN, *named)

    assert again.is_lost
    assert RACK not in again.ledgers


async def test_a_lost_ledger_of_a_feed_that_the_node_joined_is_noticed(disk: Disk) -> None:
    disk.begin()
    await disk.write(Started(incarnation=1), OPENED)
    await disk.write(Started(incarnation=1), domain_id=FEED)
    marks = sorted(path.name for path in node_folder(disk.folder).glob(f"{MARK}*"))
    (disk.folder / "power" / "ledger-feed%2Fa.log").unlink()

    again = Disk(disk.folder).begin()

    assert marks == [MARK, f"{MARK}-feed%2Fa"]
    assert again.is_lost
    assert RACK in again.ledgers


async def test_abandoned_write_does_not_reach_the_next_incarnation(disk: Disk) -> None:
    disk.begin()
    await disk.write(Started(incarnation=1), OPENED)
    # As a hung thread would still hold them.
    late, life_number = disk.logs._write, disk.logs._generation

    again = disk.begin()
    before = disk.path.read_bytes()
    is_ours = late(life_number, OWN, RACK, [MemberAdded(node_id=OTHER)])

    assert not is_ours
    assert disk.path.read_bytes() == before
    assert disk.begin().ledgers == again.ledgers


def test_the_ledger_of_another_key_is_set_aside(disk: Disk) -> None:
    disk.begin(OTHER)

    ledgers = disk.begin(OWN)

    assert ledgers.is_lost  # the key is marked as having a ledger, which is missing
    assert disk.path.with_name(f"{disk.path.name}.{OTHER.short}").exists()
    (note,) = ledgers.notes
    assert "was written under another node identity" in note
    assert f"moved to {disk.path.name}.{OTHER.short}" in note


async def test_torn_tail_is_truncated_and_reported(disk: Disk) -> None:
    disk.begin()
    await disk.write(Started(incarnation=1), OPENED)
    with disk.path.open("ab") as file:
        file.write(b"\0\0\0\x10torn")

    again = Disk(disk.folder).begin()

    assert again.ledgers[RACK].own_shares == SHARES_TOTAL
    assert "truncated a damaged tail of 8 bytes" in again.notes[0]


async def test_corrupt_ledger_is_left_unchanged_and_holds_no_shares(disk: Disk) -> None:
    disk.begin()
    await disk.write(Started(incarnation=1), OPENED, MemberAdded(node_id=OTHER))
    rotten = bytearray(disk.path.read_bytes())
    rotten[rotten.index(encode_entry(OPENED)) + 3] ^= 1
    disk.path.write_bytes(rotten)

    with pytest.raises(LedgerUnusable, match="before intact records: this node holds no shares"):
        Disk(disk.folder).begin()

    assert Disk(disk.folder).logs.may_hold_shares()
    assert disk.path.read_bytes() == rotten
    assert not list(disk.path.parent.glob("*.cut"))


def test_zeroed_ledger_error_explains_the_cost_of_removal(disk: Disk) -> None:
    disk.begin()
    disk.path.write_bytes(bytes(disk.path.stat().st_size))

    with pytest.raises(
        LedgerUnusable, match="holds no shares; restore the original file"
    ) as reported:
        Disk(disk.folder).begin()

    assert "moving the file away quarantines the node" in str(reported.value)


async def test_torn_tail_is_reported_even_after_an_earlier_read(
    disk: Disk,
) -> None:
    disk.begin()
    await disk.write(Started(incarnation=1), OPENED)
    with disk.path.open("ab") as file:
        file.write(b"\0\0\0\x10torn")
    later = Disk(disk.folder)

    holds_any = later.logs.may_hold_shares()
    first, second = later.begin(), later.begin()

    assert holds_any
    assert ["truncated a damaged tail of 8 bytes" in note for note in first.notes] == [True]
    assert second.notes == ()


@pytest.mark.parametrize(
    ("records", "line"),
    [
        pytest.param(
            [encode_entry(OPENED), encode_entry(OPENED)], "is inconsistent", id="twice opened"
        ),
        pytest.param([b"\x93\x02\xa1x\x01"], "is inconsistent", id="an entry of a later version"),
    ],
)
def test_inconsistent_ledger_is_left_unchanged(disk: Disk, records: list[bytes], line: str) -> None:
    disk.begin()
    file = RecordLog(disk.path, KIND, "")
    file.load(may_lose_records=False)
    file.append(records)
    before = disk.path.read_bytes()

    with pytest.raises(LedgerUnusable, match=line) as caught:
        Disk(disk.folder).begin()

    assert "\n" not in str(caught.value)
    assert disk.path.read_bytes() == before


def test_newer_ledger_format_gives_one_line_error(disk: Disk) -> None:
    disk.begin()
    disk.path.write_bytes(b"esnode power-ledger 2\nwhatever")

    with pytest.raises(LedgerUnusable, match="later version"):
        disk.begin()


async def test_failed_write_is_retried_and_reported_once(disk: Disk) -> None:
    disk.begin()
    aside = disk.path.with_name("aside")
    disk.path.rename(aside)
    disk.path.mkdir()  # a directory in place of the file makes writes fail

    async with trio.open_nursery() as nursery:
        nursery.start_soon(disk.logs.run, OWN, disk.note)
        disk.logs.enqueue(RACK, 1, Started(incarnation=1))
        await until(lambda: disk.logs.error is not None)
        disk.logs.enqueue(RACK, 2, OPENED)
        await trio.sleep(0.7)  # long enough for one retry
        assert disk.kept == []
        disk.path.rmdir()
        aside.rename(disk.path)
        await until(lambda: len(disk.kept) == 2)
        nursery.cancel_scope.cancel()

    assert len(disk.said) == 1
    assert disk.logs.error is None
    assert Disk(disk.folder).begin().ledgers[RACK].own_shares == SHARES_TOTAL


async def test_long_ledger_is_compacted_to_one_entry(disk: Disk) -> None:
    disk.begin()
    many = [MemberAdded(node_id=OTHER) for _ in range(logs_module.COMPACT_ENTRIES + 1)]
    await disk.write(Started(incarnation=1), OPENED, *many)
    before = disk.path.stat().st_size

    ledger_state = Disk(disk.folder).begin().ledgers[RACK]

    assert disk.path.stat().st_size < before / 10
    assert Disk(disk.folder).begin().ledgers[RACK] == ledger_state
    assert ledger_state.own_shares == SHARES_TOTAL


@pytest.mark.parametrize("broken", ["ledger", "folder of ledgers", "folder of markers"])
async def test_read_error_never_gives_a_new_empty_ledger(disk: Disk, monkeypatch, broken) -> None:
    disk.begin()
    await disk.write(OPENED)
    before = disk.path.read_bytes()
    folders = {"folder of ledgers": disk.path.parent, "folder of markers": node_folder(disk.folder)}
    restarted = Disk(disk.folder)
    fail_lookups(monkeypatch, folders.get(broken, disk.path))

    with pytest.raises(LedgerUnusable):
        restarted.begin()
    assert restarted.logs.may_hold_shares()
    assert disk.path.read_bytes() == before
