"""Migration routes. Status is public; starting a migration requires the control socket.

Some JSON keys and paths have older names. `held` lists the jobs that should leave the node but
cannot, `places` are the reservations for incoming jobs, and `options` are the candidate nodes for a
job. A job's `whereabouts` are its state on every node, and its `trace` follows its migrations to
its last known node.
"""

from typing import TypedDict

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from esnode.agent.api.access.requests import set_unchanged
from esnode.agent.api.request_body import BadRequest, json_body, optional_string
from esnode.agent.api.routes.job_list import add_job_list_route
from esnode.agent.api.routes.jobs import (
    authorize,
    authorize_only_owner,
    id_of,
    owner_of,
    request_caller,
    set_job_subject,
)
from esnode.agent.api.web import App, Request, Response, error_response, json_response
from esnode.base.inputs.names import fold_name
from esnode.federation.peers import PeerRequestFailed
from esnode.federation.service import refusal_code
from esnode.jobs.cluster.evacuation.drain_plan import effect_of_move, plan_drain, plan_gpu_drain
from esnode.jobs.cluster.queries.document import (
    describe_blocked,
    describe_migration,
    describe_options,
    describe_queue_settings,
    describe_replacement,
    describe_reservation,
    describe_trace,
    describe_whereabouts,
)
from esnode.jobs.cluster.queries.tracing import trace
from esnode.jobs.cluster.queue.folder_check import why_tied_to_node
from esnode.jobs.cluster.service import ClusterJobService, MigrationRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.outbound import OutboundMigration
from esnode.jobs.model.job import Owner
from esnode.jobs.model.program import NO_PROGRAM
from esnode.jobs.model.spec_parser import submitted_spec
from esnode.model.documents.gpus import ClusterGpus
from esnode.model.documents.jobs import JobCheck, QueueSettings
from esnode.model.documents.migrations import (
    DrainStepRow,
    JobRecoveryPlan,
    JobTrace,
    JobWhereabouts,
    MigrationList,
    MigrationOptions,
    MigrationRow,
    NodeDrainPlan,
    SchedulerMigration,
    StartedMigrations,
    StayingJobList,
    StayingJobRow,
)
from esnode.model.routes.jobs import (
    CHECK_JOB,
    CHECK_UPDATE,
    CLUSTER_GPUS,
    QUEUE_SETTINGS,
)
from esnode.model.routes.migration import (
    DRAIN_PLAN,
    GPU_DRAIN_PLAN,
    JOB_TRACE,
    JOB_WHEREABOUTS,
    JOBS_THAT_STAY,
    MIGRATE_JOB,
    MIGRATION_OPTIONS,
    MIGRATIONS,
    RECOVERY_PLAN,
)


class _SchedulerPart(TypedDict, total=False):
    scheduler_migrations: list[SchedulerMigration]


def add_migration_views(
    app: App, job_service: ClusterJobService, workloads: WorkloadManager
) -> None:
    """Add the public routes for migrations and the cluster-wide job list."""

    @app.serve(MIGRATIONS)
    async def migrations(request: Request) -> MigrationList:
        now = job_service.inbound.clock()
        scheduled = job_service.scheduler_migrations
        document: MigrationList = {
            "schema": MIGRATIONS.schema,
            "migrations": [
                _describe(migration, workloads) for migration in job_service.migrations()
            ],
            "replacements": list(map(describe_replacement, job_service.replacer.known.values())),
            **(_SchedulerPart(scheduler_migrations=scheduled()) if scheduled else _SchedulerPart()),
            "held": [describe_blocked(migration) for migration in job_service.evacuator.held],
            "places": [
                describe_reservation(reservation, job_service.peers, now)
                for reservation in job_service.places()
            ],
        }
        return document

    add_job_list_route(app, job_service.listing)

    @app.serve(QUEUE_SETTINGS)
    async def job_limits(request: Request) -> QueueSettings:
        return describe_queue_settings(job_service.peers.operator_commands().queue)

    @app.serve(CLUSTER_GPUS)
    async def cluster_gpus(request: Request) -> ClusterGpus:
        return await job_service.gpus.list_gpus(_rack_of(request))


def add_migration_controls(
    app: App, job_service: ClusterJobService, workloads: WorkloadManager
) -> None:
    """Add the control routes for migration."""

    @app.serve(CHECK_JOB)
    async def check_job(request: Request) -> JobCheck:
        return await check(request, await owner_of(request_caller(request)))

    @app.serve(CHECK_UPDATE)
    async def check_update(request: Request) -> JobCheck:
        """Only the job's node can tell: the job may be pinned there, or refused by its peers."""
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize_only_owner(request, job.owner, "update the job")
        return await check(request, job.owner)

    async def check(request: Request, owner: Owner) -> JobCheck:
        spec = submitted_spec((await json_body(request)).get("spec"))
        assert job_service.scheduler.checker is not None
        result = await job_service.scheduler.checker.check(
            spec, owner, is_fresh=True, needs_backup=True
        )
        own_name = job_service.scheduler.local_scheduler.node().name
        folder_warning = ""
        if own_name in result.able:
            folder_warning = await why_tied_to_node(spec, owner, job_service.outbound)
        document: JobCheck = {
            "schema": CHECK_JOB.schema,
            "is_impossible": result.is_impossible,
            "reason": result.reason,
            "asked": own_name,
            "is_program_missing": result.unable.get(own_name) == NO_PROGRAM,
            "able": result.able,
            "unable": result.unable,
            "unknown": result.unknown,
            "answered": result.answered,
            "placement_error": result.placement_error,
            "folder_warning": folder_warning,
        }
        return document

    @app.serve(MIGRATE_JOB)
    async def move(request: Request) -> StartedMigrations | Response:
        body = await json_body(request)
        to = optional_string(body, "to")
        is_dry_run = body.get("dry_run", False)
        if not isinstance(is_dry_run, bool):
            raise BadRequest("dry_run: must be true or false")
        job = workloads.find(id_of(request.path_params["job"]))
        by = await authorize(request, job.owner)
        if is_dry_run:
            set_unchanged(request)
            only_node = None if to is None else job_service.find_node(to).node_id.hex()
            options = [
                option
                for option in await job_service.rank_nodes(job, only_node or "")
                if only_node in (None, option.node)
            ]
            refusal = job_service.outbound.refusal_reason(job)
            effect = effect_of_move(workloads, job) if job.is_live and not refusal else None
            return json_response(describe_options(job.id, options, refusal, effect=effect))
        migration = await job_service.send(job, to, by=by)
        set_job_subject(request, job)
        return StartedMigrations(
            schema=MIGRATIONS.schema, migrations=[_describe(migration, workloads)]
        )

    app.explain(MigrationRefused, lambda error: error_response(str(error), 409, "not-moved"))

    @app.serve(MIGRATION_OPTIONS)
    async def options(request: Request) -> MigrationOptions:
        job = workloads.find(id_of(request.path_params["job"]))
        search = job_service.scheduler.looked_for(job.id)
        reason = job_service.outbound.refusal_reason(job)
        if search is None:
            return describe_options(job.id, (), reason)
        return describe_options(
            job.id,
            search.options,
            reason,
            silent=search.silent,
            not_asked_count=search.not_asked_count,
            age_seconds=job_service.scheduler.clock() - search.at_seconds,
        )

    @app.serve(JOBS_THAT_STAY)
    async def blocked_jobs(request: Request) -> StayingJobList | Response:
        node = _node_of(request.path_params["node"])
        try:
            blocked = await job_service.staying.at(node)
        except PeerRequestFailed as failed:
            return error_response(str(failed), 502, "no-answer")
        rows = [StayingJobRow(job=row.job, name=row.name, reason=row.reason) for row in blocked]
        return StayingJobList(schema=JOBS_THAT_STAY.schema, node=node.hex(), jobs=rows)

    async def drain_plan(request: Request) -> NodeDrainPlan | Response:
        node = _node_of(request.path_params["node"])
        try:
            plan = await (
                plan_gpu_drain(job_service.evacuator, node, uuid)
                if (uuid := request.path_params.get("gpu"))
                else plan_drain(job_service.scheduler, node, job_service.plan_scheduler_drain)
            )
            steps = [
                DrainStepRow(
                    job=step.job,
                    name=step.name,
                    destination=step.destination,
                    detail=step.detail,
                    is_external=step.is_external,
                )
                for step in plan
            ]
        except PeerRequestFailed as failed:
            return error_response(str(failed), 502, "no-answer")
        return NodeDrainPlan(schema=DRAIN_PLAN.schema, node=node.hex(), jobs=steps)

    app.serve(DRAIN_PLAN)(drain_plan)
    app.serve(GPU_DRAIN_PLAN)(drain_plan)

    @app.serve(RECOVERY_PLAN)
    async def recovery_plan(request: Request) -> JobRecoveryPlan | Response:
        nodes = [
            _node_of(text) for text in request.query_params.get("nodes", "").split(",") if text
        ]
        try:
            return await job_service.recovery.plan(nodes)
        except PeerRequestFailed as failed:
            return error_response(str(failed), 409, refusal_code(str(failed)))

    @app.serve(JOB_WHEREABOUTS)
    async def whereabouts(request: Request) -> JobWhereabouts:
        job = workloads.find(id_of(request.path_params["job"]))
        records = await job_service.ownership.whereabouts(job.id)
        local_node = job_service.peers.own()
        is_outdated = await job_service.recovery.has_missed_update(job, records)
        return describe_whereabouts(
            job, local_node, records, job_service.peers, is_spec_outdated=is_outdated
        )

    @app.serve(JOB_TRACE)
    async def job_trace(request: Request) -> JobTrace:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        return describe_trace(job, await trace(job, job_service.ownership))


def _rack_of(request: Request) -> str:
    return fold_name(request.query_params.get("rack", ""))


def _node_of(text: str) -> NodeId:
    try:
        return NodeId.parse(text)
    except Malformed as malformed:
        raise BadRequest(f"node: {malformed}") from None


def _describe(migration: OutboundMigration, workloads: WorkloadManager) -> MigrationRow:
    job = workloads.job_table.get(migration.job)
    return describe_migration(migration, "" if job is None else job.name)
