"""The write-ahead journal of jobs.

Invariant: `table` shows only what a restarted agent would read back. Writes are serialized, and
`add` either persists its records or has no effect. A torn tail is truncated and reported. An
inconsistent or newer-format journal is left untouched, and no job starts. A record of an unknown
kind only makes its own job unreadable.
"""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path

import trio

from cluster.base.durable import RecordLog, StorageError
from esnode.base.syscalls import release_free_memory
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.records import AnyRecord, BadRecord, encode_record
from esnode.jobs.model.state import JobTable, snapshot_of
from esnode.jobs.model.unreadable import UnreadableJobs, replay
from esnode.model.job_states import Phase

FOLDER = "jobs"
"""In the state folder."""
NAME = "journal.log"
KIND = "jobs"
COMPACT_RECORDS = 5000
_ADVICE = (
    "no job can start; restore the file, or move it away, which discards its jobs and kills the "
    "running ones"
)


class JournalUnusable(Exception):
    """The journal is unreadable or inconsistent."""


class JobJournal:
    """A node's job journal and the state replayed from it."""

    def __init__(self, state_folder: Path, unix_clock: Callable[[], float]) -> None:
        self.folder = state_folder / FOLDER
        self.path = self.folder / NAME
        self.table = JobTable()
        """Reflects persisted records only."""
        self.unreadable = UnreadableJobs()
        self._unix_clock = unix_clock
        self._file = RecordLog(self.path, KIND, _ADVICE)
        self._records_count = 0
        self._to_archive: dict[str, Job] = {}
        self._write_lock = trio.Lock()
        self._thread = trio.CapacityLimiter(1)
        """Libraries can exhaust the default pool, for example with hung DNS lookups."""

    def load(self) -> str:
        """Replay the journal (blocking); return a warning if its tail was truncated.

        Raises:
            JournalUnusable: no job may be started.
        """
        warning = self._replay()
        release_free_memory()  # the records of 10,000 jobs take 100 MiB while they are read
        return warning

    def _replay(self) -> str:
        try:
            self.folder.mkdir(mode=0o711, exist_ok=True)
            if self.folder.stat().st_mode & 0o777 == 0o700:  # created under the service's umask
                self.folder.chmod(0o711)  # other users' jobs must reach their directories
            self._file = RecordLog(self.path, KIND, _ADVICE)
            # A lost record could be an ownership transfer.
            stored = self._file.load(may_lose_records=False)
            records = [data for data in stored.records if data]
            self.table, self.unreadable = replay(records)
        except OSError as error:
            raise JournalUnusable(f"{self.folder}: {error.strerror}") from None
        except StorageError as error:
            raise JournalUnusable(str(error)) from None
        except (BadRecord, InvalidJobTransition) as error:
            raise JournalUnusable(f"{self.path}: is inconsistent ({error}): {_ADVICE}") from None
        self._records_count = len(records)
        if not stored.cut_bytes:
            return ""
        return f"{self.path}: truncated a damaged tail of {stored.cut_bytes} bytes, saved as .cut"

    def remove_cut_tail(self) -> None:
        """Delete the saved tail of a crash (blocking), because it may have a job's variables."""
        with contextlib.suppress(OSError):
            self.path.with_name(f"{NAME}.cut").unlink(missing_ok=True)

    async def add(self, *records: AnyRecord) -> None:
        """Persist records together, then apply them. The write is shielded from cancellation.

        Raises:
            InvalidJobTransition: a record is inconsistent; nothing was written.
            StorageError: the write failed; nothing changed.
        """
        await self.add_made(lambda: records)

    async def add_made(self, make: Callable[[], Sequence[AnyRecord]]) -> None:
        """Like `add`, but build the records under the write lock. Errors from `make` propagate."""
        async with self._write_lock:
            records = make()
            if records:
                self.table.check(*records)
            with trio.CancelScope(shield=True):
                data = list(map(encode_record, records))
                await trio.to_thread.run_sync(self._file.append, data, limiter=self._thread)
            for record in records:
                self.table.apply(record)
            self._records_count += len(records)
            if self._records_count > COMPACT_RECORDS + 2 * len(self.table):
                await self._compact()

    def archive_later(self, jobs: Iterable[Job]) -> None:
        """Let the next rewrite archive these finished jobs, unless they have changed by then."""
        self._to_archive |= {job.id: job for job in jobs if not job.is_over_for_good}

    def is_to_be_archived(self, job: Job) -> bool:
        """Whether the next rewrite will archive the job."""
        return self._to_archive.get(job.id) is job

    async def purge(self) -> bool:
        """Rewrite the journal if it has variables that must go; return whether it was rewritten."""
        async with self._write_lock:
            is_needed = self.table.has_dropped_variables or bool(self._to_archive)
            return is_needed and await self._compact()

    async def rewrite_with(self, make: Callable[[], Job]) -> None:
        """Replace a job's whole state, which `make` builds under the write lock.

        The job's earlier records leave the file, with their variables and any unknown record.

        Raises:
            StorageError: the write failed; nothing changed.
        """
        async with self._write_lock:
            job = make()
            await self._rewrite({job.id: job})

    async def _compact(self) -> bool:
        """Rewrite the journal with one record per job; a failed write leaves it unchanged."""
        asked = self._to_archive
        self._to_archive = {}  # after a failure, the callers ask again
        archived = {job.id: job.archived() for job in self.table if asked.get(job.id) is job}
        try:
            await self._rewrite(archived)
        except StorageError:
            return False
        return True

    async def _rewrite(self, changed: Mapping[JobId, Job]) -> None:
        jobs = [changed.get(job.id, job) for job in self.table]
        jobs = [job for job in jobs if job.phase is not Phase.UNREADABLE]
        unreadable = self.unreadable.without(changed.keys())
        now = self._unix_clock()
        # Encoding a long history takes seconds, so the thread does that too.
        snapshots = (encode_record(snapshot_of(job, now)) for job in jobs)
        data = chain(snapshots, (record for _, record in unreadable.records))
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._replace_file, data, limiter=self._thread)
        self.unreadable = unreadable
        for job in changed.values():
            self.table.put(job)
        self.table.has_dropped_variables = False
        self._records_count = len(jobs)

    def _replace_file(self, data: Iterable[bytes]) -> None:
        self._file.replace(data)
        release_free_memory()
