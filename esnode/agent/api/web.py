"""The Quart-Trio application, and the request and response types that routes use.

`/metrics` bypasses routing; see `esnode.agent.api.metrics`.
"""

import json
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Mapping,
    MutableMapping,
    Sequence,
)
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

import quart
import structlog
import trio
from quart.utils import encode_headers
from quart_trio import QuartTrio
from quart_trio.asgi import TrioASGIHTTPConnection
from quart_trio.wrappers import TrioResponse
from werkzeug import exceptions
from werkzeug.datastructures import Headers

from esnode.model.routes.route import Route

log = structlog.get_logger("esnode.api")

BODY_BYTES_MAX = 256 * 1024
BODY_TIMEOUT = "esnode.body_timeout"
"""ASGI scope key: seconds to wait for the request body."""
HIDES_NAMES = "esnode.hides_names"
"""ASGI scope key: set if the caller may not see the names of users and jobs."""

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Scope]]
Send = Callable[[Scope], Awaitable[None]]
ASGIApp = Callable[[Scope, Receive, Send], Awaitable[None]]
Handler = Callable[["Request"], Awaitable["Response"]]


class HTTPException(Exception):
    """Ends a request with an HTTP error."""

    def __init__(
        self, status_code: int, detail: str | None = None, headers: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(status_code)
        self.status_code = status_code
        self.headers = headers
        self.detail = detail or HTTPStatus(status_code).phrase


class _Address(NamedTuple):
    host: str
    port: int


class Request:
    """An HTTP request. The body is available inside a route only."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.method: str = scope.get("method", "GET")
        self.headers = Headers(
            [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]]
        )
        self.path_params: dict[str, str] = scope.get("path_params", {})
        query = scope.get("query_string", b"").decode("latin-1")
        self.query_pairs = parse_qsl(query, keep_blank_values=True)
        self.query_params = dict(self.query_pairs)
        self.client = _Address(*scope["client"]) if scope.get("client") else None

    async def body(self) -> bytes:
        """Return the body; the request fails if it is late or exceeds `BODY_BYTES_MAX`."""
        with trio.move_on_after(self.scope.get(BODY_TIMEOUT, 75.0)):
            return bytes(await quart.request.body)
        raise HTTPException(400, "the request body is incomplete")

    async def stream(self) -> AsyncIterator[bytes]:
        """Yield the body."""
        yield await self.body()

    async def json(self) -> Any:
        """Return the decoded JSON body."""
        return json.loads(await self.body())


class Response(TrioResponse):
    """An HTTP response. Middleware can also call it as an ASGI application."""

    def __init__(
        self,
        content: str | bytes | AsyncGenerator[bytes] | None = None,
        status_code: int = 200,
        headers: Mapping[str, str] | None = None,
        media_type: str | None = None,
    ) -> None:
        content = content.encode() if isinstance(content, str) else content or b""
        super().__init__(content, status_code, dict(headers or {}), media_type)
        self.body = content if isinstance(content, bytes) else b""

    default_mimetype = "text/plain"

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response, which must not be a stream."""
        headers = encode_headers(self.headers)
        await send({"type": "http.response.start", "status": self.status_code, "headers": headers})
        await send({"type": "http.response.body", "body": self.body})


class _RequestTask(TrioASGIHTTPConnection):
    """Quart's task for one request, with other rules for a client that disconnects."""

    _is_answered = False

    async def __call__(self, receive: Any, send: Any) -> None:
        async def track(message: Any) -> None:
            # hypercorn reports a disconnect during the last send, which must not be cancelled.
            self._is_answered = "body" in message and not message.get("more_body")
            await send(message)

        await super().__call__(receive, track)

    async def handle_messages(  # type: ignore[override]
        self, nursery: trio.Nursery, request: quart.Request, receive: Any
    ) -> None:
        """Cancel on disconnect, as Quart does, but never leave a received POST half applied."""
        body = bytearray()
        is_received = False
        while (message := await receive())["type"] == "http.request":
            if is_received:
                continue
            body += message.get("body", b"")
            # Quart checks the size only of a complete body, so an endless one must end here.
            if is_received := not message.get("more_body") or len(body) > BODY_BYTES_MAX:
                request.body.set_result(bytes(body))
        if not self._is_answered and (request.method != "POST" or not is_received):
            nursery.cancel_scope.cancel()


class App:
    """An ASGI application. In a route's path, `{name}` matches one segment.

    A thin layer over Quart: a route's handler takes a `Request`. An exception that a
    route raises is answered by the handler that `explain` registered for its nearest base class.
    """

    _guard: Callable[[str, Handler, Request], Awaitable[Response]] | None = None
    """Runs in place of each route, and gets its name, such as `GET /v1/jobs/{job}`."""

    def __init__(self) -> None:
        self.quart = QuartTrio(__name__, static_folder=None, template_folder=None)
        self.quart.asgi_http_class = _RequestTask
        self.quart.url_map.merge_slashes = False
        # Quart would end event streams after 60 s.
        self.quart.config.update(MAX_CONTENT_LENGTH=BODY_BYTES_MAX, RESPONSE_TIMEOUT=None)
        self.quart.register_error_handler(Exception, self._handle_error)
        self.browser_route: Handler | None = None
        """Answers the requests of browsers for `/`."""
        self._asgi: Any = self.quart
        self._handlers: dict[type, Callable[[Any], Response]] = {
            HTTPException: lambda error: Response(error.detail, error.status_code, error.headers),
            Exception: _internal_error,
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        # Middleware must see the path that is routed, and the router ignores leading slashes.
        path = "/" + scope.get("path", "").lstrip("/")
        await self._asgi(
            {"scheme": "http", "http_version": "1.1", **scope, "path": path}, receive, send
        )

    def serve[Document](
        self, route: Route[Document]
    ) -> Callable[[Callable[[Request], Awaitable[Document | Response]]], None]:
        """Register the handler of a declared route. A GET route also answers HEAD.

        The handler returns the route's document. For another status, a stream or a body that is
        encoded already, it returns a `Response`.
        """

        def register(handler: Callable[[Request], Awaitable[Any]]) -> None:
            async def respond(request: Request) -> Response:
                result = await handler(request)
                return result if isinstance(result, Response) else json_response(result)

            self.add_route(route.path, respond, [route.method])

        return register

    def add_route(self, path: str, route: Handler, methods: list[str]) -> None:
        """Add a rule to the router. The agent's routes use `serve`."""

        async def view(**path_params: str) -> Response:
            request = Request({**quart.request.scope, "path_params": path_params})
            response = await self._run_route(path, route, request)
            if quart.request.method == "HEAD":  # Quart would run an event stream for ever
                response.response = response.data_body_class(b"")
            return response

        rule = path.replace("{", "<").replace("}", ">")
        self.quart.add_url_rule(
            rule, f"{methods} {path}", view, methods=methods, provide_automatic_options=False
        )

    def set_guard(self, guard: Callable[[str, Handler, Request], Awaitable[Response]]) -> None:
        """Set the function that authorizes each request, and then runs its route."""
        self._guard = guard

    async def _run_route(self, path: str, route: Handler, request: Request) -> Response:
        if self._guard is None:
            return await route(request)
        method = "GET" if request.method == "HEAD" else request.method
        return await self._guard(f"{method} {path}", route, request)

    def add_middleware(self, middleware: Callable[..., ASGIApp], **options: object) -> None:
        """Wrap all routes in an ASGI middleware."""
        self._asgi = middleware(self._asgi, **options)

    def explain[Problem: Exception](
        self, kind: type[Problem], explain: Callable[[Problem], Response]
    ) -> None:
        """Register the response for an exception that a route raises."""
        self._handlers[kind] = explain

    async def _handle_error(self, error: Exception) -> Response:
        if isinstance(error, exceptions.HTTPException):
            allow = {name: value for name, value in error.get_headers() if name == "Allow"}
            error = HTTPException(error.code or 500, headers=allow)
        nearest = next(kind for kind in type(error).__mro__ if kind in self._handlers)
        return self._handlers[nearest](error)


def _internal_error(error: Exception) -> Response:
    log.error("request_failed", path=quart.request.path, exc_info=error)
    text = """{"error": "internal error; see the agent's log"}\n"""
    return Response(text, 500, media_type="application/json")


def json_response(
    document: Mapping[str, object] | Sequence[Mapping[str, object]], code: int = 200
) -> Response:
    """Return a JSON response."""
    body = json.dumps(document, separators=(",", ":"), allow_nan=False) + "\n"
    return Response(body, code, media_type="application/json")


def error_response(message: str, code: int, word: str = "") -> Response:
    """Return an error response with a message and an optional machine-readable code."""
    return json_response({"error": message, "code": word} if word else {"error": message}, code)


def event_stream(pieces: AsyncGenerator[bytes]) -> Response:
    """Return server-sent events, streamed until the client disconnects."""
    return Response(
        pieces,
        headers={
            "Content-Type": "text/event-stream",
            "Cache-Control": "no-store",
            "X-Accel-Buffering": "no",  # nginx would buffer the events
        },
    )
