"""Control routes that close and reopen the GPUs, so that their driver can be unloaded."""

import math
import os

from esnode.agent.api.access.requests import caller_name, set_subject
from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.web import App, Request
from esnode.drivers.release import GpuReleaseManager, GpuReleaseStatus
from esnode.model.documents.control import GpuAccess
from esnode.model.routes.node import GPU_ACCESS, RELEASE_GPUS, RESUME_GPUS


def add_gpu_controls(app: App, release_manager: GpuReleaseManager) -> None:
    """Add the GPU release routes."""

    @app.serve(GPU_ACCESS)
    async def release_status(request: Request) -> GpuAccess:
        return _document(release_manager.held())

    @app.serve(RELEASE_GPUS)
    async def release_gpus(request: Request) -> GpuAccess:
        seconds = (await json_body(request)).get("seconds")
        if seconds is None:
            seconds = math.inf
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds > 0:
            raise BadRequest(
                "seconds: must be above 0; omit it to release the GPUs until they are resumed"
            )
        set_subject(
            request, "until they are resumed" if seconds == math.inf else f"for {seconds} s"
        )
        status = await release_manager.release(seconds, by=await caller_name(request))
        return _document(status)

    @app.serve(RESUME_GPUS)
    async def resume_gpus(request: Request) -> GpuAccess:
        status = await release_manager.end_release(by=await caller_name(request))
        return _document(status)


def _document(status: GpuReleaseStatus) -> GpuAccess:
    left_seconds = status.left_seconds
    return {
        "schema": GPU_ACCESS.schema,
        "is_released": left_seconds is not None and not status.files,
        "is_releasing": left_seconds is not None,
        "left_seconds": None if left_seconds is None or math.isinf(left_seconds) else left_seconds,
        "open_files": list(status.files),
        "trouble": status.error,
        "pid": os.getpid(),
    }
