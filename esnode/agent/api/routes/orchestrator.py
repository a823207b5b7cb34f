"""The `/orchestrator` routes of esnode-core, the predecessor of esnode, kept for compatibility.

A task with a command runs as a job. A task without one is only assigned a device.
"""

from esnode.agent.api.access.requests import set_subject
from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.routes.jobs import job_id_of_key, owner_of, request_caller
from esnode.agent.api.web import App, Request, error_response
from esnode.jobs.legacy_tasks import (
    TaskRefused,
    document_of_device,
    job_spec_of,
    read_task,
    with_tasks,
)
from esnode.jobs.manager import WorkloadManager
from esnode.model.documents.orchestrator import (
    DeviceRegistration,
    OrchestratorStatus,
    TaskAssignment,
)
from esnode.model.job_states import Phase
from esnode.model.routes.jobs import ORCHESTRATOR_STATUS, REGISTER_DEVICE, SUBMIT_TASK


def add_orchestrator_routes(app: App, workloads: WorkloadManager) -> None:
    """Add the register, submit and metrics routes."""

    @app.serve(REGISTER_DEVICE)
    async def register_device(request: Request) -> DeviceRegistration:
        device = workloads.tasks.register(await json_body(request))
        set_subject(request, device.id, device.id)
        message = f"Device '{device.id}' registered/updated."
        return DeviceRegistration(status="ok", message=message)

    @app.serve(SUBMIT_TASK)
    async def submit_task(request: Request) -> TaskAssignment:
        body = await json_body(request)
        task = read_task(body)
        spec = job_spec_of(body, task)
        if spec is None:
            result = workloads.tasks.submit(task, workloads.snapshot, is_thermal_on=True)
            device = result.assigned_device or "none"
            set_subject(request, f"{task.id} (device: {device})", task.id)
            return TaskAssignment(status=result.status, assigned_device=result.assigned_device)
        caller = request_caller(request)
        job_id = job_id_of_key(f"task {caller.uid} {task.id}")
        job = await workloads.submit(spec, await owner_of(caller), job_id)
        set_subject(request, f"{task.id} (job {job.id})", task.id, job.id)
        await workloads.settle(job.id)
        job = workloads.find(job.id)
        is_assigned = job.phase is not Phase.QUEUED
        return TaskAssignment(
            status="Assigned" if is_assigned else "Queued",
            assigned_device=job.gpus[0] if job.gpus else None,
            job=job.id,
        )

    @app.serve(ORCHESTRATOR_STATUS)
    async def device_metrics(request: Request) -> OrchestratorStatus:
        job_by_gpu = {uuid: job.id for job in workloads.job_table.occupying() for uuid in job.gpus}
        devices = with_tasks(workloads.tasks.devices(workloads.snapshot), job_by_gpu)
        queued = [job.id for job in workloads.job_table.held(Phase.QUEUED)]
        return OrchestratorStatus(
            device_count=len(devices),
            pending_tasks=[*workloads.tasks.pending, *queued],
            devices=list(map(document_of_device, devices)),
        )

    app.explain(BadRequest, lambda error: error_response(str(error), 400, "bad-order"))
    app.explain(TaskRefused, lambda error: error_response(str(error), 400, "bad-order"))
