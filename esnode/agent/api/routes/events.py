"""Routes for GPU and kernel events."""

from collections.abc import Callable

from esnode.agent.api.access.requests import caller_name, set_subject
from esnode.agent.api.event_feed import event_id, feed_options, follow_feed
from esnode.agent.api.request_body import BadRequest, json_body, required_string
from esnode.agent.api.status.events import describe_event
from esnode.agent.api.web import App, Request, Response, error_response, event_stream
from esnode.model.documents.gpu_events import (
    GpuEvent,
    GpuEventDetail,
    GpuEventList,
    ResolvedGpuEvents,
)
from esnode.model.readings.snapshot import Snapshot
from esnode.model.routes.node import GPU_EVENT, GPU_EVENTS, RESOLVE_GPU_EVENTS
from esnode.telemetry.event_watch import AmbiguousGpu, EventWatch
from esnode.telemetry.gpu_problems import gpu_problems

KEEP_ALIVE_SECONDS = 15.0


def add_event_views(app: App, watch: EventWatch) -> None:
    """Add the public event routes."""

    async def newer(after: int) -> list[GpuEvent]:
        return [describe_event(event) for event in await watch.newer(after)]

    @app.serve(GPU_EVENTS)
    async def list_events(request: Request) -> GpuEventList | Response:
        after, is_stream = feed_options(request)
        if not is_stream:
            shown = [describe_event(event) for event in watch.after(after)]
            return GpuEventList(schema=GPU_EVENTS.schema, events=shown)
        return event_stream(follow_feed(newer, after, KEEP_ALIVE_SECONDS))

    @app.serve(GPU_EVENT)
    async def show_event(request: Request) -> GpuEventDetail | Response:
        text: str = request.path_params["text"]
        number = event_id(text)
        event = next((event for event in watch.after(number - 1) if event.id == number), None)
        flight = await watch.flight(number)
        if event is None and flight is None:
            return error_response(
                f"event {text[:20]!r} does not exist or has expired", 404, "no-event"
            )
        described = None if event is None else describe_event(event)
        return GpuEventDetail(schema=GPU_EVENTS.schema, event=described, flight=flight)


def why_unusable(snapshot: Snapshot | None, prefix: str) -> str:
    """Return what the driver reports about the only GPU whose UUID starts with `prefix`."""
    if snapshot is None:
        return ""
    matches = [gpu.uuid for gpu in snapshot.gpus if gpu.uuid.lower().startswith(prefix.lower())]
    if len(matches) != 1:
        return ""
    for problem in gpu_problems(snapshot):
        if matches[0] in problem.gpus and problem.is_confirmed and not problem.is_from_event:
            return problem.reason
    return ""


def add_event_controls(
    app: App, watch: EventWatch, latest: Callable[[], Snapshot | None] = lambda: None
) -> None:
    """Add the control route that clears a GPU fault."""

    @app.serve(RESOLVE_GPU_EVENTS)
    async def resolve_fault(request: Request) -> ResolvedGpuEvents | Response:
        gpu = required_string(await json_body(request), "gpu")
        if reason := why_unusable(latest(), gpu):
            raise BadRequest(
                f"{gpu[:60]} is still faulty: {reason}. The fault clears by itself after the "
                "repair; see `esnode status`."
            )
        try:
            resolved = watch.resolve(gpu, by=await caller_name(request))
        except AmbiguousGpu as error:
            raise BadRequest(f"gpu: {error}") from None
        if not resolved:
            return error_response(f"{gpu[:60]} has no unresolved fault", 404, "no-trouble")
        set_subject(request, gpu, gpu)
        return ResolvedGpuEvents(schema=GPU_EVENTS.schema, resolved=list(resolved))
