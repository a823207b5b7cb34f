"""Destination side of checkpoint migration: fetch, restore and garbage collection.

A checkpoint is a directory tree. Its *manifest* lists the files with their hashes, and the
manifest's hash is the checkpoint's *digest*. A copied checkpoint is first *staged*, that is,
downloaded into the agent's state directory, and later *restored* into the job's working directory.
A *shared* checkpoint is on storage that both nodes mount, and is not copied. A job's private
directory is copied as a whole, in the same way as a checkpoint.
"""

import contextlib
import os
import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import structlog
import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.migration.destination import FetchCheckpoint, Progress
from cluster.migration.messages import Stage
from esnode.base.expiry_file import StoredExpiryClock
from esnode.federation.calls import Call
from esnode.federation.codecs import FRAMES, as_row
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.cleanup import remove_folders
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.checkpoints.fetch_state import FetchSettings
from esnode.jobs.migration.checkpoints.manifest import MANIFEST_BYTES_MAX, Digest
from esnode.jobs.migration.checkpoints.requests import (
    CHECKPOINT_REQUEST,
    CheckpointRequest,
    TransferId,
)
from esnode.jobs.migration.checkpoints.staging import DeclaredSize, StagingArea
from esnode.jobs.migration.checkpoints.transport import TransferFailed, TransferRefused
from esnode.jobs.migration.checkpoints.workdir import WorkdirSwap, restore_times, take_back
from esnode.jobs.model.ids import JobId, is_job_id
from esnode.jobs.model.job import Job
from esnode.jobs.model.job import Owner as JobOwner
from esnode.jobs.model.retention import ENDED_KEPT_SECONDS
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.process.adapters import AdapterFailed
from esnode.jobs.process.launch import SENT_WORK, USER_FOLDERS, WORK
from esnode.model.job_states import OWNED_PHASES, Phase

if TYPE_CHECKING:
    from esnode.jobs.migration.checkpoints.client import CheckpointDownload

log = structlog.get_logger("esnode.jobs")

RETENTION_SECONDS = 600.0
"""Retention of a staged checkpoint after it was restored or last referenced."""
MANIFESTS_BYTES_MAX = 2 * MANIFEST_BYTES_MAX
"""Limit on the total declared size of manifests held in memory."""
COLLECT_SECONDS = 60.0
_PASSES_PER_FOLDER_SEARCH = 10
"""A node may have 10,000 job folders, and an expired job's folder is a week old anyway."""
REMOVE_SECONDS = 600.0
"""Timeout for deleting unused checkpoints."""


def needs_checkpoint_transfer(job: Job) -> bool:
    """Return whether the job may have a checkpoint that must migrate with it."""
    if job.spec is None or job.spec.checkpoint != "app":
        return False
    is_shared = job.spec.checkpoint_is_shared and not why_not_transferable(job.spec)
    return bool(job.attempt or job.data_digest or (is_shared and job.history.attempts))


def why_not_transferable(spec: JobSpec) -> str:
    """Return why the job's checkpoint cannot migrate; empty if it can.

    Both nodes check this: the agent never copies from or to a path chosen by a job or a peer.
    """
    if spec.checkpoint != "app" and spec.workdir is None:
        return ""  # only the private directory is copied
    if spec.checkpoint_path.startswith("/"):
        if spec.checkpoint_is_shared:
            return ""
        return (
            "an absolute checkpoint.path is not copied: set checkpoint.shared if it is on shared "
            "storage, or use a relative path"
        )
    if spec.checkpoint_is_shared and spec.workdir is None:
        return (
            "checkpoint.shared needs a workdir on shared storage: set workdir, or remove "
            "checkpoint.shared"
        )
    if spec.workdir is not None and not spec.checkpoint_is_shared:
        return (
            "the checkpoint is in a node-local workdir: set checkpoint.shared if the workdir is "
            "on shared storage, or remove workdir"
        )
    return ""


def _relative_path(spec: JobSpec) -> str:
    return "" if spec.checkpoint_path == "." else spec.checkpoint_path


def owner_id_of(owner: JobOwner) -> int | None:
    """Return the uid that must own all checkpoint files; None (unrestricted) for root."""
    return owner.uid or None


@dataclass(slots=True, eq=False)
class _Transfer:
    pull: CheckpointDownload
    manifest_bytes: int
    error: str = ""
    """The transfer error; empty while in progress."""


CHECKPOINT = Call("checkpoint", as_row(CHECKPOINT_REQUEST), FRAMES)


@dataclass(slots=True, eq=False)
class _PeerTransport:
    peers: PeerAccess
    source: NodeId

    async def ask(self, question: CheckpointRequest) -> tuple[bytes, ...]:
        try:
            return tuple(await CHECKPOINT.ask(self.peers, self.source, question))
        except PeerRequestFailed as failed:
            error_type = TransferRefused if failed.is_refused else TransferFailed
            raise error_type(str(failed)) from None


@dataclass(slots=True, kw_only=True, eq=False)
class CheckpointReceiver:
    """Fetches, restores and expires the checkpoints of inbound jobs.

    `fetch` downloads a checkpoint into the staging area, while the source polls `progress_of`.
    Before the job starts, `lay_out` restores the checkpoint into its workdir, and deletes the
    staged one unless another job needs it. `run` deletes any other staged checkpoint once no
    transfer and no unrestored job has needed it for `RETENTION_SECONDS`.
    A checkpoint is identified by the digest of its manifest.
    """

    work: WorkloadManager
    peers: PeerAccess
    staging: StagingArea
    threads: DiskThreadPool
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    rng: random.Random
    kept_job: Callable[[JobId], Job | None]
    """Looks up a remote job that has a reservation on this node."""
    settings: FetchSettings = field(default_factory=FetchSettings)
    _transfers: dict[bytes, _Transfer] = field(default_factory=dict)
    """Transfers, until they complete or their error is reported."""
    _complete: set[bytes] | None = None
    """Complete checkpoints, cached so that RPCs never wait for the disk; None until loaded."""
    _last_used_at: dict[bytes, float] = field(default_factory=dict)
    """Time of each checkpoint's last reference, on the agent's clock."""
    _arrivals: dict[bytes, set[str]] = field(default_factory=dict)
    """By digest: the jobs whose sources have asked about it. The journal may lack them yet."""
    _taken: set[bytes] = field(default_factory=set)
    """The checkpoints whose files are being handed to a job, and so serve no other."""
    _needed: set[bytes] = field(default_factory=set)
    """Digests to retain. Mutate in place: cleanup threads, even abandoned ones, read this set."""
    _restoring: WeakValueDictionary[JobId, trio.Lock] = field(default_factory=WeakValueDictionary)
    _expiry: StoredExpiryClock | None = None
    """A persisted clock that decides when files on disk are old enough to delete."""
    _passes_count: int = 0
    _nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Run transfers and garbage collection until cancelled."""
        await self.work.started.wait()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            while self._complete is None:
                await self._load_staged()
            while True:
                await self._collect()
                await trio.sleep(COLLECT_SECONDS)

    async def _load_staged(self) -> None:
        """Load checkpoints staged before the agent restarted."""
        try:
            staged = await self.threads.run(self.staging.folder, self.staging.held)
        except CheckpointRefused as refused:
            log.warning("checkpoints_not_read", detail=str(refused))
            await trio.sleep(COLLECT_SECONDS)
            return
        digests = (checkpoint.claim.digest for checkpoint in staged)
        self._last_used_at |= dict.fromkeys(digests, self.clock())
        self._complete = {checkpoint.claim.digest for checkpoint in staged if checkpoint.is_whole}

    def progress_of(self, job: str, digest: bytes) -> Progress:
        """Return transfer progress. An error is reported once, then the fetch can be retried.

        Raises:
            PeerFault: staged checkpoints are not loaded yet.
        """
        if self._complete is None:
            raise PeerFault("the destination has not loaded its checkpoints yet; retry")
        transfer = self._transfers.get(digest)
        if transfer is None:
            is_complete = digest in self._complete and digest not in self._taken
            if is_complete:  # the caller is about to rely on the checkpoint
                self._mark_in_use(digest)
                self._arrivals.setdefault(digest, set()).add(job)
            return Progress(is_complete=is_complete)
        if transfer.error:
            del self._transfers[digest]
            return Progress(error=transfer.error)
        progress = transfer.pull.progress()
        return Progress(verified_bytes=0 if progress is None else progress.verified_bytes)

    def fetch(self, fetch: FetchCheckpoint) -> None:
        """Start fetching a checkpoint unless the transfer is already running."""
        from esnode.jobs.migration.checkpoints.client import CheckpointDownload, DownloadTicket

        stage = fetch.stage
        if stage.digest in self._transfers or stage.digest in self._taken or self._nursery is None:
            return
        self._mark_in_use(stage.digest)
        claim = DeclaredSize(
            digest=Digest(stage.digest),
            manifest_bytes=stage.manifest_bytes,
            content_bytes=stage.data_bytes,
            entries_count=stage.entries_count,
        )
        transfer_id = TransferId(job=stage.job, epoch=stage.epoch, digest=claim.digest)
        download = CheckpointDownload(
            DownloadTicket(passage=transfer_id, claim=claim, token=stage.token),
            carrier=_PeerTransport(self.peers, fetch.source),
            staging=self.staging,
            threads=self.threads,
            clock=self.clock,
            rng=self.rng,
            settings=self.settings,
        )
        held_bytes = sum(
            transfer.manifest_bytes for transfer in self._transfers.values() if not transfer.error
        )
        transfer = self._transfers[stage.digest] = _Transfer(download, stage.manifest_bytes)
        if held_bytes + stage.manifest_bytes > MANIFESTS_BYTES_MAX:
            transfer.error = "the destination is busy with other checkpoint manifests; try again"
            return
        self._nursery.start_soon(self._run_transfer, transfer, stage)

    def _mark_in_use(self, digest: bytes) -> None:
        self._last_used_at[digest] = self.clock()
        self._needed.add(digest)

    async def _run_transfer(self, transfer: _Transfer, stage: Stage) -> None:
        try:
            await self._download(transfer.pull, stage)
        except CheckpointRefused as refused:
            transfer.error = str(refused)
            log.warning("checkpoint_not_fetched", detail=transfer.error)
        else:
            assert self._complete is not None
            self._complete.add(stage.digest)
            del self._transfers[stage.digest]
        self._mark_in_use(stage.digest)

    async def _download(self, download: CheckpointDownload, stage: Stage) -> None:
        job = self.kept_job(JobId(stage.job))
        if job is None or job.spec is None:
            raise CheckpointRefused("the job no longer has a reservation on the destination")
        if fault := why_not_transferable(job.spec):
            raise CheckpointRefused(fault)
        if job.spec.workdir:
            raise CheckpointRefused(
                "the transfer does not match the job's checkpoint.shared setting"
            )
        await download.run()

    async def lay_out(self, job: Job) -> None:
        """Restore a migrated or reclaimed job's files, once. Raises `AdapterFailed`."""
        if _is_reclaimed(job):
            folder = self.work.folder_of(job.id)
            try:
                await self.threads.run(
                    folder, partial(take_back, folder / WORK, folder / SENT_WORK)
                )
            except CheckpointRefused as refused:
                raise AdapterFailed(str(refused)) from None
        if job.spec is None or not _has_copied_checkpoint(job):
            return
        async with self._restoring.setdefault(job.id, trio.Lock()):
            await self._restore(job, job.spec)

    async def _restore(self, job: Job, spec: JobSpec) -> None:
        swap = self._workdir_swap(job)
        run = partial(self.threads.run, seconds=REMOVE_SECONDS)
        try:
            if await run(swap.folder, swap.laid_unix_seconds) is not None:
                return
            if fault := why_not_transferable(spec):
                raise AdapterFailed(fault)
            with self._taking(job) as digest:
                if not await run(swap.folder, swap.is_built):
                    await self._build(job, spec, swap, may_link=digest is not None)
                if digest is not None:
                    if self._complete is not None:
                        self._complete.discard(digest)
                    await run(self.staging.folder, partial(self.staging.discard, digest))
            await run(swap.folder, swap.move_in)
        except CheckpointRefused as refused:
            raise AdapterFailed(str(refused)) from None

    @contextlib.contextmanager
    def _taking(self, job: Job) -> Iterator[Digest | None]:
        """Reserve a staged checkpoint for one job. Yields None if another job may need it too.

        Two jobs have the same digest if their files are equal, as in a sweep's first seconds.
        """
        digest = Digest(bytes.fromhex(job.data_digest))
        users = self._arrivals.get(digest, set()) | {
            other.id
            for other in self.work.job_table
            if other.data_digest == job.data_digest and other.phase is not Phase.GONE
        }
        if users - {job.id} or digest in self._transfers:
            yield None
            return
        self._taken.add(digest)
        try:
            yield digest
        finally:
            self._taken.discard(digest)

    async def _build(self, job: Job, spec: JobSpec, swap: WorkdirSwap, *, may_link: bool) -> None:
        from esnode.jobs.migration.checkpoints.restore import FileOwner, restore_checkpoint

        digest = Digest(bytes.fromhex(job.data_digest))
        staged = await self.threads.run(swap.folder, partial(self.staging.find, digest))
        if staged is None or not staged.is_whole:
            raise AdapterFailed("the checkpoint to resume from is missing on the job's node")
        owner = None
        if os.geteuid() == 0:
            owner = FileOwner(user_id=job.owner.uid, group_id=job.owner.gid)
        await restore_checkpoint(
            staged, swap.new, owner, self.threads, within=_relative_path(spec), may_link=may_link
        )
        await self.threads.run(swap.folder, swap.built)

    # The marker identifies this arrival, because a job can come to the same node twice.
    def _workdir_swap(self, job: Job) -> WorkdirSwap:
        mark = f"{job.came_epoch} {job.data_digest}\n"
        return WorkdirSwap(folder=self.work.folder_of(job.id), work=WORK, mark=mark)

    async def _collect(self) -> None:
        """Delete unused checkpoints and the directories of expired jobs."""
        run = partial(self.threads.run, seconds=REMOVE_SECONDS)
        swaps = {
            job.id: self._workdir_swap(job)
            for job in self.work.job_table
            if _has_copied_checkpoint(job)
        }
        folder = self.work.journal.folder
        try:
            advance = partial(self._advance_expiry, folder, self.clock(), self.unix_clock())
            expiry = await self.threads.run(folder, advance)
        except CheckpointRefused as refused:
            log.warning("checkpoint_not_removed", detail=str(refused))
            return
        try:
            restored_at = await run(self.staging.folder, partial(restore_times, swaps))
            self._expire_unused(restored_at, expiry.cutoff_unix_seconds(RETENTION_SECONDS))
            await run(self.staging.folder, partial(self.staging.collect, self._needed))
            await self._restore_ended(restored_at)
        except CheckpointRefused as refused:
            log.warning("checkpoint_not_removed", detail=str(refused))
        is_search_due = self._passes_count % _PASSES_PER_FOLDER_SEARCH == 0
        self._passes_count += 1
        if not is_search_due:
            return
        since = expiry.cutoff_unix_seconds(ENDED_KEPT_SECONDS)
        remove = partial(remove_folders, folder, self._is_forgotten, spared=USER_FOLDERS)
        try:
            await run(folder, partial(remove, unchanged_since_unix_seconds=since))
        except CheckpointRefused as refused:
            log.warning("job_folder_not_removed", detail=str(refused))

    async def _restore_ended(self, restored_at: Mapping[JobId, float | None]) -> None:
        """Restore the files of jobs that ended before a start could, because they would expire."""
        for job in self.work.job_table.held(Phase.ENDED):
            is_staged = job.id in restored_at and restored_at[job.id] is None
            if _is_reclaimed(job) or (job.is_cancelled and is_staged):
                with contextlib.suppress(AdapterFailed):  # retried at the next pass
                    await self.lay_out(job)

    def _advance_expiry(self, folder: Path, now: float, unix_seconds: float) -> StoredExpiryClock:
        self._expiry = self._expiry or StoredExpiryClock(folder / "clock.json")
        self._expiry.advance(now, unix_seconds)
        return self._expiry

    def _expire_unused(self, restored_at: Mapping[JobId, float | None], oldest_unix: float) -> None:
        """Drop unused checkpoints from memory, before they are deleted from disk.

        A checkpoint stays if it was used recently, if its transfer has not failed, or if a job
        needs it. A job needs its checkpoint until the restore is older than `oldest_unix`.
        """
        oldest = self.clock() - RETENTION_SECONDS
        self._last_used_at = {
            digest: at
            for digest, at in self._last_used_at.items()
            if at > oldest or (digest in self._transfers and not self._transfers[digest].error)
        }
        self._transfers = {
            key: transfer for key, transfer in self._transfers.items() if key in self._last_used_at
        }
        self._arrivals = {
            digest: jobs for digest, jobs in self._arrivals.items() if digest in self._last_used_at
        }
        held = [
            job
            for job in self.work.job_table.held(*OWNED_PHASES, Phase.ENDED, Phase.UNREADABLE)
            if _has_copied_checkpoint(job)
        ]

        # `inf` stands for a checkpoint that has not been restored yet, and so never expires.
        unrestored = (
            job.data_digest for job in held if (restored_at.get(job.id) or inf) > oldest_unix
        )
        needed = {*self._last_used_at, *map(bytes.fromhex, unrestored)}
        # Together these two lines assign `needed` in place, without ever dropping a needed digest.
        self._needed |= needed
        self._needed &= needed
        if self._complete is not None:
            self._complete &= self._needed

    def _is_forgotten(self, name: str) -> bool:
        return is_job_id(name) and self.work.job_table.get(JobId(name)) is None


def _is_reclaimed(job: Job) -> bool:
    """Return whether the job came from a dead node, and has a private directory."""
    is_private = job.spec is not None and job.spec.workdir is None
    return is_private and job.came_epoch > 1 and not job.from_node


def _has_copied_checkpoint(job: Job) -> bool:
    """Return whether the job arrived with a copied checkpoint or private directory."""
    if not job.data_digest or job.spec is None:
        return False
    return job.spec.workdir is None or not job.spec.checkpoint_is_shared
