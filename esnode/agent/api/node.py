"""The TCP application: node status, status stream and health checks, from the snapshot cache.

`/readyz?gate=1` also checks the *power gate*, which is open when the node's power cap is set or
none is needed, so that work may start.
"""

from collections.abc import AsyncGenerator

import trio

from cluster.status.conditions import ConditionKind
from esnode import __version__
from esnode.agent.api.auth import AuthMiddleware, AuthPolicy
from esnode.agent.api.negotiate import wants_html
from esnode.agent.api.routes.cluster import add_cluster_routes
from esnode.agent.api.routes.jobs import add_job_controls, add_job_views
from esnode.agent.api.routes.orchestrator import add_orchestrator_routes
from esnode.agent.api.routes.power import add_power_routes
from esnode.agent.api.snapshot_cache import CachedSnapshot, SnapshotCache
from esnode.agent.api.status import is_healthy
from esnode.agent.api.web import (
    App,
    HTTPException,
    Request,
    Response,
    error_response,
    event_stream,
    json_response,
)
from esnode.federation.service import ClusterService
from esnode.federation.view import ClusterView
from esnode.jobs.manager import WorkloadManager
from esnode.model.documents.agent import Liveness, Readiness
from esnode.model.readings.snapshot import Snapshot
from esnode.model.routes.node import (
    INDEX,
    LIVENESS,
    READINESS,
    STATUS,
    STATUS_STREAM,
    VERSIONED_STATUS,
)
from esnode.power.node.controller import PowerController
from esnode.power.node.readiness import power_gate_of, why_nvml_is_needed

KEEP_ALIVE_SECONDS = 15.0
"""Proxies close a silent stream after 30 to 60 s."""

TICK_LATE_SECONDS = 5.0
"""`/healthz` fails if a tick is this late."""

_FIRST_READINGS_SECONDS = 1.5

INDEX_TEXT = f"""esnode {__version__}

/metrics      Prometheus text, OpenMetrics by Accept header
              ?collect[]=gpu&collect[]=power   only these collectors
              ?exclude[]=cluster               all but these
              ?profile=basic|gpu-only|power-only
/status       the node as JSON (also /v1/status)
/events       the same as a stream of server-sent events
/healthz      liveness
/readyz       readiness: valid settings, fresh data (?gate=1: and an open power gate)
/v1/cluster   every rack and node (?view=all queries every node)
/v1/racks/ID  one rack (/v1/racks/ID/power: its budget and its slots)
/v1/power     this node's cap, and the power of its rack
/v1/settings  enabled collectors, and exposure of the control API
/v1/jobs      the jobs of this node
/v1/sd/prometheus  all members as Prometheus scrape targets
/v1/cluster/jobs  jobs of all nodes (?all=1 includes ended jobs)
/v1/cluster/gpus  GPUs of all nodes
/v1/cluster/events  cluster events (?follow=1 as a stream)
/v1/cluster/timeline  stored events of all nodes (?since=UNIX&node=&job=)
/v1/aiops     slowdowns and GPU failure risk (?scope=cluster)
/v1/history   one metric's history (?metric=NAME&from=MS&to=MS)
/v1/history/minutes  a week of any node's main readings (?node=NAME&seconds=N)
/v1/demand    the demand record, queried like /v1/history
/tsdb/export  the metrics history as text (?format=openmetrics)
/v1/events    GPU and kernel events (?follow=1 as a stream)
/v1/events/ID one event, with GPU readings before and after
"""


def _add_jobs(app: App, workloads: WorkloadManager, auth: AuthPolicy | None) -> None:
    """Add the public job routes, and the control routes if a token is configured."""
    add_job_views(app, workloads)
    if auth is not None:
        app.add_middleware(AuthMiddleware, policy=auth)
        add_job_controls(app, workloads)
        add_orchestrator_routes(app, workloads)


def make_app(
    snapshots: SnapshotCache,
    cluster_service: ClusterService,
    view: ClusterView,
    power: PowerController | None = None,
    workloads: WorkloadManager | None = None,
    policy: AuthPolicy | None = None,
) -> App:
    """Build the application for the TCP server."""
    app = App()
    add_cluster_routes(app, cluster_service, view)
    if power is not None:
        add_power_routes(app, power)
    if workloads is not None:
        _add_jobs(app, workloads, policy)

    @app.serve(INDEX)
    async def index(request: Request) -> Response:
        is_browser = wants_html(request.headers.get("Accept", ""))
        if app.browser_route and (is_browser or "asset" in request.query_params):
            return await app.browser_route(request)
        return Response(INDEX_TEXT, headers={"Vary": "Accept"}, media_type="text/plain")

    add_status_routes(app, snapshots, power)
    _explain_problems(app)
    return app


def add_status_routes(app: App, snapshots: SnapshotCache, power: PowerController | None) -> None:
    """Add the status document, its stream and the health checks."""

    async def status(request: Request) -> Response:
        await _wait_for_first_readings(snapshots)
        cached = await snapshots.first()
        if cached is None:
            return error_response("the agent is stopping", 503)
        return Response(cached.status, media_type="application/json")

    app.serve(STATUS)(status)
    app.serve(VERSIONED_STATUS)(status)

    @app.serve(STATUS_STREAM)
    async def events(request: Request) -> Response:
        last_event_id = request.headers.get("Last-Event-ID")
        return event_stream(stream(snapshots, last_event_id))

    _add_health(app, snapshots, power)


async def _wait_for_first_readings(snapshots: SnapshotCache) -> None:
    """Wait briefly, so that `healthy` describes the GPUs and not the absence of readings."""
    with trio.move_on_after(_FIRST_READINGS_SECONDS):
        cached = await snapshots.first()
        while cached is not None and _awaits_gpus(cached.snapshot):
            cached = await snapshots.newer(cached.number)


def _awaits_gpus(snapshot: Snapshot) -> bool:
    return any(source.name == "gpu" and source.state == "pending" for source in snapshot.sources)


def _add_health(app: App, snapshots: SnapshotCache, power: PowerController | None) -> None:
    """Add `/healthz`, which checks that the agent still ticks, and `/readyz`, which checks that its
    settings are valid and its readings fresh.
    """

    @app.serve(LIVENESS)
    async def healthz(request: Request) -> Liveness | Response:
        age_seconds = _tick_age(snapshots)
        if age_seconds is None or age_seconds > TICK_LATE_SECONDS + snapshots.rest_seconds:
            return json_response(Liveness(status="late", tick_age_seconds=age_seconds), 503)
        needs_nvml = request.query_params.get("nvml") in ("1", "true")
        if power is not None and needs_nvml and (reason := why_nvml_is_needed(power)):
            return json_response(Liveness(status="no-nvml", reason=reason), 503)
        return Liveness(status="ok", tick_age_seconds=age_seconds)

    @app.serve(READINESS)
    async def readyz(request: Request) -> Readiness | Response:
        # A rolling update must stop at the first node that rejects its new settings.
        if snapshots.latest and (mistake := _config_mistake(snapshots.latest)):
            return json_response(Readiness(status="invalid-config", reason=mistake), 503)
        stale = stale_sources(snapshots.latest) if snapshots.latest else ["agent"]
        if stale:
            return json_response(Readiness(status="stale", stale=stale), 503)
        if power is not None and request.query_params.get("gate") in ("1", "true"):
            is_open, reason = power_gate_of(power)
            if not is_open:
                return json_response(Readiness(status="gate-closed", reason=reason), 503)
        latest = snapshots.latest
        assert latest is not None
        return Readiness(status="ok", healthy=is_healthy(latest.snapshot, latest.conditions))


def _config_mistake(cached: CachedSnapshot) -> str:
    """Return why the agent runs with its last valid settings; empty if it does not."""
    for condition in cached.conditions:
        is_failed_part = condition.kind == ConditionKind.SERVICE_UNAVAILABLE
        if is_failed_part and condition.subject == "configuration":
            return condition.message
    return ""


def _explain_problems(app: App) -> None:
    def http_problem(error: HTTPException) -> Response:
        hint = {404: "no such route; GET / lists them"}.get(error.status_code, error.detail.lower())
        response = error_response(hint, error.status_code)
        response.headers.update(error.headers or {})
        return response

    app.explain(HTTPException, http_problem)


def stale_sources(cached: CachedSnapshot) -> list[str]:
    """Return the collectors with stale or no data. A single hung mount or GPU does not count."""
    snapshot = cached.snapshot
    stale = []
    for status in snapshot.sources:
        if status.target or status.state == "unavailable":
            continue
        last = status.last_success_at_seconds
        # Data is stale once three collections in a row have failed or are missing.
        limit = 3 * status.interval_seconds + TICK_LATE_SECONDS
        if last is None or snapshot.taken_at_seconds - last > limit:
            stale.append(status.name)
    return stale


def _tick_age(snapshots: SnapshotCache) -> float | None:
    if snapshots.posted_at_seconds is None:
        return None
    return round(trio.current_time() - snapshots.posted_at_seconds, 3)


async def stream(snapshots: SnapshotCache, last_event_id: str | None) -> AsyncGenerator[bytes]:
    """Yield the snapshots since `Last-Event-ID`, then new ones, as server-sent events."""
    snapshots.event_clients += 1
    try:
        yield b"retry: 2000\n\n"
        number = -1
        if last_event_id:
            last_number = snapshots.number_of(last_event_id)
            number = -1 if last_number is None else last_number
            for cached in snapshots.after(number):
                number = cached.number
                yield _event(snapshots, cached)
        while True:
            newer: CachedSnapshot | None = None
            with trio.move_on_after(KEEP_ALIVE_SECONDS) as timeout:
                newer = await snapshots.newer(number)
            if newer is not None:
                number = newer.number
                yield _event(snapshots, newer)
            elif timeout.cancelled_caught:
                yield b": keep-alive\n\n"
            else:
                return
    finally:
        snapshots.event_clients -= 1


def _event(snapshots: SnapshotCache, cached: CachedSnapshot) -> bytes:
    event_id = snapshots.event_id(cached).encode()
    return b"id: " + event_id + b"\ndata: " + cached.status + b"\n\n"
