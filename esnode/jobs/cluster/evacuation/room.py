"""Asks a busy node to make room for a job that must leave its node, and serves such requests.

- For a running job, the node preempts jobs of lower priority, and reserves their GPUs.
- For a queued job, the node agrees to accept the next migration without free capacity.

Neither request changes a job's owner.
"""

import msgspec
import structlog
import trio

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.migration.admission import JobAdmission
from esnode.jobs.migration.job_wire import JobTooLarge, decode_job, encode_job
from esnode.jobs.model.ids import BadJobId, JobId, parse_job_id
from esnode.jobs.model.job import Job
from esnode.jobs.placement.leaving import RoomRequest
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

_PASS_SECONDS = 3.0
"""How long a request waits for the scheduling pass that decides it."""
_ANSWER_SECONDS = 8.0


class _Request(msgspec.Struct, frozen=True):
    job: str
    work: bytes | None = None
    """The encoded job for which to preempt; None to ask for a place in the queue."""


class RoomAnswer(msgspec.Struct, frozen=True):
    """A node's answer."""

    is_granted: bool = False
    is_ready: bool = False
    """The migration can begin."""


ROOM = Call("job-room/1", as_json(_Request), as_json(RoomAnswer), needs_work_role=True)


@dataclass(slots=True, kw_only=True, eq=False)
class RoomRequests:
    """Both ends of the request."""

    admission: JobAdmission
    peers: PeerAccess

    async def ask_to_queue(self, job: Job, node: str) -> bool:
        """Return whether a peer will accept a queued job into its queue."""
        return (await self._ask(node, _Request(job.id))).is_granted

    async def ask_to_preempt(self, job: Job, node: str) -> RoomAnswer:
        """Ask a node, which may be this one, to preempt. Repeat the call to keep the GPUs."""
        if node == self.admission.scheduler.queue.own_id:
            return await self._preempt_for(job)
        try:
            work = encode_job(job, self.admission.unix_clock())
        except JobTooLarge:
            return RoomAnswer()
        return await self._ask(node, _Request(job.id, work))

    async def _ask(self, node: str, request: _Request) -> RoomAnswer:
        try:
            with trio.fail_after(_ANSWER_SECONDS):
                return await ROOM.ask(self.peers, NodeId(bytes.fromhex(node)), request)
        except (PeerRequestFailed, trio.TooSlowError) as error:
            log.debug("room_not_granted", job=request.job, node=node, detail=str(error))
            return RoomAnswer()

    async def answer(self, peer: NodeIdentity, request: _Request) -> RoomAnswer:
        """Serve a peer's request. Raises `PeerFault` or `Malformed`."""
        try:
            job_id = parse_job_id(request.job)
        except BadJobId:
            raise Malformed("malformed room request") from None
        if request.work is None:
            return self._accept_queued(job_id)
        if refusal := await self.admission.preflight(peer.node_id, request.work):
            raise PeerFault(refusal)
        known = self.admission.work.job_table.get(job_id)
        if known is not None and known.is_held:
            raise PeerFault("the job is already on this node")
        decoded = decode_job(request.work)
        job = Job(
            id=job_id,
            epoch=1,
            phase=Phase.QUEUED,
            spec=decoded.spec,
            owner=decoded.owner,
            waits_since_unix_seconds=decoded.waits_since_unix_seconds,
        )
        return await self._preempt_for(job)

    def _accept_queued(self, job_id: JobId) -> RoomAnswer:
        admission = self.admission
        admission.scheduler.queue.expect_handover(
            job_id, admission.work.job_table, admission.unix_clock()
        )
        return RoomAnswer(is_granted=True, is_ready=True)

    async def _preempt_for(self, job: Job) -> RoomAnswer:
        work = self.admission.work
        rooms = self.admission.scheduler.rooms
        now = self.admission.unix_clock()
        queued = replace(job, phase=Phase.QUEUED, gpus=())
        room = rooms.setdefault(job.id, RoomRequest(job=queued, renewed_unix_seconds=now))
        room.renewed_unix_seconds = now
        try:
            with trio.move_on_after(_PASS_SECONDS):
                while not room.is_considered:
                    await work.run_pass()
        finally:
            if not room.is_granted:
                rooms.pop(job.id, None)
        return RoomAnswer(is_granted=room.is_granted, is_ready=room.is_granted and room.is_ready)
