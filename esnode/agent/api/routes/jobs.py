"""Job routes. The job list is public; specs, logs and changes require authorization.

A job runs as the authenticated caller. A change is persisted before the response is sent.

A job is *held* (`is_held`) while this node is responsible for it: queued, running or stopping. A
job that has ended or migrated away keeps its record here, but is no longer held.

The server identifies the caller before a route runs, and stores the result as `caller` in the
request's ASGI state. That is a `Caller`, or an error message if a TCP client has the token but the
configured user is unusable.
"""

import hashlib
import os
import random
from collections.abc import Mapping
from functools import partial

import trio

from esnode.agent.api.access.requests import AUTHORIZED_AS, set_subject
from esnode.agent.api.control_socket import Caller
from esnode.agent.api.request_body import BadRequest, json_body, optional_string, required_string
from esnode.agent.api.routes import job_changes, job_files
from esnode.agent.api.web import App, Request, Response, error_response, json_response
from esnode.base.service_script import allow_jobs_command
from esnode.base.user_checks import check_user_files
from esnode.base.user_directory import UserLookupTimeout, name_of, run_user_lookup
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.document import describe_job, describe_jobs
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.batches import BATCH_JOBS_MAX, with_differences
from esnode.jobs.model.ids import BadJobId, JobId, is_job_id, make_job_id, parse_job_id
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.model.spec import PRIORITY_MAX, JobSpec
from esnode.jobs.model.spec_parser import SpecRefused, read_spec, submitted_spec
from esnode.jobs.present_files import FileKeeper
from esnode.jobs.process.ended_folders import PrivateFiles
from esnode.jobs.process.output import PIECE_BYTES_MAX, last_epoch, read_output
from esnode.model.documents.jobs import (
    ChangedJobs,
    JobDocument,
    JobExplanation,
    JobFileDeletion,
    JobLogs,
    JobPowerCap,
    JobReadiness,
    NodeJobList,
)
from esnode.model.routes.jobs import (
    CHANGE_JOBS,
    DELETE_JOB_FILES,
    EXPLAIN_JOB,
    JOB,
    JOB_LOGS,
    JOB_READINESS,
    NODE_JOBS,
    RESUME_JOB,
    SET_JOB_PRIORITY,
    SET_JOB_TIME_LIMIT,
    STOP_JOB,
    SUBMIT_JOB,
)

REFUSED = "job-refused"
"""The error code of a valid request that the job's state does not allow."""
IDEMPOTENCY_KEY = "Idempotency-Key"
_DIGITS_MAX = 18
_BATCH_CHARACTERS_MAX = 64
STOP_PURPOSES = (StopPurpose.CANCEL, StopPurpose.REQUEUE, StopPurpose.END)
"""The purposes of the stop route; migration has its own route."""


def add_job_views(app: App, workloads: WorkloadManager) -> None:
    """Add the public job routes."""
    private_files = PrivateFiles(workloads.journal.folder)

    @app.serve(NODE_JOBS)
    async def jobs(request: Request) -> NodeJobList:
        views = workloads.views(request.query_params.get("job", "").lower())
        files = await private_files.of(view.job for view in views)
        return describe_jobs(
            views, others=workloads.others.now, error=workloads.error, private_files=files
        )

    @app.serve(JOB_READINESS)
    async def ready(request: Request) -> Response:
        """Answer a load balancer's readiness probe.

        The job may be given by name, because a replicated server gets a new id when it migrates.
        """
        job: str = request.path_params["job"]
        views = [
            job_view
            for job_view in workloads.views(job)
            if job_view.job.is_held and job_view.job.name == job
        ]
        if not views and not is_job_id(job.lower()):  # load balancers probe every node
            raise JobRefused(f"no job {job[:40]!r} on this node", is_unknown=True)
        views = views or [workloads.view(id_of(job))]
        # A replica that is ready has an empty reason, and one ready replica is enough.
        reasons = [await workloads.why_not_ready(view) for view in views]
        is_ready = "" in reasons
        if is_ready:
            state = "ready"
        elif any(view.stage for view in views):
            state = "draining"
        else:
            state = "not ready"
        document: JobReadiness = {
            "schema": JOB_READINESS.schema,
            "state": state,
            "why": "" if is_ready else reasons[0],
        }
        return json_response(document, 200 if is_ready else 503)

    _add_error_handlers(app)


def add_job_controls(app: App, workloads: WorkloadManager) -> None:
    """Add the job routes that require authorization."""
    files = job_files.JobFiles(workloads)
    keeper = FileKeeper()

    @app.serve(SUBMIT_JOB)
    async def submit(request: Request) -> JobDocument:
        body = await json_body(request)
        spec = _spec_of(body.get("spec"))
        key = request.headers.get(IDEMPOTENCY_KEY)
        # A client that chooses the id, or sends an idempotency key, can retry without creating a
        # second job. The key is combined with the uid, so that users' keys cannot collide.
        job_id: JobId | None = None
        if body.get("job") is not None:
            job_id = id_of(required_string(body, "job"))
        elif key is not None:
            job_id = job_id_of_key(f"key {request_caller(request).uid} {key}")
        specs = {job_id or workloads.new_id(workloads.unix_now()): spec} | _more_specs(body)
        job, *more = await workloads.submit_all(specs, await owner_of(request_caller(request)))
        set_job_subject(request, job)
        if more:
            subject = f"{job.name} ({job.id}) and {len(more)} more"
            set_subject(request, subject, job.id, *(other.id for other in more))
        files_warning = await keeper.submission_warning(spec)
        async with trio.open_nursery() as nursery:
            for submitted in job, *more:
                nursery.start_soon(workloads.wait_for_backup, submitted)
            nursery.start_soon(workloads.deps.cluster.wait_until_informed)
        document = describe_job(workloads.view(job.id))
        document["more_ids"] = [other.id for other in more]
        document["conflicts"] = []
        document["files_warning"] = files_warning
        document["is_agent_root"] = os.geteuid() == 0
        return document

    @app.serve(JOB)
    async def show(request: Request) -> JobDocument:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        document = describe_job(workloads.view(job.id))
        document["are_files_deleted"] = await files.are_deleted(job)
        document["directory"] = await files.directory(job)
        document["changed_files"] = await files.changed(job)
        document["files_kept_since"] = await keeper.kept_since(job.spec) if job.spec else None
        return document

    @app.serve(STOP_JOB)
    async def stop(request: Request) -> JobDocument:
        body = await json_body(request)
        requested = required_string(body, "purpose")
        if requested not in STOP_PURPOSES:
            raise BadRequest(f"purpose: must be one of {', '.join(STOP_PURPOSES)}")
        purpose = StopPurpose(requested)
        job = workloads.find(id_of(request.path_params["job"]))
        by = await authorize(request, job.owner)
        reason = required_string(body, "reason") if body.get("reason") else "asked to stop"
        await workloads.stop(job.id, purpose, by=by, reason=reason)
        set_job_subject(request, job, f"purpose: {purpose}")
        document = describe_job(workloads.view(job.id))
        if not await workloads.deps.cluster.confirm_stop(job):
            document["stop_warning"] = job_changes.STOP_UNCONFIRMED
        return document

    @app.serve(RESUME_JOB)
    async def resume(request: Request) -> JobDocument:
        body = await json_body(request)
        may_restart = body.get("restart", False)
        batch = (optional_string(body, "batch") or "")[:_BATCH_CHARACTERS_MAX]
        if not isinstance(may_restart, bool):
            raise BadRequest("restart: must be true or false")
        job = workloads.find(id_of(request.path_params["job"]))
        by = await authorize(request, job.owner)
        if not may_restart:
            await files.check_resumable(job)
        present = await keeper.for_resume(job, may_restart=may_restart, batch=batch)
        await workloads.resume(
            job.id, by=by, may_restart=may_restart, file_variables=present.variables
        )
        set_job_subject(request, job)
        document = describe_job(workloads.view(job.id))
        document["changed_files"] = present.changed
        document["files_warning"] = present.warning
        return document

    _add_queue_changes(app, workloads)
    _add_file_and_log_routes(app, workloads, files)


def _add_queue_changes(app: App, workloads: WorkloadManager) -> None:
    @app.serve(SET_JOB_PRIORITY)
    async def set_priority(request: Request) -> JobDocument:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        priority = (await json_body(request)).get("priority")
        if type(priority) is not int or not 0 <= priority <= PRIORITY_MAX:
            raise BadRequest(f"priority: must be a whole number from 0 to {PRIORITY_MAX}")
        await workloads.set_priority(job.id, priority)
        set_job_subject(request, job, f"priority: {priority}")
        return describe_job(workloads.view(job.id))

    @app.serve(SET_JOB_TIME_LIMIT)
    async def set_time_limit(request: Request) -> JobDocument:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        change = await job_changes.set_time_limit(request, workloads, job.id)
        set_job_subject(request, job, change)
        return describe_job(workloads.view(job.id))

    @app.serve(CHANGE_JOBS)
    async def change_many(request: Request) -> ChangedJobs:
        # The right to change the job in the path is the right to change its user's other jobs.
        owner = workloads.find(id_of(request.path_params["job"])).owner
        by = await authorize(request, owner)
        return await job_changes.change_many(request, workloads, owner, by)


def _add_file_and_log_routes(
    app: App, workloads: WorkloadManager, files: job_files.JobFiles
) -> None:
    @app.serve(DELETE_JOB_FILES)
    async def delete_files(request: Request) -> JobFileDeletion:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        is_deleted = await files.delete(job.id)
        set_job_subject(request, job)
        return JobFileDeletion(schema=DELETE_JOB_FILES.schema, job=job.id, is_deleted=is_deleted)

    @app.serve(JOB_LOGS)
    async def logs(request: Request) -> JobLogs | Response:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize(request, job.owner)
        cursor = request.query_params.get("cursor", "")
        tail = request.query_params.get("tail", str(PIECE_BYTES_MAX))
        if not (tail.isdecimal() and len(tail) <= _DIGITS_MAX):
            raise BadRequest("tail: must be a number of bytes")
        folder = workloads.folder_of(job.id)
        read = partial(read_output, tail_bytes=int(tail), is_growing=job.is_live, owner=job.owner)
        try:
            output = await check_user_files(read, folder, cursor)
        except OSError as error:
            return error_response(f"cannot read the job's log: {error.strerror}", 500, "unreadable")
        document: JobLogs = {
            "schema": JOB_LOGS.schema,
            "job": job.id,
            "text": output.text,
            "epoch": await trio.to_thread.run_sync(last_epoch, folder),
            "cursor": output.cursor,
            "is_more": output.is_more,
            "has_gap": output.has_gap,
            "is_live": job.is_held,
            "phase": str(job.phase),
            "to_node": job.to_name or job.to_node or None,
            "are_files_deleted": await files.are_deleted(job),
        }
        return document

    @app.serve(EXPLAIN_JOB)
    async def explain(request: Request) -> JobExplanation:
        job = workloads.find(id_of(request.path_params["job"]))
        if not job.is_held:
            raise JobRefused(f"job {job.id} is {job.phase} and no longer scheduled on this node")
        document = workloads.explain(job)
        document["power_cap"] = describe_power_cap(workloads, job)
        return document


def set_job_subject(request: Request, job: Job, *details: str) -> None:
    """Name the job that a request concerns, for the access log."""
    set_subject(request, f"{job.name} ({', '.join((job.id, *details))})", job.id)


def describe_power_cap(workloads: WorkloadManager, job: Job) -> JobPowerCap | None:
    """Describe the node's power shortfall, if it slows this job."""
    shortfall = workloads.power_shortfall_of(job)
    if shortfall is None:
        return None
    document: JobPowerCap = {
        "demand_watts": shortfall.demand_watts,
        "cap_watts": shortfall.cap_watts,
        "missing_watts": shortfall.demand_watts - shortfall.cap_watts,
    }
    if shortfall.binding_domain:
        document["domain"] = shortfall.binding_domain
    if shortfall.is_peak_binding:
        document["is_peak_binding"] = True
    if shortfall.temporary_limit:
        document["limit"] = shortfall.temporary_limit
        document["is_fallback"] = shortfall.is_fallback
    if shortfall.throttle_watts:
        document["throttle_watts"] = shortfall.throttle_watts
    return document


def _add_error_handlers(app: App) -> None:
    def refused(error: JobRefused) -> Response:
        if error.is_unknown:
            return error_response(str(error), 404, "no-such-job")
        return error_response(str(error), 409, REFUSED)

    def bad_spec(error: SpecRefused) -> Response:
        document: dict[str, object] = {
            "error": str(error),
            "code": "bad-spec",
            "lines": list(error.lines),
        }
        return json_response(document, 400)

    app.explain(JobRefused, refused)
    app.explain(SpecRefused, bad_spec)
    app.explain(BadJobId, lambda error: error_response(str(error), 400, "bad-order"))
    app.explain(NotAllowed, lambda error: error_response(str(error), 403, "not-allowed"))


class NotAllowed(Exception):
    """The caller is not authorized."""


def _spec_of(value: object) -> JobSpec:
    return read_spec(value) if isinstance(value, str) else submitted_spec(value)


def _more_specs(body: Mapping[str, object]) -> dict[JobId, JobSpec]:
    """Parse the other jobs of a submission."""
    first, more = body["spec"], body.get("more", [])
    if not (isinstance(more, list) and len(more) < BATCH_JOBS_MAX):
        raise BadRequest(f"more: must be a list of at most {BATCH_JOBS_MAX - 1} jobs")
    specs = {}
    for index, entry in enumerate(more):
        has_objects = isinstance(entry, dict) and isinstance(entry.get("spec"), dict)
        if not (has_objects and isinstance(first, dict) and body.get("job")):
            raise BadRequest(f"more[{index}]: it and the first job need `job` and an object `spec`")
        job_id = id_of(required_string(entry, "job"))
        if job_id in specs or job_id == id_of(required_string(body, "job")):
            raise BadRequest(f"more[{index}]: the ID {job_id} is given twice")
        try:
            specs[job_id] = submitted_spec(with_differences(first, entry["spec"]))
        except SpecRefused as refused:
            raise SpecRefused(tuple(f"more[{index}]: {line}" for line in refused.lines)) from None
    return specs


def id_of(text: str) -> JobId:
    """Parse a job id from a request.

    Raises:
        BadJobId: the text is not a job id.
    """
    try:
        return parse_job_id(text)
    except BadJobId as bad:
        raise BadJobId(f"job: {text[:40]!r} {bad}") from None


def request_caller(request: Request) -> Caller:
    """Return the socket's peer, or over TCP the configured user.

    Raises:
        NotAllowed: the caller cannot be identified.
    """
    caller: object = request.scope.get("state", {}).get("caller")
    # `AuthMiddleware` stores an error message in place of a caller that it cannot determine.
    if isinstance(caller, str):
        raise NotAllowed(caller)
    if not isinstance(caller, Caller):
        raise NotAllowed("job requests are accepted on the control socket only")
    return caller


def job_id_of_key(key: str) -> JobId:
    """Derive a job id from an idempotency key."""
    digest = hashlib.sha256(key.encode(errors="surrogatepass")).digest()  # JSON allows surrogates
    return make_job_id(0.0, random.Random(int.from_bytes(digest)))


def _allow_jobs_advice() -> str:
    command = allow_jobs_command()
    return f"; with the systemd service, run: {command}" if command else ""


async def owner_of(caller: Caller) -> Owner:
    """Return the user and groups that the caller's job runs as.

    Raises:
        NotAllowed: the agent cannot switch to that user, or the group look-up timed out.
    """
    own_uid = os.geteuid()
    if own_uid not in (0, caller.uid):
        own = await name_of(own_uid)
        raise NotAllowed(
            f"this agent runs as {own} and can start jobs of {own} only. To run every user's jobs, "
            f"it must run as root{_allow_jobs_advice()}"
        )
    name = await name_of(caller.uid)
    try:
        groups = tuple(await run_user_lookup(partial(os.getgrouplist, name, caller.gid)))
    except OSError, ValueError:
        groups = (caller.gid,)
    except UserLookupTimeout as error:
        raise NotAllowed(f"{error}: the groups of {name} are unknown") from None
    return Owner(uid=caller.uid, gid=caller.gid, groups=groups, user=name)


def privileged_uid(request: Request, reason: str) -> int:
    """Return the caller's user ID if it is root or the agent's user; else raise `NotAllowed`."""
    caller = request_caller(request)
    if not caller.is_privileged:
        raise NotAllowed(f"{reason}; run this as root or the agent's user")
    return caller.uid


async def authorize_only_owner(request: Request, owner: Owner, action: str) -> str:
    """Like `authorize`, for what runs code as the job's user. Not even root may do that here."""
    if not request.scope.get(AUTHORIZED_AS) and request_caller(request).uid != owner.uid:
        raise NotAllowed(f"permission denied: only {owner.user or owner.uid} may {action}")
    return await authorize(request, owner)


async def authorize(request: Request, owner: Owner) -> str:
    """Authorize the job's user, root or the agent's user, and return the caller's name.

    Raises:
        NotAllowed: the job belongs to another user.
    """
    if authorized := request.scope.get(AUTHORIZED_AS):
        return str(authorized)
    caller = request_caller(request)
    if caller.is_privileged or caller.uid == owner.uid:
        return await name_of(caller.uid)
    raise NotAllowed(f"permission denied: the job belongs to {owner.user or owner.uid}")
