"""Durable power ledgers: one log per power domain, written by one task.

A node's *ledger* records its *shares*, the part of that budget which it may use, and each transfer
of shares to or from a peer. A ledger that silently lost an entry could let two nodes use the same
watts.

Entries are written in order, one sync per batch, and acknowledged only when durable. Failed writes
are retried forever because an entry cannot be withdrawn. A log that is inconsistent, corrupt before
its tail or from a later version is left untouched, and the node then holds no shares. Marker files
beside the node key reveal a missing log. An abandoned write is fenced off once the logs have been
reloaded.
"""

import contextlib
import threading
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import field
from functools import partial
from itertools import count
from pathlib import Path
from urllib.parse import quote, unquote

import structlog
import trio

from cluster.base.durable import RecordLog, StorageError
from cluster.base.errors import Malformed
from cluster.base.files import is_present, matching_files, node_folder, sync_folder
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.ledger.state import (
    BudgetTaken,
    LedgerEntry,
    LedgerSnapshot,
    LedgerState,
    Opened,
    Started,
    replay,
)
from cluster.power.ledger.state_wire import decode_entry, encode_entry
from cluster.power.units import PowerDomainId
from esnode.power.gate import FOLDER

_log = structlog.get_logger("esnode.power")

KIND = "power-ledger"
MARK = "power-ledger"
"""Marker file beside the node key: a rack ledger was created. Other domains add a suffix."""
COMPACT_ENTRIES = 2000
"""Compaction threshold at startup."""
COMPACT_RUNNING_ENTRIES = 20_000
"""Compaction threshold while running: a few hours of busy trading."""
RETRY_SECONDS = 0.5
RETRY_SECONDS_MAX = 10.0
THREADS_MAX = 8
"""More than one, because a cancelled call keeps its thread until the disk answers."""
_SUFFIX = ".log"
_PREFIX = "ledger-"
_ADVICE = (
    "this node holds no shares; restore the original file or retire the node (moving the file "
    "away quarantines the node)"
)

OnPersisted = Callable[[PowerDomainId, int], None]


class LedgerUnusable(Exception):
    """A ledger is unreadable or cannot be trusted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedLedgers:
    """Ledger state loaded from disk."""

    ledgers: Mapping[PowerDomainId, LedgerState] = field(repr=False)
    is_lost: bool
    """An expected log is missing."""
    notes: tuple[str, ...] = ()
    """Warnings about damaged files."""


@dataclass(slots=True)
class _Log:
    file: RecordLog
    state: LedgerState
    """As on disk."""
    entries_count: int


class LedgerStore:
    """Loads and persists this node's ledgers.

    The logs are loaded anew for each governor. The governor then runs `run`, which writes the
    queued entries and reports each one that has become durable. Disk calls run in threads, which
    outlive a cancelled task. So every load starts a new *generation*, and a write from an earlier
    generation is discarded: it cannot change a log that the next governor has already read.
    """

    def __init__(self, state_folder: Path, on_error: Callable[[str], None]) -> None:
        """`on_error` is called once when writes start to fail."""
        self.state_folder = state_folder
        self.folder = state_folder / FOLDER
        self._on_error = on_error
        self._logs: dict[PowerDomainId, _Log] = {}
        self._queues: dict[PowerDomainId, deque[tuple[int, LedgerEntry]]] = {}
        self._has_work = trio.Event()
        self._lock = threading.Lock()
        """Makes readers wait for a write that outlived its cancelled task."""
        self._load_numbers = count(1)
        self._latest_load = 0
        """Number of the latest `load`; earlier calls that are still waiting abort."""
        self._generation = 0
        """Load generation. Writes from earlier generations are discarded."""
        self.error: str | None = None
        """The current write error, if any."""
        self.written_total = 0
        self._rack_domain_id = PowerDomainId("")
        self._truncation_notes: list[str] = []
        """Truncation warnings for the next `load`; any reader may truncate a torn tail."""
        self._limiter = trio.CapacityLimiter(THREADS_MAX)

    async def in_thread[*Arguments, Result](
        self, call: Callable[[*Arguments], Result], *arguments: *Arguments
    ) -> Result:
        """Run ledger I/O outside trio's default thread pool, which hung look-ups can exhaust."""
        return await trio.to_thread.run_sync(
            call, *arguments, abandon_on_cancel=True, limiter=self._limiter
        )

    def load(
        self, own_id: NodeId, rack_domain_id: PowerDomainId, expected: frozenset[PowerDomainId]
    ) -> LoadedLedgers:
        """Load all logs, creating the rack's if it never existed. Blocks.

        `expected` lists domains in which the stored operator log gives this node shares, so their
        logs must exist.

        Raises:
            LedgerUnusable: no shares may be used.
        """
        number = next(self._load_numbers)
        self._latest_load = number
        with self._lock:
            if number != self._latest_load:
                raise LedgerUnusable(f"{self.folder}: load superseded by a newer one")
            self._generation += 1
            self._queues.clear()
            self._logs.clear()
            notes: list[str] = []
            try:
                self.folder.mkdir(mode=0o700, exist_ok=True)
                paths = matching_files(self.folder, f"{_PREFIX}*{_SUFFIX}")
            except OSError as error:
                raise LedgerUnusable(f"{self.folder}: {error.strerror}") from None
            for path in paths:
                self._read(path, own_id, notes)
            try:
                self._rack_domain_id = rack_domain_id
                is_lost = self._is_any_lost(expected)
                # A new, empty ledger must not hide the loss of one that held shares.
                if rack_domain_id not in self._logs and not is_lost:
                    self._create_log(own_id, rack_domain_id)
                for domain_id in (rack_domain_id, *sorted(self._logs)):
                    _touch(self._marker_path(domain_id))
            except (StorageError, OSError) as error:
                raise LedgerUnusable(f"{self.folder}: cannot create a ledger: {error}") from None
            ledger_states = {domain_id: log.state for domain_id, log in self._logs.items()}
            notes += self._truncation_notes
            self._truncation_notes = []
            return LoadedLedgers(ledgers=ledger_states, is_lost=is_lost, notes=tuple(notes))

    def _is_any_lost(self, expected: frozenset[PowerDomainId]) -> bool:
        """Whether a log implied by a marker file or by `expected` is missing."""
        folder = node_folder(self.state_folder)
        prefix = f"{MARK}-"
        marked = [
            PowerDomainId(unquote(path.name[len(prefix) :]))
            for path in matching_files(folder, f"{prefix}*")
        ]
        if is_present(folder / MARK):
            marked.append(self._rack_domain_id)
        return any(domain_id not in self._logs for domain_id in (*sorted(expected), *marked))

    def _marker_path(self, domain_id: PowerDomainId) -> Path:
        is_rack = domain_id == self._rack_domain_id
        name = MARK if is_rack else f"{MARK}-{quote(domain_id, safe=':')}"
        return node_folder(self.state_folder) / name

    def may_hold_shares(self, removals: Mapping[PowerDomainId, float] | None = None) -> bool:
        """Whether this node may hold shares: a ledger is open, unreadable or lost. Blocks.

        A ledger does not count if its last budget precedes its domain's entry in `removals`.
        """
        with self._lock:
            try:
                paths = matching_files(self.folder, f"{_PREFIX}*{_SUFFIX}")
                if len(paths) < len(matching_files(node_folder(self.state_folder), f"{MARK}*")):
                    return True  # a marker without its log: a ledger was lost
                for path in paths:
                    stored = RecordLog(path, KIND, _ADVICE).load(may_lose_records=False)
                    self._note_truncation(path, stored.cut_bytes)
                    entries = [decode_entry(record) for record in stored.records if record]
                    removal = (removals or {}).get(_domain_of(path))
                    if removal and all(_budget_sequence(entry) <= removal for entry in entries):
                        continue
                    if not all(_is_unopened(entry) for entry in entries):
                        return True
            except StorageError, Malformed, OSError:
                return True  # fail closed
            return False

    def _read(self, path: Path, local_id: NodeId, notes: list[str]) -> None:
        """Replay one log into `_logs`. Raises `LedgerUnusable` if it cannot be trusted."""
        domain_id = _domain_of(path)
        file = RecordLog(path, KIND, _ADVICE)
        try:
            stored = file.load(may_lose_records=False)
            entries = [decode_entry(record) for record in stored.records if record]
            if not entries:
                return
            first = entries[0]
            if isinstance(first, LedgerSnapshot) and first.state.node_id != local_id:
                _move_aside(path, first.state.node_id)
                note = (
                    f"{path} was written under another node identity, so the agent does not use "
                    f"it, and it was moved to {path.name}.{first.state.node_id.short}"
                )
                if is_present(self._marker_path(domain_id)):
                    notes.append(note)  # it has replaced a ledger of this identity
                else:  # as after a renaming, which needs no action
                    _log.info("ledger_set_aside", detail=note)
                return
            state = replay(LedgerState(node_id=local_id, domain_id=domain_id), entries)
        except StorageError as error:
            raise LedgerUnusable(str(error)) from None
        except Malformed as error:
            raise LedgerUnusable(f"{path}: is inconsistent ({error}): {_ADVICE}") from None
        self._note_truncation(path, stored.cut_bytes)
        log = _Log(file=file, state=state, entries_count=len(entries))
        self._logs[domain_id] = log
        if log.entries_count > COMPACT_ENTRIES:
            _compact(log)

    def _note_truncation(self, path: Path, cut_bytes: int) -> None:
        if cut_bytes:
            self._truncation_notes.append(
                f"{path}: truncated a damaged tail of {cut_bytes} bytes, saved as .cut"
            )

    def _create_log(self, local_id: NodeId, domain_id: PowerDomainId) -> None:
        """Create a domain's log, with an empty state."""
        path = self.folder / f"{_PREFIX}{quote(domain_id, safe=':')}{_SUFFIX}"
        state = LedgerState(node_id=local_id, domain_id=domain_id)
        file = RecordLog(path, KIND, _ADVICE)
        file.load(may_lose_records=False)
        file.append([encode_entry(LedgerSnapshot(state=state))])
        self._logs[domain_id] = _Log(file=file, state=state, entries_count=1)

    def replace(self, state: LedgerState) -> None:
        """Make this the state of a loaded ledger, or raise `LedgerUnusable`. Blocks."""
        entries: list[LedgerEntry] = [LedgerSnapshot(state=state)]
        try:
            self._write(self._generation, state.node_id, state.domain_id, entries)
        except StorageError as error:
            raise LedgerUnusable(str(error)) from None

    def enqueue(self, domain_id: PowerDomainId, number: int, entry: LedgerEntry) -> None:
        """Queue an entry for writing, in order."""
        self._queues.setdefault(domain_id, deque()).append((number, entry))
        self._has_work.set()

    async def run(self, own_id: NodeId, on_persisted: OnPersisted) -> None:
        """Write entries until cancelled, calling `on_persisted` in order once each is durable."""
        wait_seconds = RETRY_SECONDS
        while True:
            await self._has_work.wait()
            self._has_work = trio.Event()
            error: str | None = None
            for domain_id in [domain_id for domain_id, queue in self._queues.items() if queue]:
                error = await self._write_queue(own_id, domain_id, on_persisted) or error
            if error is None:
                self.error = None
                wait_seconds = RETRY_SECONDS
                continue
            if self.error is None:
                self._on_error(f"{error}: retrying the power ledger write")
            self.error = error
            await trio.sleep(wait_seconds)
            wait_seconds = min(RETRY_SECONDS_MAX, 2 * wait_seconds)
            self._has_work.set()

    async def _write_queue(
        self, local_id: NodeId, domain_id: PowerDomainId, on_persisted: OnPersisted
    ) -> str | None:
        """Write one log's queued entries. Return an error message, or None."""
        queue = self._queues[domain_id]
        batch = list(queue)
        entries = [entry for _, entry in batch]
        write = partial(self._write, self._generation, local_id, domain_id, entries)
        try:
            is_current = await self.in_thread(write)
        except (StorageError, Malformed) as error:
            return str(error)
        if not is_current:
            return None  # the logs were reloaded, so this batch is obsolete
        for number, _ in batch:
            queue.popleft()
            self.written_total += 1
            on_persisted(domain_id, number)
        return None

    def _write(
        self,
        generation: int,
        local_id: NodeId,
        domain_id: PowerDomainId,
        entries: list[LedgerEntry],
    ) -> bool:
        """Append all entries or none. Return False if their generation is obsolete. Blocks.

        Raises:
            StorageError: the write failed.
            Malformed: the entries conflict with the log; nothing was written.
        """
        with self._lock:
            if generation != self._generation:
                return False
            if domain_id not in self._logs:
                self._create_log(local_id, domain_id)
                with contextlib.suppress(OSError):  # the next load creates missing markers
                    _touch(self._marker_path(domain_id))
            log = self._logs[domain_id]
            state = replay(log.state, entries)
            log.file.append(map(encode_entry, entries))
            log.state = state
            log.entries_count += len(entries)
            if log.entries_count > COMPACT_RUNNING_ENTRIES:
                _compact(log)
            return True


def _domain_of(path: Path) -> PowerDomainId:
    return PowerDomainId(unquote(path.name[len(_PREFIX) : -len(_SUFFIX)]))


def _budget_sequence(entry: LedgerEntry) -> int:
    """Return the sequence number of the budget that an entry adopts; 0 for other entries."""
    if isinstance(entry, LedgerSnapshot):
        return entry.state.version.sequence
    return entry.version.sequence if isinstance(entry, Opened | BudgetTaken) else 0


def _is_unopened(entry: LedgerEntry) -> bool:
    """Whether the entry can occur in a ledger that was never opened."""
    return isinstance(entry, Started) or (
        isinstance(entry, LedgerSnapshot) and not entry.state.is_open
    )


def _compact(log: _Log) -> None:
    """Replace the log with one snapshot entry. A failed write leaves it unchanged."""
    with contextlib.suppress(StorageError):
        log.file.replace([encode_entry(LedgerSnapshot(state=log.state))])
        log.entries_count = 1


def _touch(marker: Path) -> None:
    if not marker.exists():
        marker.touch(mode=0o600)
        sync_folder(marker.parent)


def _move_aside(path: Path, owner: NodeId) -> None:
    try:
        path.replace(path.with_name(f"{path.name}.{owner.short}"))
    except OSError as error:
        raise LedgerUnusable(f"{path}: {error.strerror}") from None
