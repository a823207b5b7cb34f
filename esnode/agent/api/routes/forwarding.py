"""Control-socket routes that reach jobs on other nodes, and the peer RPCs behind them."""

import json
from functools import partial
from pathlib import Path
from typing import Annotated, Any, cast

import msgspec
import trio

from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from esnode.agent.api.access.recorder import AccessRecorder
from esnode.agent.api.access.requests import AUTHORIZED_AS, Origin
from esnode.agent.api.query_string import parse_query
from esnode.agent.api.request_body import json_body
from esnode.agent.api.routes.jobs import (
    NotAllowed,
    authorize,
    describe_power_cap,
    id_of,
    request_caller,
)
from esnode.agent.api.web import (
    HIDES_NAMES,
    App,
    Receive,
    Request,
    Response,
    Scope,
    Send,
    error_response,
)
from esnode.base.clock import unix_seconds
from esnode.base.thread_pools import thread_pool
from esnode.base.user_directory import name_of
from esnode.control.audit.reader import entries_about
from esnode.federation.peers import PeerRequestFailed
from esnode.federation.service import ClusterService, refusal_code
from esnode.jobs.cluster.queries.forwarding import FORWARD, ForwardedRequests, forward
from esnode.jobs.cluster.queries.forwarding_wire import (
    Envelope,
    JobRequest,
    Reply,
    unseal,
    verify_operator,
)
from esnode.jobs.cluster.queries.locating import LOCATE, locate, matching
from esnode.jobs.cluster.service import ClusterJobService
from esnode.jobs.model.job_query import JobQuery
from esnode.jobs.model.name_patterns import is_pattern
from esnode.model.documents.jobs import FoundJobs, JobAudit, JobIdentity, JobLocations
from esnode.model.routes.jobs import FIND_JOBS, FORWARD_REQUEST, JOB_AUDIT, LOCATE_JOB
from esnode.model.routes.route import Interface, Route

AUDIT_ENTRIES_MAX = 200
_SEARCH_CHARACTERS_MAX = 256


class _FindOptions(msgspec.Struct):
    me: bool = False
    wait: Annotated[float, msgspec.Meta(gt=0, le=60)] = 15.0


async def _visible_part[Found: (FoundJobs, JobLocations)](
    request: Request, route: Route[Found], found: Found, words: str
) -> Found:
    """Hide the names in other users' jobs if the caller may not see them.

    A name that the caller has given stays, because the command selects the job by that name.
    """
    if HIDES_NAMES not in request.scope:
        return found
    from esnode.agent.api.names.documents import without_names

    # Thousands of jobs take long enough to delay the loop that lowers caps.
    visible = await trio.to_thread.run_sync(
        without_names, found, route.document, found["caller"], limiter=thread_pool(__name__)
    )
    given_names = set(words.lower().split())
    for key in "jobs", "held":
        jobs = cast("list[JobIdentity]", found.get(key, []))
        for job, visible_job in zip(jobs, visible.get(key, []), strict=True):
            if job["name"] in given_names:
                visible_job["name"] = job["name"]
    return cast("Found", visible)


def add_forwarding_routes(app: App, job_service: ClusterJobService, audit_folder: Path) -> None:
    """Add the routes that find jobs, forward a request and read a job's audit entries."""
    peers = job_service.peers
    workloads = job_service.outbound.work

    @app.serve(FIND_JOBS)
    async def find_jobs(request: Request) -> FoundJobs:
        query = parse_query(request, JobQuery)
        options = parse_query(request, _FindOptions)
        caller = await name_of(request_caller(request).uid)
        hides_names = HIDES_NAMES in request.scope
        if hides_names and not options.me and query.users not in ("", caller):
            raise NotAllowed("permission denied: other users' jobs are private on this site")
        # A pattern would let a caller spell out a hidden name.
        if options.me or (hides_names and is_pattern(query.words)):
            query = msgspec.structs.replace(query, users=caller)
        found = await job_service.finder.find(query, caller, options.wait)
        return await _visible_part(request, FIND_JOBS, found, query.words)

    @app.serve(LOCATE_JOB)
    async def locate_job(request: Request) -> JobLocations | Response:
        local_node = peers.own()
        if local_node is None:
            reason = peers.why_not_now()
            return error_response(reason, 409, refusal_code(reason))
        text = request.query_params.get("job", "")[:_SEARCH_CHARACTERS_MAX]
        document = await locate(workloads.job_table, local_node, peers, text)
        document["caller"] = await name_of(request_caller(request).uid)
        return await _visible_part(request, LOCATE_JOB, document, text)

    @app.serve(FORWARD_REQUEST)
    async def forward_request(request: Request) -> Response:
        envelope = FORWARD.request.decode(json.dumps(await json_body(request)).encode())
        inner = unseal(envelope)
        uid = request_caller(request).uid
        destination = NodeId.parse(inner.to)
        envelope = msgspec.structs.replace(envelope, uid=uid, user=await name_of(uid))
        try:
            reply = await forward(peers, destination, envelope)
        except PeerRequestFailed as failed:
            message = _unreachable(
                peers.name_of(destination), failed, is_write=inner.body is not None
            )
            return error_response(message, 502, "node-unreachable")
        return Response(reply.body, reply.status, media_type="application/json")

    @app.serve(JOB_AUDIT)
    async def audit(request: Request) -> JobAudit | Response:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        try:
            entries = await trio.to_thread.run_sync(
                entries_about,
                audit_folder,
                (job.id,),
                AUDIT_ENTRIES_MAX,
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )
        except OSError as error:
            return error_response(f"Cannot read the audit log: {error.strerror}", 500, "unreadable")
        document: JobAudit = {
            "schema": JOB_AUDIT.schema,
            "entries": [dict(entry.fields) for entry in entries],
            "power_cap": describe_power_cap(workloads, job),
            "move_refusal": job_service.evacuator.why_held(job.id),
            "trouble": workloads.view(job.id).error if job.is_live else "",
        }
        return document


def serve_peers(
    app: App,
    job_service: ClusterJobService,
    cluster_service: ClusterService,
    *,
    recorder: AccessRecorder | None = None,
) -> ForwardedRequests:
    """Register the peer RPCs, before the service runs. `app` executes the authorized requests."""
    workloads = job_service.outbound.work

    def operator_of(envelope: Envelope, request: JobRequest) -> str:
        host = cluster_service.running()
        revoked = host.peer.roster.log.revocations.serials
        return verify_operator(envelope, request, host.keys.authority, revoked, unix_seconds())

    async def record_refusal(peer: NodeIdentity, user: str, route: Route[Any] | None) -> None:
        if recorder is not None:
            await recorder.record_refusal(Origin(Interface.PEER, user, address=peer.name), route)

    requests = ForwardedRequests(
        work=workloads,
        peers=job_service.peers,
        admission=job_service.inbound.admission,
        verify_operator=operator_of,
        execute=partial(_execute, app),
        record_refusal=record_refusal,
    )
    cluster_service.serve(FORWARD, requests.answer)
    cluster_service.serve(LOCATE, lambda peer, text: matching(workloads.job_table, text))
    return requests


async def _execute(app: App, request: JobRequest, caller: str) -> Reply:
    import httpx  # imported late: most agents never need it

    async def as_caller(scope: Scope, receive: Receive, send: Send) -> None:
        await app({**scope, AUTHORIZED_AS: caller}, receive, send)

    method = "GET" if request.body is None else "POST"
    response = await httpx.ASGITransport(as_caller).handle_async_request(
        httpx.Request(method, f"http://localhost{request.path}", content=request.body)
    )
    return Reply(status=response.status_code, body=await response.aread())


def _unreachable(node: str, failed: PeerRequestFailed, *, is_write: bool) -> str:
    if failed.is_refused:
        return (
            f"The job is on {node}, which refused the request ({failed}). Run the command on "
            f"{node}, or upgrade its agent if it is older than this one."
        )
    unknown = " The request may not have been applied." if is_write else ""
    return (
        f"The job is on {node}, which is unreachable ({failed}).{unknown} Retry when its agent is "
        "back; if the machine is off for good, see `esnode cluster recover --help`."
    )
