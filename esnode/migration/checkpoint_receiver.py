"""What a job takes along, at the taker: fetched, laid out, and forgotten once it may go.

Its own file because it is where jobs meet checkpoints: which folder it is, for how long it is kept,
and when a copy that lies here may go. A job that saves nothing takes nothing, and begins anew. It
must not know who runs where.
"""

import os
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path

import structlog
import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.rack.migration.destination import Fetch, Progress
from cluster.rack.migration.messages import Stage
from esnode.migration.checkpoints.blocking import Threads
from esnode.migration.checkpoints.cleanup import remove_folders
from esnode.migration.checkpoints.client import Pull, Ticket
from esnode.migration.checkpoints.errors import CheckpointRefused
from esnode.migration.checkpoints.fetch_state import FetchSettings
from esnode.migration.checkpoints.manifest import MANIFEST_BYTES_MAX, Digest
from esnode.migration.checkpoints.requests import QUESTION, Passage
from esnode.migration.checkpoints.restore import Owner, lay_out
from esnode.migration.checkpoints.safe_open import Place
from esnode.migration.checkpoints.shared_storage import prove
from esnode.migration.checkpoints.staging import Claim, Staging
from esnode.migration.checkpoints.transport import CarryFailed, CarryRefused
from esnode.migration.checkpoints.workdir import Home, laid_since
from esnode.migration.peers import AskFailed, Neighbours
from esnode.migration.verified_checkpoints import Proved
from esnode.workloads.adapters import AdapterFailed
from esnode.workloads.ids import JobId, is_job_id
from esnode.workloads.job import Job
from esnode.workloads.job import Owner as JobOwner
from esnode.workloads.launch import WORK
from esnode.workloads.manager import Workloads
from esnode.workloads.retention import ENDED_KEPT_SECONDS
from esnode.workloads.spec import JobSpec

log = structlog.get_logger("esnode.jobs")

KEPT_SECONDS = 600.0
"""A copy stays for so long after it was laid out, or last spoken of. Source: work, section 2.3,
step 8."""
MANIFESTS_BYTES_MAX = 2 * MANIFEST_BYTES_MAX
"""Of all descriptions that are held at once, by what their givers say."""
COLLECT_SECONDS = 60.0
REMOVE_SECONDS = 600.0
"""For the disk to let go of what nobody needs."""


def takes_along(job: Job) -> bool:
    """Whether there is something without which it would begin anew."""
    return (
        job.spec is not None
        and job.spec.checkpoint == "app"
        and bool(job.attempt or job.data_digest)
    )


def why_not_carried(spec: JobSpec) -> str:
    """Why what a job saves cannot come to another node; empty where it can. Both sides ask this:
    what a job or a peer names, the agent neither copies from there nor writes there.
    """
    if spec.checkpoint_is_shared and spec.workdir is None:
        return "checkpoint.shared needs a workdir that both nodes see: name it, or leave shared out"
    if spec.workdir is not None and not spec.checkpoint_is_shared:
        return (
            "what it saves lies in a folder of its node: say checkpoint.shared, or leave workdir "
            "out"
        )
    return ""


def place_of(spec: JobSpec, folder: Path) -> Place:
    """Where a job saves; `folder` is its own one in the state folder."""
    if spec.workdir is not None:
        return Place(base=Path(spec.workdir), within=_below(spec))
    return Place(base=folder, within="/".join(filter(None, (WORK, _below(spec)))))


def _below(spec: JobSpec) -> str:
    return "" if spec.checkpoint_path == "." else spec.checkpoint_path


def owner_id_of(owner: JobOwner) -> int | None:
    """Whose everything has to be that is read for a job; root's may read all."""
    return owner.uid or None


@dataclass(slots=True, eq=False)
class _Coming:
    pull: Pull
    manifest_bytes: int
    trouble: str = ""
    """Why it did not come; empty while it is coming."""


@dataclass(slots=True, eq=False)
class _Carrier:
    neighbours: Neighbours
    giver: NodeId

    async def ask(self, question: bytes) -> tuple[bytes, ...]:
        """The answer of the giver."""
        try:
            return (await self.neighbours.ask(self.giver, QUESTION, question),)
        except AskFailed as failed:
            raise (CarryRefused if failed.is_refused else CarryFailed)(str(failed)) from None


@dataclass(slots=True, kw_only=True, eq=False)
class Luggage:
    """The taker's half."""

    work: Workloads
    neighbours: Neighbours
    staging: Staging
    threads: Threads
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    rng: random.Random
    kept_job: Callable[[JobId], Job | None]
    """A job of another node for which a place is kept here."""
    settings: FetchSettings = field(default_factory=FetchSettings)
    _coming: dict[bytes, _Coming] = field(default_factory=dict)
    """Until they are whole, or their trouble is told."""
    _whole: set[bytes] | None = None
    """Those that lie here, or are seen from here; None until the disk was read. Kept in memory, so
    that no question of a peer waits for a disk."""
    _spoken_of: dict[bytes, float] = field(default_factory=dict)
    """When something was last heard of them, on the clock of the agent."""
    _needed: set[bytes] = field(default_factory=set)
    """What stays. Always this one set: a thread that removes looks at it while more comes, also one
    that was given up on a silent disk."""
    _proved: Proved = field(init=False)
    """Of the whole ones, those that are shared."""
    _nursery: trio.Nursery | None = None

    def __post_init__(self) -> None:
        self._proved = Proved(self.work.means.journal.folder, self.threads)

    async def run(self) -> None:
        """Fetch what is asked for, and let go of what nobody needs, until cancelled."""
        await self.work.begun.wait()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            while self._whole is None:
                await self._learn()
            while True:
                await self._collect()
                await trio.sleep(COLLECT_SECONDS)

    async def _learn(self) -> None:
        """What lies here from before: it may still be asked for."""
        try:
            held = await self.threads.run(self.staging.folder, self.staging.held)
            proved = await self._proved.read()
        except CheckpointRefused as refused:
            log.warning("checkpoints_not_read", detail=str(refused))
            await trio.sleep(COLLECT_SECONDS)
            return
        here = (*(one.claim.digest for one in held), *proved)
        self._spoken_of |= dict.fromkeys(here, self.clock())
        self._whole = {one.claim.digest for one in held if one.is_whole} | proved

    def progress_of(self, digest: bytes) -> Progress:
        """How far a checkpoint is; a trouble is told once, and then it may be tried again.

        Raises:
            PeerFault: that is not known yet.
        """
        if self._whole is None:
            raise PeerFault("the checkpoints of this node are not read yet; ask again")
        coming = self._coming.get(digest)
        if coming is None:
            if digest in self._whole:
                self._speak_of(digest)  # whoever asks is about to rely on it
            return Progress(is_whole=digest in self._whole)
        if coming.trouble:
            del self._coming[digest]
            return Progress(trouble=coming.trouble)
        progress = coming.pull.progress()
        return Progress(verified_bytes=0 if progress is None else progress.verified_bytes)

    def fetch(self, fetch: Fetch) -> None:
        """Begin to fetch a checkpoint, unless that is under way."""
        stage = fetch.stage
        if stage.digest in self._coming or self._nursery is None:
            return
        self._speak_of(stage.digest)
        claim = Claim(
            digest=Digest(stage.digest),
            manifest_bytes=stage.manifest_bytes,
            content_bytes=stage.data_bytes,
            entries_count=stage.entries_count,
        )
        passage = Passage(job=stage.job, epoch=stage.epoch, digest=claim.digest)
        pull = Pull(
            Ticket(passage=passage, claim=claim, token=stage.token),
            carrier=_Carrier(self.neighbours, fetch.giver),
            staging=self.staging,
            threads=self.threads,
            clock=self.clock,
            rng=self.rng,
            settings=self.settings,
        )
        held_bytes = sum(one.manifest_bytes for one in self._coming.values() if not one.trouble)
        coming = self._coming[stage.digest] = _Coming(pull, stage.manifest_bytes)
        if held_bytes + stage.manifest_bytes > MANIFESTS_BYTES_MAX:
            coming.trouble = "this node reads the descriptions of other checkpoints; try again"
            return
        self._nursery.start_soon(self._carry, coming, stage)

    def _speak_of(self, digest: bytes) -> None:
        self._spoken_of[digest] = self.clock()
        self._needed.add(digest)

    async def _carry(self, coming: _Coming, stage: Stage) -> None:
        try:
            await self._bring(coming.pull, stage)
        except CheckpointRefused as refused:
            coming.trouble = str(refused)
            log.warning("checkpoint_not_fetched", detail=coming.trouble)
        else:
            assert self._whole is not None
            self._whole.add(stage.digest)
            del self._coming[stage.digest]
        self._speak_of(stage.digest)

    async def _bring(self, pull: Pull, stage: Stage) -> None:
        job = self.kept_job(JobId(stage.job))
        if job is None or job.spec is None:
            raise CheckpointRefused("no place is kept for its job any more")
        fault = why_not_carried(job.spec)
        if not fault and stage.is_shared != job.spec.checkpoint_is_shared:
            fault = "its job says otherwise whether it is shared"
        if fault:
            raise CheckpointRefused(fault)
        if not stage.is_shared:
            await pull.run()
            return
        manifest = await pull.manifest()
        place = place_of(job.spec, Path("/"))  # a workdir, as was just made sure of
        digest, owner_id = Digest(stage.digest), owner_id_of(job.owner)
        await prove(place, manifest, digest, self.threads, owner_id=owner_id)
        await self._proved.add(stage.digest)

    # -- before the first start -------------------------------------------------------------------

    async def lay_out(self, job: Job) -> None:
        """Put what a job brought to where it will look for it, once.

        Raises:
            AdapterFailed: that cannot be done now; one line.
        """
        if job.spec is None or not _has_brought(job):
            return
        home, run = self._home_of(job), partial(self.threads.run, seconds=REMOVE_SECONDS)
        try:
            if await run(home.folder, home.laid_unix_seconds) is not None:
                return
            if fault := why_not_carried(job.spec):
                raise AdapterFailed(fault)
            if not await run(home.folder, home.is_built):
                await self._build(job, job.spec, home)
            await run(home.folder, home.move_in)
        except CheckpointRefused as refused:
            raise AdapterFailed(str(refused)) from None

    async def _build(self, job: Job, spec: JobSpec, home: Home) -> None:
        digest = Digest(bytes.fromhex(job.data_digest))
        staged = await self.threads.run(home.folder, partial(self.staging.find, digest))
        if staged is None or not staged.is_whole:
            raise AdapterFailed("the checkpoint that it goes on from is not on this disk")
        owner = None
        if os.geteuid() == 0:
            owner = Owner(user_id=job.owner.uid, group_id=job.owner.gid)
        await lay_out(staged, home.new, owner, self.threads, within=_below(spec))
        await self.threads.run(home.folder, home.built)

    def _home_of(self, job: Job) -> Home:
        mark = f"{job.came_epoch} {job.data_digest}\n"
        return Home(folder=self.work.folder_of(job.id), work=WORK, mark=mark)

    # -- letting go -------------------------------------------------------------------------------

    async def _collect(self) -> None:
        """What neither comes, nor was spoken of lately, nor is still to be laid out, goes; and the
        folders of jobs that are forgotten.
        """
        run = partial(self.threads.run, seconds=REMOVE_SECONDS)
        homes = {job.id: self._home_of(job) for job in self.work.book if _has_brought(job)}
        try:
            self._let_go(await run(self.staging.folder, partial(laid_since, homes)))
            await run(self.staging.folder, partial(self.staging.collect, self._needed))
        except CheckpointRefused as refused:
            log.warning("checkpoint_not_removed", detail=str(refused))
        folder, since = self.work.means.journal.folder, self.unix_clock() - ENDED_KEPT_SECONDS
        remove = partial(remove_folders, folder, self._is_forgotten)
        try:
            await run(folder, partial(remove, unchanged_since_unix_seconds=since))
        except CheckpointRefused as refused:
            log.warning("job_folder_not_removed", detail=str(refused))

    def _let_go(self, laid: Mapping[JobId, float | None]) -> None:
        """Know no more of what is not needed; the disk follows."""
        oldest, oldest_unix = self.clock() - KEPT_SECONDS, self.unix_clock() - KEPT_SECONDS
        self._spoken_of = {
            digest: at
            for digest, at in self._spoken_of.items()
            if at > oldest or (digest in self._coming and not self._coming[digest].trouble)
        }
        self._coming = {key: one for key, one in self._coming.items() if key in self._spoken_of}
        held = [
            job for job in self.work.book if (job.is_held or job.is_resumable) and _has_brought(job)
        ]
        unlaid = (one.data_digest for one in held if (laid.get(one.id) or inf) > oldest_unix)
        needed = {*self._spoken_of, *map(bytes.fromhex, unlaid)}
        self._needed |= needed
        self._needed &= needed
        if self._whole is not None:
            self._whole &= self._needed
            self._proved.let_go(self._needed)

    def _is_forgotten(self, name: str) -> bool:
        return is_job_id(name) and self.work.book.get(JobId(name)) is None


def _has_brought(job: Job) -> bool:
    """Whether it came with a checkpoint that was copied."""
    return bool(job.data_digest) and job.spec is not None and not job.spec.checkpoint_is_shared
