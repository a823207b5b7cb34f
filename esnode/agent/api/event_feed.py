"""Event lists that clients can poll or follow as server-sent events."""

import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence

import trio

from esnode.agent.api.web import Request


def event_id(text: str | None) -> int:
    """Parse an event id; anything else means the start of the list."""
    return int(text) if text and text.isascii() and text.isdigit() and len(text) < 18 else 0


def feed_options(request: Request) -> tuple[int, bool]:
    """Return the last event id the client has seen, and whether it wants a stream."""
    query = request.query_params
    headers = request.headers
    is_stream = "text/event-stream" in headers.get("Accept", "") or query.get("follow") == "1"
    return event_id(query.get("after") or headers.get("Last-Event-ID")), is_stream


async def follow_feed(
    newer: Callable[[int], Awaitable[Sequence[Mapping[str, object]]]],
    after: int,
    keep_alive_seconds: float,
) -> AsyncGenerator[bytes]:
    """Yield the events after an id as server-sent events, until `newer` returns none."""
    yield b"retry: 2000\n\n"
    while True:
        events: Sequence[Mapping[str, object]] = ()
        with trio.move_on_after(keep_alive_seconds) as timeout:
            events = await newer(after)
        for event in events:
            after = int(str(event["id"]))
            yield f"id: {after}\ndata: {json.dumps(event)}\n\n".encode()
        if timeout.cancelled_caught:
            yield b": keep-alive\n\n"
        elif not events:
            return
