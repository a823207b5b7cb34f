"""The copies that a holder stores: one usage file for each node and file ID. All calls block."""

from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from cluster.base.files import matching_files
from esnode.insights.accounting.copies.wire import CopyReply, CopyUpdate, unpack_day
from esnode.insights.accounting.store import (
    DAMAGED_SUFFIX,
    DayChange,
    StoreError,
    UsageLost,
    UsageStore,
)
from esnode.insights.accounting.usage import HOUR_SECONDS, HOURS_MAX, CopySummary, Loss, Rates

FOLDER_NAME = "usage-copies"
BYTES_MAX = 512 * 1024**2
COPIES_MAX = 256
_SUFFIX = ".sqlite3"
_OUTLIVED_SECONDS = 900.0
"""A running node updates its copy several times in this period, and a dead one is noticed."""


class CopyRecord(msgspec.Struct):
    """What a holder knows about a copy. It is stored as the copy's position, with these names."""

    summary: CopySummary
    cluster: str
    """The cluster's ID. A holder that moves to another cluster must not show the copy there."""
    rates: Rates
    losses: list[Loss]
    updated_unix_seconds: float
    """By the holder's clock."""
    age_hours: int = 0
    """The hours in which the holder has run since the last update."""
    counted_hour: int = 0
    """The last hour that `age_hours` includes."""


class CopyFolder:
    """The folder of the copies. One thread at a time may call it. Calls raise `StoreError`."""

    def __init__(self, state_folder: Path, bytes_max: int = BYTES_MAX) -> None:
        self._folder = state_folder.absolute() / FOLDER_NAME
        self._bytes_max = bytes_max

    def store(self, node: str, file: str) -> UsageStore:
        """Return the copy of a node's file."""
        return UsageStore(self._folder, name=_file_name(node, file))

    def record(self, node: str, file: str) -> CopyRecord | None:
        """Return a copy's record; None if there is no such copy."""
        return self._read(self._folder / _file_name(node, file))

    def records(self) -> list[CopyRecord]:
        """Return the record of each copy that can be read."""
        records = []
        for path in self._paths():
            with suppress(StoreError):
                records.append(self._read(path))
        return [record for record in records if record is not None]

    def update(self, record: CopyRecord, update: CopyUpdate, packed_day: bytes | None) -> CopyReply:
        """Store the day that `update.part` has completed, if any, and say what is still missing."""
        summary = record.summary
        earlier = self.record(summary.node, summary.file)
        if declined := self._why_full(is_new=earlier is None):
            return CopyReply(declined=declined)
        store = self.store(summary.node, summary.file)
        stored = store.days().versions
        change = None
        part = update.part
        # Changed hours fit only the version from which they start.
        if part and packed_day is not None and part.base in (0, stored.get(part.day)):
            stored[part.day] = update.versions[part.day]
            rows = unpack_day(part.day, packed_day)
            change = DayChange(part.day, stored[part.day], rows, is_whole=not part.base)
        missing = [day for day, version in update.versions.items() if stored.get(day) != version]
        if not missing:
            summary.revision = max(update.versions.values())
            # A node whose clock is ahead must not claim a period that has yet to pass.
            summary.complete_until = min(update.stored_until, record.updated_unix_seconds)
            summary.has_final_update = update.is_final
        elif earlier is not None:
            summary.revision = earlier.summary.revision
            summary.complete_until = earlier.summary.complete_until
        with _as_store_error():
            self._folder.mkdir(mode=0o700, exist_ok=True)
        store.update_copy(msgspec.json.encode(record), change, first_day=min(update.versions))
        return CopyReply(wanted_day=max(missing, default=None))

    def age(self, now: float, live_nodes: Container[str]) -> None:
        """Count this hour for each copy that is no longer updated, and delete the expired ones.

        Counting the hours in which the holder runs keeps a wrong clock from deleting anything.
        """
        hour = int(now // HOUR_SECONDS)
        for record in self.records():
            summary = record.summary
            if abs(now - record.updated_unix_seconds) < _OUTLIVED_SECONDS:
                continue
            is_outlived = summary.is_outlived or summary.node in live_nodes
            if (hour, is_outlived) == (record.counted_hour, summary.is_outlived):
                continue
            summary.is_outlived = is_outlived
            record.age_hours += hour != record.counted_hour
            record.counted_hour = hour
            if record.age_hours > HOURS_MAX:
                with _as_store_error():
                    (self._folder / _file_name(summary.node, summary.file)).unlink()
            else:
                self.store(summary.node, summary.file).update_copy(msgspec.json.encode(record))

    def _why_full(self, *, is_new: bool) -> str:
        paths = self._paths()
        with _as_store_error():
            used_bytes = sum(path.stat().st_size for path in paths)
        if used_bytes >= self._bytes_max:
            return f"its copies fill {self._bytes_max / 1024**2:g} MiB"
        return f"it holds {COPIES_MAX} copies" if is_new and len(paths) >= COPIES_MAX else ""

    def _paths(self) -> list[Path]:
        with _as_store_error():
            return matching_files(self._folder, f"*{_SUFFIX}")

    def _read(self, path: Path) -> CopyRecord | None:
        try:
            position = UsageStore(self._folder, name=path.name).position()
            if position is not None:
                return msgspec.json.decode(position, type=CopyRecord)
        except UsageLost:
            path = path.with_name(path.name + DAMAGED_SUFFIX)
        except msgspec.DecodeError:  # perhaps from a newer release
            return None
        # The file is damaged, or its first update failed. A running node sends all days again.
        with _as_store_error():
            path.unlink(missing_ok=True)
        return None


def _file_name(node: str, file: str) -> str:
    return f"{node}-{file}{_SUFFIX}"


@contextmanager
def _as_store_error() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreError(f"{FOLDER_NAME}: {error.strerror}") from None
