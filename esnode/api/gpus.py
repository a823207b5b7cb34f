"""Control routes that close and reopen the GPUs, so that their driver can be unloaded."""

import math
import os

from esnode.api.request_body import BadRequest, json_body
from esnode.api.responses import json_response
from esnode.api.web import App, Request, Response
from esnode.drivers.release import GpuReleaseManager, GpuReleaseStatus

PATH = "/v1/control/gpus"


def add_gpu_controls(app: App, releasing: GpuReleaseManager) -> None:
    """Add the GPU release routes."""

    @app.get(PATH)
    async def gpus_held(request: Request) -> Response:
        return json_response(_document(releasing.held()))

    @app.post(f"{PATH}/release")
    async def let_go_of_gpus(request: Request) -> Response:
        seconds = (await json_body(request)).get("seconds")
        if seconds is None:
            seconds = math.inf
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds > 0:
            raise BadRequest(
                "seconds: must be above 0; omit it to release the GPUs until they are resumed"
            )
        return json_response(_document(await releasing.let_go(seconds)))

    @app.post(f"{PATH}/resume")
    async def take_up_gpus(request: Request) -> Response:
        return json_response(_document(await releasing.take_up()))


def _document(held: GpuReleaseStatus) -> dict[str, object]:
    left = held.left_seconds
    return {
        "schema": "esnode.gpus_held/1",
        "is_released": left is not None and not held.files,
        "is_releasing": left is not None,
        "left_seconds": None if left is None or math.isinf(left) else left,
        "open_files": list(held.files),
        "trouble": held.error,
        "pid": os.getpid(),
    }
