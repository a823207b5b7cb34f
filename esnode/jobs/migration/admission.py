"""Admission checks for jobs from other nodes: user policy, files, disk space and capacity.

In this module, `work` as a parameter is an encoded job, and a *place* is a reservation of capacity.
A function named `why_...` returns the reason for a refusal, or an
empty string if there is none.
"""

from collections.abc import Callable
from dataclasses import field

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.rows import printable
from cluster.base.structs import dataclass, replace
from cluster.migration.ownership import digest_of
from esnode.base.thread_pools import thread_pool
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.job_wire import decode_job
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import resource_request_of
from esnode.jobs.placement.rules.filters import usable_gpus
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.process.file_versions import first_other_version
from esnode.jobs.process.project_access import why_other_folder
from esnode.jobs.process.runnable import why_not_runnable
from esnode.model.job_states import Phase

FILES_SECONDS = 3.0
CACHE_ENTRIES_MAX = 64
_UNKNOWN_USER_SECONDS = 3600.0
"""How long after its last refusal a user without a matching account is reported."""
TAKES_NONE = "none"
TAKES_ALL = "all"


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalAccounts:
    """The agent's uid and the local user database."""

    own_uid: int
    name_of: Callable[[int], str | None]
    """Maps a uid to a user name; None if the user does not exist."""


@dataclass(slots=True, kw_only=True, eq=False)
class JobAdmission:
    """Decides whether this node accepts a remote job, and reserves capacity for it.

    A check has two halves. `resolve_user` and the `check_` methods may block, so they run first, in
    threads, and cache their results. `why_never` and `why_no_place` then decide from those caches
    without waiting.
    """

    work: WorkloadManager
    scheduler: LocalScheduler
    account: LocalAccounts
    takes: str
    """The `jobs_from_peers` policy: `TAKES_NONE`, `TAKES_USERS` (all but root) or `TAKES_ALL`."""
    unix_clock: Callable[[], float]
    why_closed: Callable[[], str]
    """Why this node accepts no new jobs; empty if it does."""
    check_room: Callable[[int], None]
    """Raises `CheckpointRefused` if a checkpoint of the given size in bytes does not fit."""
    _names: dict[int, str | None] = field(default_factory=dict)
    """User names by UID; None for a user who does not exist."""
    _file_errors: dict[bytes, str] = field(default_factory=dict)
    """Missing-file errors, by job digest."""
    _disk_space_errors: dict[bytes, str] = field(default_factory=dict)
    """Disk space errors, by job digest."""
    _version_errors: dict[bytes, str] = field(default_factory=dict)
    """Errors about files that differ from the source's, by job digest."""
    _refused_users: dict[int, tuple[str, float]] = field(default_factory=dict)
    """By UID, the name of each user without a matching account, and the time of the refusal."""

    async def resolve_user(self, uid: int) -> None:
        """Resolve and cache a user name, with a timeout because directory services can hang."""
        with trio.move_on_after(FILES_SECONDS) as lookup:
            name = await trio.to_thread.run_sync(
                self.account.name_of, uid, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
        # Only now: a concurrent check of the same user still needs the previous result.
        self._names.pop(uid, None)
        if not lookup.cancelled_caught:
            self._names[uid] = name
        while len(self._names) > CACHE_ENTRIES_MAX:
            del self._names[next(iter(self._names))]

    async def check_files(self, work: bytes) -> None:
        """Check that the job's files exist and cache the result for the admission check."""
        try:
            decoded = decode_job(work)
        except Malformed:
            return  # `why_never` rejects the job
        await self.resolve_user(decoded.owner.uid)
        reason = "checking the job's files on the destination timed out"
        with files_deadline(FILES_SECONDS):
            missing = await check_user_files(why_not_runnable, decoded.spec, decoded.paths)
            # This node reads no files as a user whose jobs it rejects.
            if not missing and not self.why_not_as(decoded.owner):
                missing = await check_user_files(why_other_folder, decoded.paths, decoded.owner)
            reason = missing
        _remember(self._file_errors, work, reason)

    async def check_versions(self, work: bytes) -> None:
        """Compare the job's files with the source's, before that stops the job; cache the result.

        Call `check_files` first, which looks up the user.
        """
        try:
            decoded = decode_job(work)
        except Malformed:
            return
        if not decoded.versions or self.why_not_as(decoded.owner):
            return  # this node reads no files as a user whose jobs it rejects
        reason = "comparing the job's files on the destination timed out"
        with files_deadline(FILES_SECONDS):
            path = await check_user_files(first_other_version, decoded.versions, decoded.owner)
            reason = path and (
                f"{path} is missing or has other content on the destination; copy it there, or "
                "use shared storage"
            )
        _remember(self._version_errors, work, reason)

    async def check_disk_space(self, work: bytes) -> None:
        """Check for checkpoint disk space before the source stops the job; cache the result."""
        try:
            saved_bytes = decode_job(work).saved_bytes
        except Malformed:
            return
        reason = ""
        if saved_bytes:
            reason = "checking disk space for the checkpoint on the destination timed out"
            with trio.move_on_after(FILES_SECONDS):
                reason = await trio.to_thread.run_sync(
                    self._why_no_disk_space,
                    saved_bytes,
                    abandon_on_cancel=True,
                    limiter=thread_pool(__name__),
                )
        _remember(self._disk_space_errors, work, reason)

    def _why_no_disk_space(self, saved_bytes: int) -> str:
        try:
            self.check_room(saved_bytes)
        except CheckpointRefused as refused:
            return str(refused)
        return ""

    async def preflight(self, source: NodeId, work: bytes) -> str:
        """Return why a reservation would fail even with free capacity; empty if it would not."""
        await self.check_files(work)
        await self.check_versions(work)
        await self.check_disk_space(work)
        return self._why_refused(source, work)

    def _why_refused(self, source: NodeId, work: bytes) -> str:
        digest = digest_of(work)
        return (
            self.why_never(source, work)
            or self._version_errors.get(digest, "")
            or self._disk_space_errors.get(digest, "")
        )

    def why_no_place(self, job: str, source: NodeId, work: bytes) -> str:
        """Reserve capacity for a job; return the reason on failure, else an empty string."""
        if refusal := self._why_refused(source, work):
            return refusal
        if not self.work.gate.is_open:
            return f"job starts are blocked on the node: {self.work.gate.reason}"
        decoded = decode_job(work)
        stored_job = Job(
            id=JobId(job),
            epoch=1,
            phase=Phase.RUNNING,
            spec=decoded.spec,
            owner=decoded.owner,
            waits_since_unix_seconds=decoded.waits_since_unix_seconds,
        )
        now = self.unix_clock()
        if self.scheduler.queue.expects_handover(stored_job.id, now):
            self.scheduler.joining[stored_job.id] = stored_job
            return ""
        job_table = self.work.job_table
        snapshot = self.work.snapshot
        refusals = self.scheduler.keep_place(stored_job, job_table, snapshot, now)
        # If the job does not fit, try to make room by preempting other jobs.
        if refusals and decoded.is_room_wanted:
            refusals = self.scheduler.promise_room(stored_job, job_table, snapshot, now)
        return "; ".join(refusals)

    def why_never(self, source: NodeId, work: bytes) -> str:
        """Return why the job cannot run here even with free capacity; empty if it can."""
        if self.work.error:
            return f"the destination is not accepting jobs: {self.work.error}"
        closed = self.why_closed()
        if closed:
            return closed
        try:
            decoded = decode_job(work)
        except Malformed as malformed:
            return str(malformed)
        file_error = self._file_errors.get(digest_of(work), "")
        if decoded.spec.notifies and not self.work.deps.has_webhook:
            return "the job has --notify, and the destination has no alert_webhook_url"
        return self.why_not_as(decoded.owner) or self.why_unsuitable(decoded.spec) or file_error

    def why_not_as(self, owner: Owner) -> str:
        """Return why this user's remote jobs are rejected; empty if they are accepted."""
        account = self.account
        if self.takes == TAKES_NONE:
            return 'the destination rejects remote jobs (jobs_from_peers = "none")'
        if owner.uid == 0 and self.takes != TAKES_ALL:
            return (
                "the destination rejects remote jobs that run as root; set "
                'jobs_from_peers = "all" there and restart its agent'
            )
        if account.own_uid not in (0, owner.uid):
            # Short, because a waiting job's reason has little room for each node.
            return "the destination runs no user's jobs; run `service.sh allow-jobs` there"
        if owner.uid not in self._names:
            return f"lookup of user {owner.uid} failed on the destination"
        refusal = self._why_no_account(owner)
        self._refused_users.pop(owner.uid, None)
        if refusal and len(self._refused_users) < CACHE_ENTRIES_MAX:
            self._refused_users[owner.uid] = owner.user or f"user {owner.uid}", self.unix_clock()
        return refusal

    def unknown_users(self) -> list[str]:
        """Return the users whose jobs were recently refused for want of a matching account."""
        now = self.unix_clock()
        for uid, (_, refused_at) in list(self._refused_users.items()):
            if abs(now - refused_at) > _UNKNOWN_USER_SECONDS:
                del self._refused_users[uid]
        return sorted(printable(user) for user, _ in self._refused_users.values())

    def _why_no_account(self, owner: Owner) -> str:
        name = self._names[owner.uid]
        if name is None:
            return f"user {owner.uid} ({owner.user}) does not exist on the destination"
        if owner.user and name != owner.user:
            return f"user {owner.uid} is {owner.user} on the source but {name} on the destination"
        return ""

    def drop_place(self, job: str) -> None:
        """Release the job's reservation."""
        self.scheduler.drop_place(JobId(job))

    def why_unsuitable(self, spec: JobSpec) -> str:
        """Return why the job's placement or this node's GPUs rule the node out; else empty."""
        snapshot = self.work.snapshot
        own_node = self.scheduler.node()
        if spec.nodes and own_node.name not in spec.nodes and own_node.id not in spec.nodes:
            return "the destination is not in the job's placement.nodes"
        if spec.racks and own_node.rack not in spec.racks:
            return "the destination is not in the job's placement.racks"
        if spec.is_pinned:
            return "the job is pinned to its node"
        if snapshot is None:
            return "the node has no telemetry yet"
        if not spec.gpu_count:
            return ""

        # The scheduler derives its request from a `Job`, so wrap the spec in a temporary one.
        temporary_job = Job(id=JobId("0"), epoch=1, phase=Phase.RUNNING, spec=spec)
        machine = self.scheduler.machine(self.work.job_table, snapshot, self.unix_clock())
        request = resource_request_of(temporary_job)
        count = len(usable_gpus(request, with_healthy_gpus(machine, request)))
        if count < spec.gpu_count:
            return f"the job needs {spec.gpu_count} GPUs; suitable GPUs on the destination: {count}"
        return ""


def _remember(cache: dict[bytes, str], work: bytes, reason: str) -> None:
    cache.pop(digest_of(work), None)
    cache[digest_of(work)] = reason
    while len(cache) > CACHE_ENTRIES_MAX:
        del cache[next(iter(cache))]


def with_healthy_gpus(machine: NodeCapacity, need: ResourceRequest) -> NodeCapacity:
    """Return the node as if all GPUs were cool and responsive.

    The reservation already passed every filter, so a brief GPU fault must not cause the ownership
    token to be declined permanently.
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
