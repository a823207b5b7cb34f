"""Replaces a model server with a copy on another node, without downtime.

The original is drained only while the replacement is ready, and stopped only if the replacement is
still ready afterwards. Any earlier failure leaves the original running. State is rebuilt from the
journal after a restart.

The replacement, also called the *copy*, is a new job. It is submitted on this node, and migrates to
its destination while it is still queued. Its phase here is therefore `QUEUED`, then `HANDED` (sent,
but not yet confirmed) and then `GONE`. To *drain* a server is to wait until its requests in flight
have finished.
"""

from collections.abc import Callable
from dataclasses import field
from typing import Annotated, NamedTuple

import structlog
import trio

from cluster.base.errors import Malformed
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.rows import Form, Row, blob, checked, optional, text
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from cluster.migration.ownership import JOB_ID, read_job
from esnode.base.beat import next_snapshot
from esnode.federation.calls import Call
from esnode.federation.codecs import as_row
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.replicas import (
    FailedReplacement,
    ReplacementJobs,
    is_superfluous,
    original_of,
    replacement_of,
)
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.model.codes import EventCode, EventMessage
from esnode.model.job_states import Phase, ReplacementStage

log = structlog.get_logger("esnode.jobs")

POLL_SECONDS = 1.0
UNPLACED_POLLS_MAX = 3
"""Consecutive polls in which a replacement is queued but not migrating before it is abandoned."""
SILENT_SECONDS_MAX = 300.0
"""A replacement on an unresponsive node is abandoned after this long."""
LINE_CHARACTERS_MAX = 200
KEPT_MAX = 200
"""How many finished replacements are remembered."""
BY = "esnode"


OVER = (ReplacementStage.REPLACED, ReplacementStage.GIVEN_UP)


@dataclass(slots=True, kw_only=True)
class Replacement:
    """An original server and the copy that replaces it."""

    original: JobId
    copy: JobId
    name: str
    to_name: str = ""
    stage: ReplacementStage = ReplacementStage.PLACING
    detail: str = ""
    began_unix_seconds: float
    heir: JobId | None = None
    """The replacement's own replacement, if its node was drained too."""
    silent_since_seconds: float | None = None
    """When the destination stopped responding, on the loop's clock; None while it responds."""


def _read_phase(word: str) -> str:
    if word not in ("", *Phase):
        raise Malformed("unknown phase")
    return word


_NODE_ID = Form(
    lambda value: NodeId(blob(KEY_ID_BYTES, bytes_min=KEY_ID_BYTES).reader(value)), bytes
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStatus:
    """A peer's report on a model server."""

    phase: Annotated[str, checked(str, _read_phase)]
    """Empty if the peer does not know the job."""
    why_silent: Annotated[str, text(LINE_CHARACTERS_MAX)]
    """Why the server is not ready; empty if it is."""
    to_node: Annotated[NodeId | None, optional(_NODE_ID, absent=b"")] = None
    """The node to which the job or its replacement migrated."""
    heir: Annotated[JobId | None, optional(checked(str, lambda job: job and read_job(job)))] = None
    """The job that replaced this server; empty if there is none, and None if the job is unknown."""

    @property
    def is_serving(self) -> bool:
        """Whether the server is ready for requests."""
        return self.phase == Phase.RUNNING and not self.why_silent

    @property
    def is_over(self) -> bool:
        """Whether the server can no longer become ready on that node."""
        return self.phase in ("", Phase.ENDED, Phase.DECLINED)


class ReadinessRequest(NamedTuple):
    """Asks a node whether one of its model servers is ready."""

    job: Annotated[JobId, JOB_ID]


READINESS = Call(
    "job-serving",
    as_row(Row(ReadinessRequest, (1,))),
    as_row(Row(ServerStatus, (1,), omissible_from="heir")),
)


@dataclass(slots=True, kw_only=True, eq=False)
class Replacer:
    """Monitors the replacements started by this node and retires their originals.

    `run` finds the replacements in the journal, and starts a `_follow` task for each. That task
    advances through the `ReplacementStage`s by polling the replacement's node, where `answer`
    reports whether the server is ready.
    """

    work: WorkloadManager
    peers: PeerAccess
    copies: ReplacementJobs
    is_leaving: Callable[[JobId], bool]
    """Whether a job is migrating."""
    unix_clock: Callable[[], float]
    notify: Callable[[str, JobId, str], None]
    """Emits a job event, given its kind, the job and a message."""
    known: dict[JobId, Replacement] = field(default_factory=dict)
    """By replacement job id, oldest first."""

    async def run(self, cleared: trio.Event) -> None:
        """Monitor replacements until cancelled."""
        await self.work.started.wait()
        await cleared.wait()
        async with trio.open_nursery() as nursery:
            while True:
                jobs = self.work.job_table
                for copy in [job for job in jobs if job.replaces]:
                    is_leftover = copy.phase is Phase.QUEUED and is_superfluous(copy, jobs)
                    is_replacement = is_leftover or original_of(copy, jobs) is not None
                    if is_replacement and copy.id not in self.known:
                        self.known[copy.id] = Replacement(
                            original=JobId(copy.replaces),
                            copy=copy.id,
                            name=copy.name,
                            to_name=copy.to_name,
                            began_unix_seconds=copy.submitted_unix_seconds,
                        )
                        nursery.start_soon(self._follow, self.known[copy.id])
                self._drop_old_records()
                await next_snapshot(POLL_SECONDS)

    async def answer(self, peer: NodeIdentity, request: ReadinessRequest) -> ServerStatus:
        """Serve a peer's readiness query for a local server."""
        job = self.work.job_table.get(request.job)
        if job is None:
            return ServerStatus(phase="", why_silent="")
        reason = job.reason
        if job.phase is Phase.RUNNING:
            reason = await self.work.why_not_ready(self.work.view(job.id))
        heir = replacement_of(job, self.work.job_table)
        to_node = job.to_node if heir is None else heir.to_node
        return ServerStatus(
            phase=str(job.phase),
            why_silent=reason,
            to_node=NodeId.parse(to_node) if to_node else None,
            heir=JobId("") if heir is None else heir.id,
        )

    async def _follow(self, replacement: Replacement) -> None:
        """Poll until the replacement is over, and act on the phase of the copy's record.

        - QUEUED: the copy is still on this node. Give up if no other node takes it.
        - HANDED: the copy was sent, and the destination has not confirmed it yet.
        - GONE: the destination has the copy. Ask that node whether the copy is ready.
        - Any other phase: give up, with the reason that the record states.
        """
        unplaced_count = 0
        node_to_poll: NodeId | None = None
        while replacement.stage not in OVER:
            copy = self.work.job_table.get(replacement.copy)
            original = self.work.job_table.get(replacement.original)
            if copy is None or original is None or not original.is_held:
                await self._conclude(replacement, copy, original)
                await trio.sleep(POLL_SECONDS)  # cancelling can fail while the disk is full
                continue
            replacement.to_name = copy.to_name or replacement.to_name
            if copy.phase is Phase.QUEUED:
                is_unplaced = not self.is_leaving(copy.id) and copy.id not in self.copies.placing
                unplaced_count = unplaced_count + 1 if is_unplaced else 0
                if unplaced_count >= UNPLACED_POLLS_MAX:
                    await self._give_up(replacement, "no other node accepted the replacement")
            elif copy.phase is Phase.GONE:
                node = node_to_poll or NodeId(bytes.fromhex(copy.to_node))
                node_to_poll = await self._poll_replacement(replacement, original, node)
            elif copy.phase is Phase.HANDED:
                await self._give_up_if_silent_too_long(
                    replacement, f"{copy.to_name} has not confirmed receipt of the replacement"
                )
            else:
                await self._give_up(replacement, copy.reason)
            await trio.sleep(POLL_SECONDS)

    async def _poll_replacement(
        self, replacement: Replacement, original: Job, node: NodeId
    ) -> NodeId:
        """Poll the replacement once; return the node to poll next."""
        try:
            status = await self._ask(node, replacement)
        except PeerRequestFailed as failed:
            replacement.stage = ReplacementStage.STARTING
            await self._give_up_if_silent_too_long(
                replacement, f"{self.peers.name_of(node)}: {failed}"
            )
            return node
        replacement.silent_since_seconds = None
        if status.to_node is not None:
            replacement.heir = status.heir or replacement.heir
            replacement.to_name = self.peers.name_of(status.to_node)
            return status.to_node
        if status.is_over:
            await self._give_up(
                replacement,
                status.why_silent or f"{replacement.to_name} has no record of the replacement",
            )
        elif not status.is_serving:
            replacement.stage = ReplacementStage.STARTING
            replacement.detail = status.why_silent
        elif original.phase is not Phase.STOPPING:
            await self._retire_original(replacement, original, node)
        return node

    async def _give_up_if_silent_too_long(self, replacement: Replacement, reason: str) -> None:
        """Record that the replacement's node is silent, and give up after `SILENT_SECONDS_MAX`.

        The replacement may still be running then. That is safe, because a replicated server may run
        twice.
        """
        replacement.detail = reason
        now = trio.current_time()
        if replacement.silent_since_seconds is None:
            replacement.silent_since_seconds = now
        if now - replacement.silent_since_seconds >= SILENT_SECONDS_MAX:
            minutes = SILENT_SECONDS_MAX / 60
            line = (
                f"no answer for {minutes:g} min; if the replacement still runs, it is now "
                "an independent job"
            )
            await self._give_up(replacement, f"{reason}: {line}")

    async def _retire_original(self, replacement: Replacement, original: Job, node: NodeId) -> None:
        """Drain the original, then stop it if the replacement is still ready."""
        self._enter(
            replacement,
            ReplacementStage.DRAINING,
            f"ready on {replacement.to_name}; draining in-flight requests",
        )
        runner = self.work.runners.get(original.id)
        if runner is not None:
            runner.stage = "draining"
            is_drained = await self._drain_original(replacement, original, node)
            if not is_drained or not await self._is_serving(replacement, node):
                # The original must go on serving, so undo its draining stage.
                if self.work.runners.get(original.id) is runner and runner.job.stop is None:
                    runner.stage = ""
                self._enter(
                    replacement,
                    ReplacementStage.STARTING,
                    f"no longer ready on {replacement.to_name}",
                )
                return
        try:
            await self.work.stop(
                original.id,
                StopPurpose.CANCEL,  # a resume would start a second server
                by=BY,
                reason=f"replaced by job {replacement.heir or replacement.copy} "
                f"on {replacement.to_name}",
                decision=replacement.copy,
            )
        except JobRefused as refused:
            replacement.detail = str(refused)
            if runner is not None and runner.job.stop is None:
                runner.stage = ""
            return
        self._enter(replacement, ReplacementStage.STOPPING, "")

    async def _drain_original(self, replacement: Replacement, original: Job, node: NodeId) -> bool:
        """Drain until idle or timed out; return False if the replacement stops being ready."""
        assert original.spec is not None
        is_drained = False
        async with trio.open_nursery() as nursery:

            async def watch() -> None:
                while not nursery.cancel_scope.cancel_called:
                    await trio.sleep(POLL_SECONDS)
                    if not await self._is_serving(replacement, node):
                        nursery.cancel_scope.cancel()

            nursery.start_soon(watch)
            with trio.move_on_after(original.spec.drain_timeout_seconds):
                await self.work.drain(original)
            is_drained = not nursery.cancel_scope.cancel_called
            nursery.cancel_scope.cancel()
        return is_drained

    async def _is_serving(self, replacement: Replacement, node: NodeId) -> bool:
        try:
            return (await self._ask(node, replacement)).is_serving
        except PeerRequestFailed:
            return False

    async def _ask(self, node: NodeId, replacement: Replacement) -> ServerStatus:
        request = ReadinessRequest(replacement.heir or replacement.copy)
        return await READINESS.ask(self.peers, node, request)

    async def _conclude(
        self, replacement: Replacement, copy: Job | None, original: Job | None
    ) -> None:
        """Conclude after the original has ended or left, or the replacement's record expired."""
        if original is not None and original.is_held:
            await self._give_up(
                replacement, "the replacement's record expired before it became ready"
            )
            return
        # `_retire_original` records the replacement's ID as the `decision` of the stop.
        stop = None if original is None else original.stop
        if stop is not None and stop.decision == replacement.copy:
            self._enter(
                replacement,
                ReplacementStage.REPLACED,
                f"job {replacement.heir or replacement.copy} is serving on {replacement.to_name}",
            )
            return

        # The original ended by other means. Cancel a copy that is still queued and no longer
        # needed; any other copy goes on as an independent job.
        is_wanted = original is not None and copy and not is_superfluous(copy, self.work.job_table)
        if copy is not None and copy.phase is Phase.QUEUED and not is_wanted:
            await self._give_up(replacement, "the original job was stopped")
            return
        where = f" on {replacement.to_name}" if replacement.to_name else ""
        reason = "" if original is None else f" ({original.reason})"
        line = (
            f"the original job has ended{reason}; "
            f"job {replacement.copy} is now an independent job{where}"
        )
        self._enter(replacement, ReplacementStage.REPLACED, line)

    async def _give_up(self, replacement: Replacement, reason: str) -> None:
        copy = self.work.job_table.get(replacement.copy)
        if copy is not None and copy.phase is Phase.QUEUED:
            try:
                await self.work.stop(copy.id, StopPurpose.CANCEL, by=BY, reason=reason)
            except JobRefused as refused:
                replacement.detail = str(refused)  # disk full; retried on the next poll
                return
        self.copies.vain[replacement.copy] = FailedReplacement(
            original=replacement.original, reason=reason, at_unix_seconds=self.unix_clock()
        )
        self._enter(replacement, ReplacementStage.GIVEN_UP, reason)

    def _enter(self, replacement: Replacement, stage: ReplacementStage, detail: str) -> None:
        if replacement.stage is not stage:
            log.info(
                "job_copy",
                job=replacement.original,
                copy=replacement.copy,
                stage=str(stage),
                detail=detail,
            )
            text = EventMessage(
                detail or f"on {replacement.to_name}", EventCode.REPLACEMENT_ADVANCED
            )
            self.notify(f"second copy {stage}", replacement.original, text)
        replacement.stage = stage
        replacement.detail = detail

    def _drop_old_records(self) -> None:
        over = [
            replacement.copy for replacement in self.known.values() if replacement.stage in OVER
        ]
        for copy in over[:-KEPT_MAX]:
            if self.work.job_table.get(copy) is None:
                del self.known[copy]
                self.copies.vain.pop(copy, None)
