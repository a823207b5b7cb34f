"""Whether this machine takes a job of another node: now, and ever.

Its own file because these are the rules by which a node guards itself against its peers: as whom it
runs their jobs, and what it cannot run at all. It must not know how a place is chosen.
"""

from collections.abc import Callable
from dataclasses import field

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.rack.migration.ownership import digest_of
from esnode.migration.checkpoints.errors import CheckpointRefused
from esnode.migration.job_wire import Work, decode_work
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job, Owner, Phase
from esnode.workloads.local_scheduler import LocalPlacer
from esnode.workloads.machine import need_of
from esnode.workloads.manager import Workloads
from esnode.workloads.runnable import why_not_runnable
from esnode.workloads.scheduler.filters import usable_gpus
from esnode.workloads.scheduler.machine import MachinePlace
from esnode.workloads.scheduler.request import Need

FILES_SECONDS = 3.0
LOOKED_MAX = 64
TAKES_NONE, TAKES_USERS, TAKES_ALL = "none", "users", "all"


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """Who a user is on this machine."""

    own_uid: int
    """As whom the agent runs."""
    name_of: Callable[[int], str | None]
    """What a user is called here; None for one that is not."""


@dataclass(slots=True, kw_only=True, eq=False)
class MachineJudge:
    """The judge of one machine."""

    work: Workloads
    placer: LocalPlacer
    account: Account
    takes: str
    """Whose jobs are taken from other nodes: `TAKES_NONE`, `TAKES_USERS` (not root's), all."""
    unix_clock: Callable[[], float]
    why_closed: Callable[[], str]
    """Why nothing new is to come here (drained, paused); empty while it may."""
    check_room: Callable[[int], None]
    """Raises CheckpointRefused where so many bytes that a job has saved have no room."""
    _names: dict[int, str | None] = field(default_factory=dict)
    """Of users, as they were looked up last."""
    _lacking: dict[bytes, str] = field(default_factory=dict)
    """What this machine lacks of the works that were looked at last."""
    _crowded: dict[bytes, str] = field(default_factory=dict)
    """Why what they have saved has no room here now."""

    async def look_up(self, uid: int) -> None:
        """Find out who a user is here; a directory of users may hang, and the agent must not."""
        self._names.pop(uid, None)
        with trio.move_on_after(FILES_SECONDS):
            name = await trio.to_thread.run_sync(self.account.name_of, uid, abandon_on_cancel=True)
            self._names[uid] = name
        while len(self._names) > LOOKED_MAX:
            del self._names[next(iter(self._names))]

    async def look_for_files(self, work: bytes) -> None:
        """Find out whether a job would find its files here, before anything is said about it."""
        try:
            read = decode_work(work)
        except Malformed:
            return  # it is declined for that
        await self.look_up(read.owner.uid)
        line = "its files are on a disk there that hangs"
        with trio.move_on_after(FILES_SECONDS):
            line = await trio.to_thread.run_sync(
                why_not_runnable, read.spec, read.paths, abandon_on_cancel=True
            )
        _remember(self._lacking, work, line)

    async def look_for_room(self, work: bytes) -> None:
        """Find out whether what a job has saved has room here, before it is stopped for that."""
        try:
            saved_bytes = decode_work(work).saved_bytes
        except Malformed:
            return
        line = ""
        if saved_bytes:
            line = "the disk there hangs on which what it has saved would lie"
            with trio.move_on_after(FILES_SECONDS):
                line = await trio.to_thread.run_sync(
                    self._why_no_room, saved_bytes, abandon_on_cancel=True
                )
        _remember(self._crowded, work, line)

    def _why_no_room(self, saved_bytes: int) -> str:
        try:
            self.check_room(saved_bytes)
        except CheckpointRefused as refused:
            return str(refused)
        return ""

    def why_no_place(self, job: str, giver: NodeId, work: bytes) -> str:
        """Why it cannot be placed now; empty where a place has been kept."""
        never = self.why_never(giver, work) or self._crowded.get(digest_of(work), "")
        if never:
            return never
        if not self.work.means.gate.is_open:
            return f"this machine starts no work now: {self.work.means.gate.reason}"
        read = decode_work(work)
        kept = Job(
            id=JobId(job),
            epoch=1,
            phase=Phase.RUNNING,
            spec=read.spec,
            owner=read.owner,
            waits_since_unix_seconds=read.waits_since_unix_seconds,
        )
        now, book, snapshot = self.unix_clock(), self.work.book, self.work.snapshot
        refusals = self.placer.keep_place(kept, book, snapshot, now)
        if refusals and read.is_room_wanted:
            refusals = self.placer.promise_room(kept, book, snapshot, now)
        return "; ".join(refusals)

    def why_never(self, giver: NodeId, work: bytes) -> str:
        """Why it could not be run here at all; empty where it could."""
        if self.work.trouble:
            return f"this node takes no jobs: {self.work.trouble}"
        closed = self.why_closed()
        if closed:
            return closed
        try:
            read = decode_work(work)
        except Malformed as malformed:
            return str(malformed)
        lacking = self._lacking.get(digest_of(work), "")
        return self.why_not_as(read.owner) or self._why_not_here(read) or lacking

    def why_not_as(self, owner: Owner) -> str:
        """Why nothing of this user's is run here; empty where it is."""
        account = self.account
        if self.takes == TAKES_NONE:
            return 'it takes no jobs of other nodes (jobs_from_peers = "none" there)'
        if owner.uid == 0 and self.takes != TAKES_ALL:
            return 'it runs no jobs of other nodes\' root; jobs_from_peers = "all" there lets it'
        if account.own_uid not in (0, owner.uid):
            return f"the agent there runs as user {account.own_uid} and can run its own jobs only"
        if owner.uid not in self._names:
            return f"who user {owner.uid} is cannot be looked up there"
        name = self._names[owner.uid]
        if name is None:
            return f"there is no user {owner.uid} ({owner.user}) there"
        if owner.user and name != owner.user:
            return f"user {owner.uid} is {owner.user} at its node and {name} there"
        return ""

    def drop_place(self, job: str) -> None:
        """The place is not kept any more."""
        self.placer.drop_place(JobId(job))

    def _why_not_here(self, work: Work) -> str:
        spec, snapshot = work.spec, self.work.snapshot
        name = self.placer.node()
        if spec.nodes and name.name not in spec.nodes and name.id not in spec.nodes:
            return "it is not one of the nodes that the job wants"
        if spec.racks and name.rack not in spec.racks:
            return "it is not in one of the racks that the job wants"
        if spec.is_pinned:
            return "the job is pinned to its node"
        if snapshot is None:
            return "the machine is not read yet"
        if not spec.gpu_count:
            return ""
        kept = Job(id=JobId("0"), epoch=1, phase=Phase.RUNNING, spec=spec)
        machine = self.placer.machine(self.work.book, snapshot, self.unix_clock())
        need = need_of(kept)
        count = len(usable_gpus(need, at_its_best(machine, need)))
        if count < spec.gpu_count:
            return f"it needs {spec.gpu_count} GPUs, of which {count} are there that could take it"
        return ""


def _remember(known: dict[bytes, str], work: bytes, line: str) -> None:
    """What was found out last stands last, and the oldest goes."""
    known.pop(digest_of(work), None)
    known[digest_of(work)] = line
    while len(known) > LOOKED_MAX:
        del known[next(iter(known))]


def at_its_best(machine: MachinePlace, need: Need) -> MachinePlace:
    """The machine once its GPUs are cool and answer: a right that comes while one is silent for a
    second is not to be declined for ever. A place was kept for the job before, by all rules.
    """
    gpus = (
        replace(
            gpu,
            is_up=True,
            is_taking_work=True,
            margin_celsius=None,
            model=gpu.model or next(iter(need.gpu_models), ""),
            memory_total_bytes=gpu.memory_total_bytes or need.gpu_memory_bytes,
        )
        for gpu in machine.gpus
    )
    return replace(machine, gpus=tuple(gpus))
