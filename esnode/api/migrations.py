"""Migration routes. Status is public; starting a migration requires the control socket."""

from dataclasses import asdict

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from esnode.api.jobs import id_of, may_order
from esnode.api.request_body import BadOrder, optional_of, order_of
from esnode.api.responses import answer, problem
from esnode.api.web import App, Request, Response
from esnode.migration.document import (
    MOVES_SCHEMA,
    describe_cluster_jobs,
    describe_held,
    describe_options,
    describe_place,
    describe_replacement,
    describe_trace,
    describe_trip,
    describe_whereabouts,
)
from esnode.migration.drain_plan import plan_drain
from esnode.migration.outbound import Trip
from esnode.migration.peers import AskFailed
from esnode.migration.service import Moves, NotMoved
from esnode.migration.tracing import trace
from esnode.workloads.manager import Workloads

STAYING_SCHEMA = "esnode.jobs_that_stay/1"
DRAIN_PLAN_SCHEMA = "esnode.drain_plan/1"


def add_move_views(app: App, moves: Moves, workloads: Workloads) -> None:
    """Add the public routes for migrations and the cluster-wide job list."""

    @app.get("/v1/migrations")
    async def migrations(request: Request) -> Response:
        now = moves.answering.clock()
        return answer(
            {
                "schema": MOVES_SCHEMA,
                "migrations": [_describe(trip, workloads) for trip in moves.trips()],
                "replacements": list(map(describe_replacement, moves.replacer.known.values())),
                "held": [describe_held(one) for one in moves.evacuator.held],
                "places": [describe_place(one, moves.neighbours, now) for one in moves.places()],
            }
        )

    @app.get("/v1/cluster/jobs")
    async def cluster_jobs(request: Request) -> Response:
        """Public, because peers return no more than their `/v1/jobs` shows."""
        try:
            found = await moves.listing.look(is_all=request.query_params.get("all") == "1")
        except AskFailed as failed:
            return problem(str(failed), 409, "no-cluster")
        return answer(describe_cluster_jobs(found))


def add_move_orders(app: App, moves: Moves, workloads: Workloads) -> None:
    """Add the control routes for migration."""

    @app.post("/v1/jobs/{job}/move")
    async def move(request: Request) -> Response:
        job: str = request.path_params["job"]
        order = await order_of(request)
        to = optional_of(order, "to")
        is_dry_run = order.get("dry_run", False)
        if not isinstance(is_dry_run, bool):
            raise BadOrder("dry_run: must be true or false")
        found = workloads.find(id_of(job))
        by = await may_order(request, found.owner)
        if is_dry_run:
            only = None if to is None else moves.find_node(to).node_id.hex()
            options = [
                one for one in await moves.look(found, only or "") if only in (None, one.node)
            ]
            return answer(describe_options(found.id, options, moves.mover.why_not(found)))
        trip = await moves.send(found, to, by=by)
        return answer({"schema": MOVES_SCHEMA, "migrations": [_describe(trip, workloads)]})

    app.explain(NotMoved, lambda error: problem(str(error), 409, "not-moved"))

    @app.get("/v1/jobs/{job}/options")
    async def options(request: Request) -> Response:
        job: str = request.path_params["job"]
        found = workloads.find(id_of(job))
        looked = moves.seeker.looked_for(found.id)
        why_not = moves.mover.why_not(found)
        if looked is None:
            return answer(describe_options(found.id, (), why_not))
        document = describe_options(
            found.id,
            looked.options,
            why_not,
            silent=looked.silent,
            not_asked_count=looked.not_asked_count,
            age_seconds=moves.seeker.clock() - looked.at_seconds,
        )
        return answer(document)

    _add_questions(app, moves, workloads)


def _add_questions(app: App, moves: Moves, workloads: Workloads) -> None:
    """Add the routes that query other nodes."""

    @app.get("/v1/migrations/held/{node}")
    async def staying(request: Request) -> Response:
        node = _node_of(request.path_params["node"])
        try:
            found = await moves.staying.at(node)
        except AskFailed as failed:
            return problem(str(failed), 502, "no-answer")
        rows = [{"job": one.job, "name": one.name, "reason": one.reason} for one in found]
        return answer({"schema": STAYING_SCHEMA, "node": node.hex(), "jobs": rows})

    @app.get("/v1/cluster/drain-plan/{node}")
    async def drain_plan(request: Request) -> Response:
        node = _node_of(request.path_params["node"])
        try:
            steps = [asdict(step) for step in await plan_drain(moves.seeker, node)]
        except AskFailed as failed:
            return problem(str(failed), 502, "no-answer")
        return answer({"schema": DRAIN_PLAN_SCHEMA, "node": node.hex(), "jobs": steps})

    @app.get("/v1/jobs/{job}/whereabouts")
    async def whereabouts(request: Request) -> Response:
        job: str = request.path_params["job"]
        found = workloads.find(id_of(job))
        known = await moves.standing.whereabouts(found.id)
        own = moves.neighbours.own()
        return answer(describe_whereabouts(found, own, known, moves.neighbours))

    @app.get("/v1/jobs/{job}/trace")
    async def follow(request: Request) -> Response:
        job: str = request.path_params["job"]
        found = workloads.find(id_of(job))
        await may_order(request, found.owner)
        return answer(describe_trace(found, await trace(found, moves.standing)))


def _node_of(text: str) -> NodeId:
    try:
        return NodeId.parse(text)
    except Malformed as malformed:
        raise BadOrder(f"node: {malformed}") from None


def _describe(trip: Trip, workloads: Workloads) -> dict[str, object]:
    job = workloads.book.get(trip.job)
    return describe_trip(trip, "" if job is None else job.name)
