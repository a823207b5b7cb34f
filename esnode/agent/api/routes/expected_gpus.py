"""Control routes with which an operator accepts that GPUs were removed from the node."""

from collections.abc import Callable, Sequence

from esnode.agent.api.access.requests import set_subject
from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.agent.expected_gpus import ExpectedGpus, GpusNotAccepted
from esnode.model.documents.control import AbsentGpu, GpuAcceptance
from esnode.model.readings.expected_gpus import MissingGpu
from esnode.model.routes.node import ABSENT_GPUS, ACCEPT_GPUS
from esnode.power.enforce.boot_records import forget_gpu_count, read_gpu_count
from esnode.power.rack.ledger_store import LedgerStore


def add_gpu_acceptance(
    app: App, expected: ExpectedGpus, power_store: LedgerStore, node_name: Callable[[], str]
) -> None:
    """Add the preview and the change."""

    async def preview() -> GpuAcceptance:
        absent = await expected.absent()
        count = await power_store.in_thread(read_gpu_count, power_store.folder)
        # A GPU that the driver still counts is in the machine, so its removal cannot be accepted.
        return {
            "schema": ABSENT_GPUS.schema,
            "node": node_name(),
            "removed_gpus": _rows([gpu for gpu in absent if not gpu.lost_name]),
            "lost_gpus": _rows([gpu for gpu in absent if gpu.lost_name]),
            "budget_gpu_count": count if count > expected.present_count else None,
        }

    @app.serve(ABSENT_GPUS)
    async def list_absent(request: Request) -> GpuAcceptance | Response:
        try:
            return await preview()
        except GpusNotAccepted as error:
            return _refusal(str(error))

    @app.serve(ACCEPT_GPUS)
    async def accept(request: Request) -> GpuAcceptance | Response:
        uuids = (await json_body(request)).get("removed_gpus")
        if not isinstance(uuids, list) or not all(isinstance(uuid, str) for uuid in uuids):
            raise BadRequest("removed_gpus: must list the UUIDs of the GPUs that were removed")
        try:
            document = await preview()
            removed = [gpu["uuid"] or "" for gpu in document["removed_gpus"]]
            if not set(removed) <= set(uuids):
                return _refusal(
                    "Another GPU has gone missing since the preview, so nothing was changed. "
                    "Run `esnode node accept-gpus` again."
                )
            await expected.forget(removed)
        except GpusNotAccepted as error:
            return _refusal(str(error))
        set_subject(request, ", ".join(removed) or "no GPU")
        if document["budget_gpu_count"] is not None:
            try:
                await power_store.in_thread(forget_gpu_count, power_store.folder)
            except OSError as error:
                return _refusal(
                    f"The warning has ended, but {error.filename} cannot be deleted: "
                    f"{error.strerror}. Repair the disk, and run the command again."
                )
        return document


def _refusal(message: str) -> Response:
    return error_response(message, 409, "gpus-not-accepted")


def _rows(gpus: Sequence[MissingGpu]) -> list[AbsentGpu]:
    return [
        {"uuid": gpu.expected.uuid if gpu.expected else None, "message": gpu.text} for gpu in gpus
    ]
