"""The route with which a job's own user corrects it."""

from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.routes.jobs import authorize_only_owner, id_of, set_job_subject
from esnode.agent.api.web import App, Request
from esnode.jobs.document import describe_job
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.update import update_job
from esnode.model.documents.jobs import JobDocument
from esnode.model.routes.jobs import UPDATE_JOB

_UNCONFIRMED = (
    "no peer has stored the update yet. If this node dies now, a recovery may start the job as it "
    "was before"
)


def add_update_route(app: App, workloads: WorkloadManager) -> None:
    """Add the route, which is served only on the control socket."""

    @app.serve(UPDATE_JOB)
    async def update(request: Request) -> JobDocument:
        job = workloads.find(id_of(request.path_params["job"]))
        by = await authorize_only_owner(request, job.owner, "update the job")
        body = await json_body(request)
        changes, may_restart = body.get("changes"), body.get("restart", False)
        if not isinstance(changes, dict):
            raise BadRequest("changes: must be an object with fields of a job file")
        if not isinstance(may_restart, bool):
            raise BadRequest("restart: must be true or false")
        job = await update_job(workloads, job.id, changes, by=by, may_restart=may_restart)
        set_job_subject(request, job, *changes)
        is_confirmed = await workloads.wait_for_backup(job)
        document = describe_job(workloads.view(job.id))
        if not is_confirmed:
            document["stop_warning"] = _UNCONFIRMED
        return document
