"""Public, read-only routes for cluster and rack status."""

from base64 import b64encode
from collections.abc import AsyncGenerator
from functools import partial

import msgspec

from cluster.identity.log_history import log_position
from cluster.identity.operator_log import merge_records
from cluster.identity.operator_records import SignedRecord
from esnode.agent.api.event_feed import feed_options, follow_feed
from esnode.agent.api.large_documents import SharedDocument
from esnode.agent.api.web import App, Request, Response, error_response, event_stream
from esnode.base.inputs.names import fold_name
from esnode.base.steps import Steps, mapped
from esnode.base.times import utc_text
from esnode.base.turns import in_turns
from esnode.federation.events import ClusterEvents
from esnode.federation.operator_text import record_line
from esnode.federation.service import ClusterService, NotInCluster
from esnode.federation.view import ClusterView
from esnode.model.documents.events import ClusterEventList
from esnode.model.documents.membership import LoggedRecord, OperatorLogDocument, RackDetail
from esnode.model.documents.rack_power import RackPowerStatus
from esnode.model.routes.cluster import (
    CLUSTER_EVENTS,
    CLUSTER_STATUS,
    OPERATOR_LOG,
    RACK_STATUS,
    SCRAPE_TARGETS,
)
from esnode.model.routes.power import RACK_POWER

_NAMED_MAX = 64
"""A request that names more racks and nodes gets all."""
KEEP_ALIVE_SECONDS = 15.0
"""Proxies close a silent stream after 30 to 60 s."""


def add_cluster_routes(app: App, cluster_service: ClusterService, view: ClusterView) -> None:
    """Add the cluster, rack, event and operator log routes."""
    full_status = SharedDocument(cluster_service)
    brief_status = SharedDocument(cluster_service)
    targets = SharedDocument(cluster_service)

    @app.serve(CLUSTER_STATUS)
    async def cluster(request: Request) -> Response:
        is_all = request.query_params.get("view") == "all"
        detailed = None
        if request.query_params.get("nodes") == "problems":
            detailed = frozenset(fold_name(request.query_params.get("with") or "").split(","))
            if len(detailed) > _NAMED_MAX:
                detailed = None
        build = partial(view.document, is_everybody_asked=is_all, detailed=detailed)
        shared = full_status if detailed is None else brief_status
        return await shared.respond((is_all, detailed), build)

    @app.serve(SCRAPE_TARGETS)
    async def scrape_targets(request: Request) -> Response:
        return await targets.respond(None, view.scrape_targets)

    @app.serve(RACK_STATUS)
    async def one_rack(request: Request) -> RackDetail | Response:
        rack = fold_name(request.path_params["rack"])
        document = await view.rack_document(rack)
        if document is None:
            return error_response(f"unknown rack {rack[:40]!r}", 404, "no-rack")
        return document

    @app.serve(RACK_POWER)
    async def rack_power(request: Request) -> RackPowerStatus | Response:
        rack = fold_name(request.path_params["rack"])
        document = await view.power_document(rack)
        if document is None:
            return error_response(f"unknown rack {rack[:40]!r}", 404, "no-rack")
        return document

    @app.serve(CLUSTER_EVENTS)
    async def cluster_events(request: Request) -> ClusterEventList | Response:
        after, is_stream = feed_options(request)
        if not is_stream:
            return ClusterEventList(
                schema=CLUSTER_EVENTS.schema, events=list(cluster_service.events.after(after))
            )
        return event_stream(follow(cluster_service.events, after))

    @app.serve(OPERATOR_LOG)
    async def operator_log(request: Request) -> Response:
        document = await in_turns(_log_steps(cluster_service, request.query_params.get("after")))
        return Response(msgspec.json.encode(document) + b"\n", media_type="application/json")

    app.explain(NotInCluster, lambda error: error_response(str(error), 409, error.code))


def _log_steps(cluster_service: ClusterService, after: str | None) -> Steps[OperatorLogDocument]:
    """Build the document of the operator log, in steps.

    `after` is the log position that the client has already; the records up to it are skipped.
    """
    roster = cluster_service.running().peer.roster
    log = roster.log
    # `links` are void records, which stay only to keep the hash chain whole. `waiting` records lack
    # their predecessor.
    voids = {record.hash for record in log.links}
    others = (*log.links, *log.waiting)
    shown = merge_records(log.records, others) if others else log.records
    # A position starts with the number of records that it covers.
    count = (after or "").partition("-")[0][:12]
    skipped = 0
    if count.isdecimal() and log_position(shown[: int(count)]) == after:
        skipped = int(count)

    def describe(signed: SignedRecord) -> LoggedRecord:
        described: LoggedRecord = {
            "payload": b64encode(signed.payload).decode(),
            "signature": b64encode(signed.signature).decode(),
        }
        if after is None:
            line = record_line(signed, cluster_service.name_of, cluster_service.operator_of)
            described["line"] = f"{line} (void)" if signed.hash in voids else line
            described["written_at"] = utc_text(signed.record.written_unix_seconds)
        return described

    new = shown[skipped:]
    if after is None:  # only then are records described in words, which takes long
        records = yield from mapped(describe, new)
    else:
        records = list(map(describe, new))
    return {
        "schema": OPERATOR_LOG.schema,
        "records": records,
        "skipped": skipped,
        "limit_records": [describe(signed) for signed in roster.limit_log.records],
        "forks": [fork.line for fork in log.open_forks],
        "waiting": len(log.waiting),
    }


def follow(events: ClusterEvents, after: int) -> AsyncGenerator[bytes]:
    """Yield the stored events after an id, then new ones, as server-sent events."""
    return follow_feed(events.newer, after, KEEP_ALIVE_SECONDS)
