"""Calls an agent's routes without sockets. Quart would take longer to start than the agent."""

import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

import httpx

from esnode.agent.api import web
from esnode.agent.api.control_socket import Caller

_BODY = "simulations.body"
_ROUTES: WeakKeyDictionary[web.App, list[tuple[list[str], list[str], web.Handler]]] = (
    WeakKeyDictionary()
)


def init_app(app: web.App) -> None:
    """Stand in for `App.__init__`. An unexpected exception in a route fails the run."""

    async def dispatch(scope: web.Scope, receive: web.Receive, send: web.Send) -> None:
        body = (await receive()).get("body", b"")
        try:
            route, parameters = _match(app, scope["method"], scope["path"])
            response = await route(web.Request({**scope, "path_params": parameters, _BODY: body}))
        except Exception as error:
            handlers = [
                app._handlers[kind] for kind in type(error).__mro__ if kind in app._handlers
            ]
            if not handlers:
                raise
            response = handlers[0](error)
        await response(scope, receive, send)

    _ROUTES[app] = []
    app._asgi = dispatch
    app._handlers = {web.HTTPException: lambda e: web.Response(e.detail, e.status_code)}


def add_route(app: web.App, path: str, route: web.Handler, methods: list[str]) -> None:
    """Stand in for `App.add_route`."""
    _ROUTES[app].append((path.split("/"), methods, partial(app._run_route, path, route)))


async def read_body(request: web.Request) -> bytes:
    """Stand in for `Request.body`."""
    return bytes(request.scope[_BODY])


def _match(app: web.App, method: str, path: str) -> tuple[web.Handler, dict[str, str]]:
    """Return the matching route with the fewest parameters."""
    words = path.split("/")
    found = []
    for pattern, methods, route in _ROUTES[app]:
        if method in methods and len(pattern) == len(words):
            different = [pair for pair in zip(pattern, words, strict=True) if pair[0] != pair[1]]
            if all(name.startswith("{") for name, _ in different):
                found.append((route, {name[1:-1]: word for name, word in different}))
    if not found:
        raise web.HTTPException(404)
    return min(found, key=lambda match: len(match[1]))


async def request(
    app: Callable[..., Any], method: str, path: str, order: Mapping[str, object] | None
) -> httpx.Response:
    """Send a request as the agent's own user."""

    async def as_caller(scope: web.Scope, receive: web.Receive, send: web.Send) -> None:
        caller = Caller(pid=1, uid=os.geteuid(), gid=os.getegid())
        await app({**scope, "state": {"caller": caller}}, receive, send)

    sent = httpx.Request(method, f"http://localhost{path}", json=order)
    response = await httpx.ASGITransport(as_caller).handle_async_request(sent)
    await response.aread()
    return response
