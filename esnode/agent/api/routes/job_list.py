"""The route that lists the jobs of all nodes."""

import re
import socket

import trio

from esnode.agent.api.request_body import BadRequest
from esnode.agent.api.web import (
    HIDES_NAMES,
    App,
    Request,
    Response,
    error_response,
)
from esnode.base.inputs.errors import shortened
from esnode.base.inputs.names import fold_name
from esnode.base.thread_pools import thread_pool
from esnode.federation.peers import PeerRequestFailed
from esnode.federation.service import refusal_code
from esnode.jobs.cluster.queries.document import describe_cluster_jobs
from esnode.jobs.cluster.queries.listing import ROWS_ON_THE_LOOP_MAX, JobLister
from esnode.jobs.cluster.queries.listing_wire import PARTS, JobListRequest, Position
from esnode.jobs.cluster.queries.merging import ClusterJobs
from esnode.jobs.model.list_filter import FILTER_WORDS_MAX, SEARCH_CHARACTERS_MAX, parse_states
from esnode.model.documents.jobs import ClusterJobList
from esnode.model.routes.jobs import CLUSTER_JOBS

_LIMIT_MAX = 10_000


def add_job_list_route(app: App, lister: JobLister) -> None:
    """Add the route. It is public, because peers return no more than their `/v1/jobs` shows."""
    app.explain(BadRequest, lambda error: error_response(str(error), 400, "bad-order"))

    @app.serve(CLUSTER_JOBS)
    async def cluster_jobs(request: Request) -> ClusterJobList | Response:
        query = request.query_params
        wanted = _wanted_jobs(request)
        if query.get("standalone") == "1" and lister.peers.own() is None:
            listing = await lister.list_own_jobs(wanted, socket.gethostname().lower())
            return await _described(listing) | {"warning": lister.why_only_local()}
        rack, node = (fold_name(query.get(key, "")) for key in ("rack", "node"))
        try:
            listing = await lister.list_jobs(wanted, rack=rack, node=node)
        except PeerRequestFailed as failed:
            return error_response(str(failed), 409, refusal_code(str(failed)))
        # A removed node can still have jobs, and a starting agent does not know every member yet.
        if node and not (listing.nodes or listing.is_discovering):
            members = filter(None, (lister.peers.own(), *lister.peers.others()))
            if all(member.name != node for member in members):
                message = f"There is no node named {shortened(node)!r}; see `esnode nodes`."
                return error_response(message, 404, "no-node")
        return await _described(listing)


async def _described(listing: ClusterJobs) -> ClusterJobList:
    if len(listing.jobs) <= ROWS_ON_THE_LOOP_MAX:
        return describe_cluster_jobs(listing)
    limiter = thread_pool(__name__)
    return await trio.to_thread.run_sync(describe_cluster_jobs, listing, limiter=limiter)


def _wanted_jobs(request: Request) -> JobListRequest:
    query = request.query_params
    job_id = query.get("job", "")
    after = Position.parse(query["cursor"]) if query.get("cursor") else None
    if query.get("cursor") and after is None:
        raise BadRequest("cursor: pass the `next_cursor` of an earlier answer")
    part = PARTS[after.part] if after else query.get("part", "")
    if part not in ("", *PARTS):
        raise BadRequest(f"part: choose from {', '.join(PARTS)}")
    limit = query.get("limit", "")
    if limit and not (re.fullmatch("[1-9][0-9]{0,4}", limit) and int(limit) <= _LIMIT_MAX):
        raise BadRequest(f"limit: pass a whole number from 1 to {_LIMIT_MAX}")
    if len(query.get("name", "")) > SEARCH_CHARACTERS_MAX:
        raise BadRequest(f"name: pass at most {SEARCH_CHARACTERS_MAX} characters")
    if after and query.get("fold") == "1":
        raise BadRequest("cursor: a folded list has one page; leave out `fold`")
    try:
        states = tuple(sorted(parse_states(_words(request, "state"))))
    except ValueError as error:
        raise BadRequest(f"state: {error}") from None
    wanted = JobListRequest(
        is_all=query.get("all") == "1" or bool(states) or part == "ended",
        job_id=job_id if re.fullmatch("[0-9a-z]{8,26}", job_id) else "",
        states=states,
        part=part,
        limit=int(limit) if limit else None,
        after=after,
    )
    # A selection or a count by these would tell such a caller the names that are hidden.
    if request.scope.get(HIDES_NAMES):
        return wanted
    users = _words(request, "user")
    return wanted._replace(
        user=users[0] if len(users) == 1 else "",
        users=users if len(users) > 1 else (),
        name=query.get("name", "").strip(),
        is_folded=query.get("fold") == "1",
    )


def _words(request: Request, key: str) -> tuple[str, ...]:
    """Return a filter's values, which are separated by commas or given with repeated keys."""
    texts = (text for name, text in request.query_pairs if name == key)
    words = sorted({word for text in texts for word in text.split(",")} - {""})
    if len(words) > FILTER_WORDS_MAX:
        raise BadRequest(f"{key}: pass at most {FILTER_WORDS_MAX} values")
    return tuple(words)
