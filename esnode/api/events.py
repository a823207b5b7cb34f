"""Routes for GPU and kernel events."""

import json
from collections.abc import AsyncGenerator, Sequence
from typing import TYPE_CHECKING

import trio

from esnode.api.request_body import BadRequest, json_body, required_string
from esnode.api.responses import error_response, json_response
from esnode.api.status.events import SCHEMA, describe_event
from esnode.api.web import App, Request, Response, event_stream
from esnode.telemetry.event_watch import AmbiguousGpu, EventWatch

if TYPE_CHECKING:
    from esnode.telemetry.events.state import HardwareEvent

KEEP_ALIVE_SECONDS = 15.0


def add_event_views(app: App, watch: EventWatch) -> None:
    """Add the public event routes."""

    @app.get("/v1/events")
    async def reported(request: Request) -> Response:
        after = _number(request.query_params.get("after") or request.headers.get("Last-Event-ID"))
        is_stream = "text/event-stream" in request.headers.get("Accept", "")
        if not is_stream and request.query_params.get("follow") != "1":
            shown = [describe_event(event) for event in watch.after(after)]
            return json_response({"schema": SCHEMA, "events": shown})
        return event_stream(_follow(watch, after))

    @app.get("/v1/events/{text}")
    async def one_report(request: Request) -> Response:
        text: str = request.path_params["text"]
        number = _number(text)
        event = next((one for one in watch.after(number - 1) if one.id == number), None)
        flight = await watch.flight(number)
        if event is None and flight is None:
            return error_response(
                f"event {text[:20]!r} does not exist or has expired", 404, "no-event"
            )
        described = None if event is None else describe_event(event)
        return json_response({"schema": SCHEMA, "event": described, "flight": flight})


def add_event_controls(app: App, watch: EventWatch) -> None:
    """Add the control route that clears a GPU fault."""

    @app.post("/v1/control/events/resolve")
    async def resolve_trouble(request: Request) -> Response:
        gpu = required_string(await json_body(request), "gpu")
        try:
            resolved = watch.resolve(gpu)
        except AmbiguousGpu as error:
            raise BadRequest(f"gpu: {error}") from None
        if not resolved:
            return error_response(f"{gpu[:60]} has no unresolved fault", 404, "no-trouble")
        return json_response({"schema": SCHEMA, "resolved": resolved})


async def _follow(watch: EventWatch, after: int) -> AsyncGenerator[bytes, None]:
    """Yield the stored events after an id, then new ones, as server-sent events."""
    yield b"retry: 2000\n\n"
    while True:
        new: Sequence[HardwareEvent] = ()
        with trio.move_on_after(KEEP_ALIVE_SECONDS) as waiting:
            new = await watch.newer(after)
        if new:
            for event in new:
                after = event.id
                yield f"id: {after}\ndata: {json.dumps(describe_event(event))}\n\n".encode()
        elif waiting.cancelled_caught:
            yield b": keep-alive\n\n"
        else:
            return


def _number(text: str | None) -> int:
    if text is not None and text.isascii() and text.isdigit() and len(text) < 16:
        return int(text)
    return 0
