"""Rewrites the responses for a caller who may not see the names of users and jobs."""

import gzip
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import trio

from esnode.agent.api.metrics import request_path
from esnode.agent.api.names.audience import Restriction
from esnode.agent.api.negotiate import wants_gzip
from esnode.agent.api.web import HIDES_NAMES, ASGIApp, Receive, Request, Scope, Send
from esnode.base.thread_pools import thread_pool
from esnode.model.hidden_names import NOTICE, NOTICE_KEY
from esnode.model.routes.cluster import READ_FROM_NODE
from esnode.model.routes.route import Role, Route
from esnode.model.routes.table import match_route

_STREAMED_ITEMS = {"GET /v1/events": "events", "GET /v1/cluster/events": "events"}
"""These routes stream the items of one key of their document, and `/events` whole documents."""


def with_name_rules(
    app: ASGIApp, restriction_of: Callable[[Scope], Awaitable[Restriction | None]]
) -> ASGIApp:
    """Return the application that a server runs. Peers and the web view call `app` itself."""

    async def application(scope: Scope, receive: Receive, send: Send) -> None:
        restriction = await restriction_of(scope) if scope["type"] == "http" else None
        serve = app if restriction is None else hiding_names(app, restriction)
        await serve(scope, receive, send)

    return application


def hiding_names(app: ASGIApp, restriction: Restriction) -> ASGIApp:
    """Return an application whose public documents have no names."""

    async def application(scope: Scope, receive: Receive, send: Send) -> None:
        scope = {**scope, HIDES_NAMES: True}
        route = _public_route(scope)
        if route is None:
            await app(scope, receive, send)
            return
        is_gzip = wants_gzip(Request(scope).headers.get("Accept-Encoding", ""))
        scope["headers"] = [pair for pair in scope["headers"] if pair[0] != b"accept-encoding"]
        await app(scope, receive, _Rewriter(route, restriction, send, is_gzip=is_gzip).send)

    return application


def _public_route(scope: Scope) -> Route[Any] | None:
    """Return the route whose document a request reads; None if it needs a role, or is a page."""
    match = match_route(scope["method"], "/" + request_path(scope["path"]).lstrip("/"))
    if match is not None and match.route is READ_FROM_NODE:
        path = Request(scope).query_params.get("path", "/status")
        match = match_route("GET", path.partition("?")[0])
    if match is None or match.route.role is not Role.READER or match.route.name == "GET /":
        return None
    return match.route


class _Rewriter:
    """Passes on one response. A stream is rewritten line by line, and any other body as a whole."""

    def __init__(
        self, route: Route[Any], restriction: Restriction, send: Send, *, is_gzip: bool
    ) -> None:
        self._route = route
        self._own_user = restriction.own_user
        self._send = send
        self._is_gzip = is_gzip
        self._start: Scope = {}
        self._content_type = b""
        self._pending = bytearray()

    @property
    def _is_stream(self) -> bool:
        is_export = self._route.name == "GET /tsdb/export" and self._start["status"] == 200
        return is_export or self._content_type.startswith(b"text/event-stream")

    async def send(self, message: Scope) -> None:
        """Take a message from the application."""
        if message["type"] == "http.response.start":
            self._content_type = dict(message["headers"]).get(b"content-type", b"")
            headers = [pair for pair in message["headers"] if pair[0] != b"content-length"]
            self._start = {**message, "headers": [*headers, (b"esnode-notice", NOTICE.encode())]}
            if self._is_stream:
                await self._send(self._start)
            return
        self._pending += message.get("body", b"")
        has_more = message.get("more_body", False)
        if self._is_stream:
            end = self._pending.rfind(b"\n") + 1 if has_more else len(self._pending)
            body = await self._in_thread(self._rewrite_lines, bytes(self._pending[:end]))
            del self._pending[:end]
            await self._send({**message, "body": body})
        elif not has_more:
            body = await self._in_thread(self._rewrite_body, bytes(self._pending))
            await self._send(self._start)
            await self._send({**message, "body": body})

    async def _in_thread(self, rewrite: Callable[[bytes], bytes], body: bytes) -> bytes:
        """A large site's document takes long enough to delay the loop that lowers caps."""
        if not body:
            return body
        return await trio.to_thread.run_sync(
            rewrite, body, abandon_on_cancel=True, limiter=thread_pool(__name__)
        )

    def _rewrite_body(self, body: bytes) -> bytes:
        from esnode.agent.api.names.series import scrape_without_names

        if self._content_type.startswith(b"application/json"):
            document = self._without_names(msgspec.json.decode(body))
            if isinstance(document, dict):
                document[NOTICE_KEY] = NOTICE
            body = msgspec.json.encode(document) + b"\n"
        else:
            is_commented = self._content_type.startswith(b"text/plain")  # OpenMetrics forbids that
            notice = f"# {NOTICE}\n" if is_commented else ""
            body = (notice + scrape_without_names(body.decode())).encode()
        headers = self._start["headers"]
        if self._is_gzip:
            body = gzip.compress(body, compresslevel=4, mtime=0)
            headers.append((b"content-encoding", b"gzip"))
        headers.append((b"content-length", str(len(body)).encode()))
        return body

    def _rewrite_lines(self, body: bytes) -> bytes:
        from esnode.agent.api.names.series import export_without_names

        if not self._content_type.startswith(b"text/event-stream"):
            return export_without_names(body.decode()).encode()
        return b"\n".join(map(self._rewrite_event_line, body.split(b"\n")))

    def _rewrite_event_line(self, line: bytes) -> bytes:
        if not line.startswith(b"data:"):
            return line
        data = msgspec.json.decode(line.removeprefix(b"data:"))
        if key := _STREAMED_ITEMS.get(self._route.name):
            (data,) = self._without_names({key: [data]})[key]
        else:
            data = self._without_names(data)
        return b"data: " + msgspec.json.encode(data)

    def _without_names(self, document: Any) -> Any:
        from esnode.agent.api.names.documents import without_names
        from esnode.agent.api.names.series import has_name

        if self._route.name == "GET /v1/history" and "series" in document:
            # Series that differ only in a name cannot be merged over time.
            document["series"] = [
                series
                for series in document["series"]
                if not has_name(series["name"], series["labels"])
            ]
        return without_names(document, self._route.document, self._own_user)
