"""Forwards job requests to the node that owns the job, and serves such requests from peers.

A request may outlast a peer RPC, and the stream client may repeat an RPC. The owner therefore runs
each request once, in the background, and the sender repeats the RPC until it gets the reply.
"""

import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import field
from math import inf
from typing import Any

import msgspec
import structlog
import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import WORK, NodeId
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json, or_empty
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.cluster.queries.forwarding_wire import (
    VALID_SECONDS,
    Envelope,
    JobRequest,
    Reply,
    unseal,
)
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.admission import JobAdmission
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.model.routes.jobs import JOB_TERMINAL
from esnode.model.routes.route import Role, Route
from esnode.model.routes.table import RouteMatch, match_forwarded

log = structlog.get_logger("esnode.jobs")

FORWARD = Call("job-request", as_json(Envelope), or_empty(as_json(Reply)))
"""No reply means that the request is still running."""
REQUEST_SECONDS = 55.0
POLL_SECONDS = 1.0
PER_PEER_MAX = 1000
"""Requests of one peer that are running, or whose reply is kept."""


@dataclass(slots=True, eq=False)
class _Call:
    """A forwarded request that is running or has finished."""

    done: trio.Event = field(default_factory=trio.Event)
    reply: Reply | None = None
    expires_at: float = inf


async def forward(peers: PeerAccess, to: NodeId, envelope: Envelope) -> Reply:
    """Send a request to a peer and return its reply.

    Raises:
        PeerRequestFailed: the peer is unreachable or refuses the RPC.
    """
    reply = None
    try:
        with trio.fail_after(REQUEST_SECONDS):
            while reply is None:
                reply = await FORWARD.ask(peers, to, envelope)
    except trio.TooSlowError:
        raise PeerRequestFailed(f"no reply within {REQUEST_SECONDS:g} s") from None
    return reply


@dataclass(slots=True, kw_only=True, eq=False)
class ForwardedRequests:
    """Authorizes and runs the requests that peers forward to this node."""

    work: WorkloadManager
    peers: PeerAccess
    admission: JobAdmission
    verify_operator: Callable[[Envelope, JobRequest], str]
    """Returns the signer's name, or raises `PeerFault`."""
    execute: Callable[[JobRequest, str], Awaitable[Reply]]
    """Runs an authorized request on behalf of the named caller."""
    record_refusal: Callable[[NodeIdentity, str, Route[Any] | None], Awaitable[None]] | None = None
    """Gets the peer, the user that it named, and the route if that can be forwarded."""
    _nursery: trio.Nursery | None = None
    _calls: dict[tuple[NodeId, bytes], _Call] = field(default_factory=dict)
    """By sending node and hash of the request, so that a repeated RPC finds its call."""

    async def run(self) -> None:
        """Run requests until cancelled."""
        await self.work.started.wait()
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    async def answer(self, peer: NodeIdentity, envelope: Envelope) -> Reply | None:
        """Serve one RPC.

        Raises:
            PeerFault: the request is malformed or misdirected, or the peer sends too many.
        """
        request = unseal(envelope)
        local_node = self.peers.own()
        if local_node is None or self._nursery is None:
            raise PeerFault("the agent is starting or stopping")
        if (request.via, request.to) != (peer.node_id.hex(), local_node.node_id.hex()):
            raise PeerFault("the request was made for other nodes")
        now = trio.current_time()
        self._calls = {key: call for key, call in self._calls.items() if call.expires_at > now}
        key = peer.node_id, hashlib.sha256(envelope.request).digest()
        call = self._calls.get(key)
        if call is None:
            if sum(sender == peer.node_id for sender, _ in self._calls) >= PER_PEER_MAX:
                raise PeerFault("too many forwarded requests; retry in a few minutes")
            call = self._calls[key] = _Call()
            self._nursery.start_soon(self._run, call, local_node.name, peer, envelope, request)
        with trio.move_on_after(POLL_SECONDS):
            await call.done.wait()
        if call.reply and _may_be_repeated(request):
            call.expires_at = now  # logs are large, and a terminal's exchanges are many
        return call.reply

    async def _run(
        self, call: _Call, node: str, peer: NodeIdentity, envelope: Envelope, request: JobRequest
    ) -> None:
        try:
            with trio.fail_after(REQUEST_SECONDS):
                reply = await self._serve(node, peer, envelope, request)
        except Exception:  # one request must not stop the agent
            log.exception("forwarded_request_failed", peer=peer.name, path=request.path)
            reply = _error(500, "failed", f"The request failed on {node}; see its agent's log.")
        call.reply = reply
        # Kept for as long as the signature is valid, so that a replay has no effect.
        call.expires_at = trio.current_time() + 2 * VALID_SECONDS
        call.done.set()

    async def _serve(
        self, node: str, peer: NodeIdentity, envelope: Envelope, request: JobRequest
    ) -> Reply:
        match = match_forwarded("GET" if request.body is None else "POST", request.path)
        caller = await self._authorize(node, peer, envelope, request, match)
        if isinstance(caller, str):
            return await self.execute(request, caller)
        if caller.status == 403 and self.record_refusal is not None:
            await self.record_refusal(peer, envelope.user, None if match is None else match.route)
        return caller

    async def _authorize(
        self,
        node: str,
        peer: NodeIdentity,
        envelope: Envelope,
        request: JobRequest,
        match: RouteMatch | None,
    ) -> str | Reply:
        """Return the caller's name, which is empty for a public read, or the error reply."""
        if match is None:
            return _error(403, "not-allowed", "Only requests about one job can be forwarded.")
        if match.route.forwarded_role is Role.READER:
            return ""
        if match.route.forwarded_role not in (Role.JOB_OWNER, Role.ONLY_JOB_OWNER):
            refusal = (
                f"{node} migrates scheduler jobs for remote callers only if they are operators"
            )
            return self._as_operator(refusal, node, peer, envelope, request)
        job_id = JobId(match.parameters["job"])
        job = self.work.job_table.get(job_id)
        if job is None:
            return _error(404, "no-such-job", f"{node} has no record of job {job_id}.")
        if refusal := await self._why_not_owner(job, peer, envelope):
            refusal = f"{node} denied access to job {job.name}: {refusal}"
            if match.route.forwarded_role is Role.ONLY_JOB_OWNER:
                return _error(403, "not-allowed", f"{refusal}.")
            return self._as_operator(refusal, node, peer, envelope, request)
        return f"{envelope.user} via {peer.name}"

    def _as_operator(
        self, refusal: str, node: str, peer: NodeIdentity, envelope: Envelope, request: JobRequest
    ) -> str | Reply:
        if not envelope.signature:
            advice = f"Use an operator key (--operator-dir), or run the command as root on {node}."
            return _error(403, "not-allowed", f"{refusal}. {advice}")
        try:
            operator = self.verify_operator(envelope, request)
        except PeerFault as fault:
            return _error(403, "not-allowed", f"{refusal}, and {fault}.")
        return f"operator '{operator}' via {peer.name}"

    async def _why_not_owner(self, job: Job, peer: NodeIdentity, envelope: Envelope) -> str:
        """Return why the caller does not count as the job's owner; empty if the caller does.

        A peer is trusted to name a user only if it could also start that user's jobs here.
        """
        user = job.owner.user or str(job.owner.uid)
        if (envelope.uid, envelope.user) != (job.owner.uid, user):
            return f"the job belongs to {user}"
        await self.admission.resolve_user(job.owner.uid)
        if WORK not in peer.roles or self.admission.why_not_as(job.owner):
            setting = f'jobs_from_peers = "{self.admission.takes}"'
            return f"{user} on {peer.name} is not trusted ({setting})"
        return ""


def _may_be_repeated(request: JobRequest) -> bool:
    """Whether a request is a read, or a terminal's exchange, whose offsets make it idempotent."""
    if request.body is None:
        return True
    match = match_forwarded("POST", request.path)
    return match is not None and match.route is JOB_TERMINAL


def _error(status: int, code: str, message: str) -> Reply:
    return Reply(status=status, body=msgspec.json.encode({"error": message, "code": code}))
