"""Two nodes that transfer a job's checkpoint with the real sender and receiver.

The network between them is a fake.
"""

import os
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.migration.destination import FetchCheckpoint
from cluster.migration.effects import Checkpoint, MigrationStep
from cluster.migration.messages import Stage
from esnode.base.clock import unix_seconds
from esnode.federation.peers import PeerRequestFailed
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT, CheckpointReceiver
from esnode.jobs.migration.checkpoint_sender import CheckpointSender
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.server import CheckpointServer
from esnode.jobs.migration.checkpoints.staging import StagingArea
from esnode.jobs.migration.preflight import PREFLIGHT, PreflightServer
from esnode.jobs.model.ids import JobId, make_job_id
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Starting, Submitted
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.stored_spec import encode_stored_spec
from tests.support.builders.calls import answered
from tests.support.builders.checkpoint_trees import (
    DESTINATION,
    QUICK,
    ROOMY,
    SECRET,
)
from tests.support.harness.cluster.hosts import until

SOURCE = NodeId(bytes([6]) * 16)
NOBODY = Owner(uid=65534, gid=65534)
CURRENT_USER = Owner(uid=os.geteuid(), gid=os.getegid())


def job_id(number: int = 1) -> JobId:
    return make_job_id(1_700_000_000.0, random.Random(number))


@dataclass
class Wire:
    """Delivers a node's requests to its peer."""

    serving: CheckpointServer | None = None
    preflight: PreflightServer | None = None
    """None imitates a destination that accepts every job."""

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        if kind == PREFLIGHT.kind:
            if self.preflight is None:
                return b"{}"
            return await answered(PREFLIGHT, self.preflight.answer, body, SOURCE)
        assert self.serving is not None
        try:
            return await answered(CHECKPOINT, self.serving.answer, body, DESTINATION)
        except PeerFault as fault:
            raise PeerRequestFailed(str(fault), is_refused=True) from None


@dataclass
class Node:
    """A node's checkpoint sender and receiver."""

    state: Path
    wire: Wire = field(default_factory=Wire)
    ahead_seconds: float = 0.0
    """The seconds by which this node's clocks are ahead."""
    kept: dict[JobId, Job] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.state.mkdir(parents=True, exist_ok=True)
        threads = DiskThreadPool()
        self.journal = JobJournal(self.state, self.unix)
        self.journal.load()
        deps: Any = SimpleNamespace(journal=self.journal)
        self.work = WorkloadManager(deps)
        self.work.started.set()
        self.receiver = CheckpointReceiver(
            work=self.work,
            peers=self.wire,
            staging=StagingArea(self.state, ROOMY),
            threads=threads,
            clock=lambda: trio.current_time() + self.ahead_seconds,
            unix_clock=self.unix,
            rng=random.Random(1),
            kept_job=self.kept.get,
            settings=QUICK,
        )
        self.serving = CheckpointServer(secret=SECRET, threads=threads)
        self.sender = CheckpointSender(self.work, self.serving, threads, self.receiver)

    def unix(self) -> float:
        return unix_seconds() + self.ahead_seconds

    def take_in(
        self,
        spec: dict[str, Any],
        *,
        owner: Owner = CURRENT_USER,
        digest: str = "",
        epoch: int = 1,
        number: int = 1,
    ) -> Job:
        """Add a job to this node.

        With a `digest`, the job has migrated here with a checkpoint of that hash.
        """
        submitted = Submitted(
            job=job_id(number),
            epoch=epoch,
            at_unix_seconds=self.unix(),
            spec=encode_stored_spec(read(spec)),
            uid=owner.uid,
            gid=owner.gid,
            from_node=SOURCE.hex() if digest else "",
            data_digest=digest,
            waits_since_unix_seconds=self.unix(),
        )
        return self.journal.table.apply(submitted)

    def start(self, job: Job) -> Job:
        starting = Starting(
            job=job.id, epoch=job.epoch, at_unix_seconds=self.unix(), attempt=1, boot_id="b1"
        )
        return self.journal.table.apply(starting)

    def folder(self, job: Job) -> Path:
        return self.work.folder_of(job.id)

    async def offer(self, job: Job) -> Checkpoint | None:
        return await self.sender(migration_of(job))

    async def fetch(self, job: Job, checkpoint: Checkpoint) -> str:
        """Fetch the checkpoint; return the error, or an empty string."""
        self.receiver.fetch(fetch_of(job, checkpoint))
        while True:
            progress = self.receiver.progress_of(job.id, checkpoint.digest)
            if progress.is_complete or progress.error:
                return progress.error
            await trio.sleep(0.002)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.receiver.run)
            await until(self.is_read)
            yield
            nursery.cancel_scope.cancel()

    def is_read(self) -> bool:
        try:
            self.receiver.progress_of(job_id(), bytes(32))
        except PeerFault:
            return False
        return True


def migration_of(job: Job, outcome: MigrationStep | None = None) -> Any:
    plan = SimpleNamespace(job=job.id, epoch=job.epoch, to=DESTINATION)
    return SimpleNamespace(job=job.id, departure=SimpleNamespace(plan=plan, outcome=outcome))


def read(spec: dict[str, Any]) -> JobSpec:
    return spec_of({"name": "counter", "command": ["true"], "checkpoint": {"class": "app"}} | spec)


def fetch_of(job: Job, checkpoint: Checkpoint) -> FetchCheckpoint:
    stage = Stage(
        job=job.id,
        epoch=job.epoch,
        digest=checkpoint.digest,
        manifest_bytes=checkpoint.manifest_bytes,
        data_bytes=checkpoint.data_bytes,
        entries_count=checkpoint.entries_count,
        token=checkpoint.token,
    )
    return FetchCheckpoint(source=SOURCE, stage=stage)
