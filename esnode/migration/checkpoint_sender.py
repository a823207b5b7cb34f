"""Source side of checkpoint migration: build the manifest and offer it to one destination."""

from functools import partial

from cluster.rack.migration.effects import Checkpoint
from esnode.migration.checkpoint_receiver import (
    CheckpointReceiver,
    checkpoint_location,
    needs_checkpoint_transfer,
    owner_id_of,
    why_not_transferable,
)
from esnode.migration.checkpoints.blocking import DiskThreadPool
from esnode.migration.checkpoints.errors import CheckpointRefused
from esnode.migration.checkpoints.requests import TransferId
from esnode.migration.checkpoints.server import CheckpointOffer, CheckpointServer
from esnode.migration.checkpoints.shared_storage import sync_checkpoint
from esnode.migration.checkpoints.tree import hash_tree, scan_tree
from esnode.migration.outbound import CheckpointProvider, NoCheckpoint, OutboundMigration
from esnode.workloads.adapters import AdapterFailed
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job
from esnode.workloads.manager import WorkloadManager

ESTIMATE_SECONDS = 5.0
"""Timeout for estimating checkpoint size; enough for about 100,000 files."""


class CheckpointSender(CheckpointProvider):
    """Offers the checkpoints of this node's jobs for transfer."""

    def __init__(
        self,
        work: WorkloadManager,
        serving: CheckpointServer,
        threads: DiskThreadPool,
        luggage: CheckpointReceiver,
    ):
        self._work = work
        self._serving = serving
        self._threads = threads
        self._checkpoints = luggage
        self._passages = dict[JobId, TransferId]()

    async def __call__(self, trip: OutboundMigration) -> Checkpoint | None:
        """Hash a stopped job's checkpoint and offer it to the destination only.

        Raises:
            NoCheckpoint: the checkpoint cannot be transferred.
        """
        job = self._work.job_table.get(trip.job)
        if job is None or job.spec is None or not needs_checkpoint_transfer(job):
            return None
        if fault := why_not_transferable(job.spec):
            raise NoCheckpoint(fault)
        location, owner_id = (
            checkpoint_location(job.spec, self._work.folder_of(job.id)),
            owner_id_of(job.owner),
        )
        try:
            await self._checkpoints.lay_out(job)  # the job may have arrived but never started
            await sync_checkpoint(location, self._threads, owner_id=owner_id)
            taken = await hash_tree(location, self._threads, owner_id=owner_id)
        except (CheckpointRefused, AdapterFailed) as refused:
            raise NoCheckpoint(f"cannot transfer the checkpoint: {refused}") from None
        plan = trip.departure.plan
        passage = TransferId(job=plan.job, epoch=plan.epoch, digest=taken.digest)
        token = self._serving.offer(
            CheckpointOffer(
                passage=passage,
                taker_id=plan.to,
                place=location,
                manifest=taken.manifest,
                encoded=taken.encoded,
                marks=taken.marks,
                is_shared=job.spec.checkpoint_is_shared,
            )
        )
        self._passages[trip.job] = passage
        return Checkpoint(
            digest=taken.digest,
            manifest_bytes=len(taken.encoded),
            data_bytes=taken.manifest.content_bytes,
            entries_count=len(taken.manifest.entries),
            token=token,
            is_shared=job.spec.checkpoint_is_shared,
        )

    async def expected_bytes(self, job: Job) -> int | None:
        """Estimate the size of the checkpoint to transfer; None if unknown."""
        if job.spec is None or not needs_checkpoint_transfer(job) or job.spec.checkpoint_is_shared:
            return 0
        location = checkpoint_location(job.spec, self._work.folder_of(job.id))
        scan = partial(scan_tree, location, owner_id_of(job.owner))
        try:
            seen = await self._threads.run(location, scan, seconds=ESTIMATE_SECONDS)
        except CheckpointRefused:  # the job may be writing to it
            return None
        return sum(file.mark.size_bytes for file in seen.files())

    def forget(self, trip: OutboundMigration) -> None:
        """Withdraw the checkpoint offer of a finished migration."""
        passage = self._passages.pop(trip.job, None)
        if passage is not None:
            self._serving.withdraw(passage)
