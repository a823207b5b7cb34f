"""Source side of checkpoint migration: check the directory, then offer it to one destination.

A checkpoint on shared storage is not copied; the destination only has to prove that it sees the
files (see `preflight`). A job's private directory is hashed after the job has stopped, and the
destination then downloads it. A parameter named `trip` is the outbound migration.
"""

from functools import partial

import structlog

from cluster.base.ids import NodeId
from cluster.migration.effects import Checkpoint, MigrationStep
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.checkpoint_receiver import (
    REMOVE_SECONDS,
    CheckpointReceiver,
    needs_checkpoint_transfer,
    owner_id_of,
    why_not_transferable,
)
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool, DiskTimeout
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused, translate_os_errors
from esnode.jobs.migration.checkpoints.flushing import sync_checkpoint
from esnode.jobs.migration.checkpoints.requests import TransferId
from esnode.jobs.migration.checkpoints.safe_open import TreeLocation, opened_folder
from esnode.jobs.migration.checkpoints.server import CheckpointOffer, CheckpointServer
from esnode.jobs.migration.checkpoints.tree import SURVEY_SECONDS, hash_tree, scan_tree
from esnode.jobs.migration.checkpoints.workdir import set_aside
from esnode.jobs.migration.outbound import CheckpointProvider, NoCheckpoint, OutboundMigration
from esnode.jobs.migration.preflight import PreflightClient
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process.adapters import AdapterFailed
from esnode.jobs.process.ended_folders import has_entries
from esnode.jobs.process.launch import SENT_WORK, WORK
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

ESTIMATE_SECONDS = 5.0
"""Timeout for estimating checkpoint size; enough for about 100,000 files."""
_SCAN_ATTEMPTS = 3


class CheckpointSender(CheckpointProvider):
    """Offers the checkpoints of this node's jobs for transfer.

    A migration uses it in this order: `refusal_reason` and `expected_bytes` while the job runs,
    `prepare` just before the stop, a call of the object after the stop, and `finish` at the end.
    """

    def __init__(
        self,
        work: WorkloadManager,
        serving: CheckpointServer,
        threads: DiskThreadPool,
        receiver: CheckpointReceiver,
    ):
        self._preflight = PreflightClient(receiver.peers)
        self._work = work
        self._server = serving
        self._threads = threads
        self._checkpoints = receiver
        self._offers = dict[JobId, tuple[TransferId, TreeLocation]]()

    async def refusal_reason(self, job: Job, to: NodeId) -> str:
        """Return why a migration to the node would fail, without disturbing the job."""
        try:
            saved_bytes = await self._check(job, to, is_stop_next=False)
            if saved_bytes or not _is_shared(job):  # the check of shared storage admits too
                await self._preflight.check_admission(job, to, saved_bytes)
        except CheckpointRefused as refused:
            return str(refused)
        return ""

    async def prepare(self, job: Job, to: NodeId) -> None:
        """Check the checkpoint, and flush a shared one, just before the job is stopped.

        Raises:
            NoCheckpoint: the checkpoint cannot be transferred.
        """
        try:
            await self._check(job, to, is_stop_next=True)
        except CheckpointRefused as refused:
            raise NoCheckpoint(str(refused)) from None

    async def _check(self, job: Job, to: NodeId, *, is_stop_next: bool) -> int | None:
        """Return the bytes to copy; None if unknown. Raises `CheckpointRefused`."""
        if job.spec is None:
            return 0
        if needs_checkpoint_transfer(job) and (fault := why_not_transferable(job.spec)):
            raise CheckpointRefused(fault)
        seconds = SURVEY_SECONDS if is_stop_next else ESTIMATE_SECONDS
        if _is_shared(job):
            await self._preflight.check_shared(job, to, should_flush=is_stop_next)
        if not await self._has_private_files(job):
            return 0
        # A job that has not started here still has its files in the staging area.
        return await self._scan(job, self._workdir_of(job), seconds) if job.attempt else None

    async def _has_private_files(self, job: Job) -> bool:
        if job.spec is None or job.spec.workdir is not None:
            return False
        if job.data_digest or not job.attempt:
            return bool(job.data_digest)
        # A private checkpoint is sent even if it is empty, to replace an earlier stay's files.
        if job.spec.checkpoint == "app" and not job.spec.checkpoint_is_shared:
            return True
        folder = self._work.folder_of(job.id)
        return await self._threads.run(folder, partial(has_entries, folder / WORK))

    def _workdir_of(self, job: Job) -> TreeLocation:
        return TreeLocation(base=self._work.folder_of(job.id), within=WORK, is_workdir=True)

    async def _scan(self, job: Job, location: TreeLocation, seconds: float) -> int | None:
        """Return the size of the files; None if unknown. Raises `CheckpointRefused`."""
        scan = partial(_size_bytes, location, owner_id_of(job.owner))
        try:
            return await self._threads.run(location, scan, seconds=seconds)
        except DiskTimeout:
            if seconds > ESTIMATE_SECONDS:
                raise
            return None

    async def __call__(self, trip: OutboundMigration) -> Checkpoint | None:
        """Hash a stopped job's checkpoint and offer it to the destination only.

        Returns None if there is nothing to transfer: no directory, or verified shared storage.

        Raises:
            NoCheckpoint: the checkpoint cannot be transferred.
        """
        job = self._work.job_table.get(trip.job)
        if job is None or job.spec is None:
            return None
        if needs_checkpoint_transfer(job) and (fault := why_not_transferable(job.spec)):
            raise NoCheckpoint(fault)
        owner_id = owner_id_of(job.owner)
        plan = trip.departure.plan
        try:
            await self._checkpoints.lay_out(job)  # the job may have arrived but never started
            if _is_shared(job):
                await self._preflight.check_shared(job, plan.to, should_flush=True, is_final=True)
            if not await self._has_private_files(job):
                return None
            location = self._workdir_of(job)
            if await self._threads.run(location, partial(_is_missing, location)):
                return None
            await sync_checkpoint(location, self._threads, owner_id=owner_id)
            hashed = await hash_tree(location, self._threads, owner_id=owner_id)
        except (CheckpointRefused, AdapterFailed) as refused:
            raise NoCheckpoint(f"cannot transfer the checkpoint: {refused}") from None
        transfer_id = TransferId(job=plan.job, epoch=plan.epoch, digest=hashed.digest)
        token = self._server.offer(
            CheckpointOffer(
                passage=transfer_id,
                destination_id=plan.to,
                place=location,
                manifest=hashed.manifest,
                encoded=hashed.encoded,
                marks=hashed.marks,
            )
        )
        self._offers[trip.job] = transfer_id, location
        return Checkpoint(
            digest=hashed.digest,
            manifest_bytes=len(hashed.encoded),
            data_bytes=hashed.manifest.content_bytes,
            entries_count=len(hashed.manifest.entries),
            token=token,
        )

    async def expected_bytes(self, job: Job) -> int | None:
        """Estimate the size of the files to transfer; None if unknown."""
        try:
            if not await self._has_private_files(job):
                return 0
            return await self._scan(job, self._workdir_of(job), ESTIMATE_SECONDS)
        except CheckpointRefused:  # `prepare` reports it
            return None

    async def finish(self, trip: OutboundMigration) -> None:
        """Withdraw the offer of a finished migration, and let a copied private directory expire.

        After a crash at this point, the copy stays, like the last copy of any job.
        """
        if (offer := self._offers.pop(trip.job, None)) is None:
            return
        transfer_id, location = offer
        self._server.withdraw(transfer_id)
        if trip.departure.outcome is MigrationStep.RELEASED:
            try:
                await self._threads.run(
                    location, partial(self._set_aside, trip.job), seconds=REMOVE_SECONDS
                )
            except CheckpointRefused as refused:
                log.warning("job_folder_not_removed", detail=str(refused))

    def _set_aside(self, job_id: JobId) -> None:
        job = self._work.job_table.get(job_id)
        if job is not None and job.phase is Phase.GONE:
            folder = self._work.folder_of(job_id)
            set_aside(folder / WORK, folder / SENT_WORK)


def _is_shared(job: Job) -> bool:
    return job.spec is not None and job.spec.checkpoint_is_shared and needs_checkpoint_transfer(job)


def _is_missing(location: TreeLocation) -> bool:
    """Return whether the job has yet to create its directory. A missing base is an error."""
    with translate_os_errors(location):
        location.base.stat()
        try:
            with opened_folder(location):
                return False
        except FileNotFoundError:
            return True


def _size_bytes(location: TreeLocation, owner_id: int | None) -> int | None:
    """Validate a directory that is in use; return None if it is missing or keeps changing."""
    for _ in range(_SCAN_ATTEMPTS):
        try:
            return sum(file.mark.size_bytes for file in scan_tree(location, owner_id).files())
        except CheckpointRefused as refused:
            if not isinstance(refused.__context__, FileNotFoundError):
                raise
    return None
