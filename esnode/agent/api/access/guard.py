"""Checks each request against the route table, before its route runs."""

import os
from collections.abc import Awaitable, Callable
from typing import Any

from esnode.agent.api.access.recorder import AccessRecorder
from esnode.agent.api.access.requests import AUTHORIZED_AS, identified_caller, origin_of, outcome_of
from esnode.agent.api.control_socket import is_member
from esnode.agent.api.web import (
    App,
    ASGIApp,
    Handler,
    Receive,
    Request,
    Response,
    Scope,
    Send,
    error_response,
)
from esnode.base.beat import wake_agent
from esnode.base.socket_access import GROUP
from esnode.base.user_directory import UserLookupTimeout, name_of
from esnode.model.routes.route import Interface, Role, Route
from esnode.model.routes.table import ROUTES, match_route

_PROBES = ("GET /healthz", "GET /readyz")


def protect(
    app: App,
    interface: Interface,
    recorder: AccessRecorder,
    wait_for_start: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Apply the table to all routes of `app`. Call this after adding any other middleware.

    Every request but a probe first awaits `wait_for_start`.
    """
    app.set_guard(_Guard(interface, recorder, wait_for_start))
    app.add_middleware(_RefusalWatcher, interface=interface, recorder=recorder)


class _Guard:
    """Runs after the router, so that the row is that of the route which would really run."""

    def __init__(
        self,
        interface: Interface,
        recorder: AccessRecorder,
        wait_for_start: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self._wait_for_start = wait_for_start
        self._interface = interface
        self._recorder = recorder

    async def __call__(self, name: str, handler: Handler, request: Request) -> Response:
        route = ROUTES.get(name)
        if route is None:
            return _refusal(f"{name} is refused, because it is not in the agent's route table")
        if reason := await self._why_refused(route, request.scope):
            return _refusal(reason)
        if self._wait_for_start is not None and name not in _PROBES:
            await self._wait_for_start()
        if route.method != "GET":
            wake_agent()
        response = await handler(request)
        outcome = outcome_of(request)
        is_rejected = 400 <= response.status_code < 500
        if route.change is not None and outcome.is_change and not is_rejected:
            origin = await origin_of(request.scope, self._interface)
            await self._recorder.record_change(origin, route, outcome, response.status_code)
        return response

    async def _why_refused(self, route: Route[Any], scope: Scope) -> str | None:
        if AUTHORIZED_AS in scope:  # `ForwardedRequests` has checked the forwarded role
            return f"{route.name} cannot be forwarded" if route.forwarded_role is None else None
        if self._interface is Interface.SOCKET:
            return await _why_refused_on_socket(route, scope)
        # `AuthMiddleware` sets the caller once it has accepted the token.
        has_token = "caller" in scope.get("state", {})
        if route.on_tcp and (has_token or not route.needs_token):
            return None
        return f"{route.name} is not served over TCP; use the control socket"


async def _why_refused_on_socket(route: Route[Any], scope: Scope) -> str | None:
    if not route.on_socket:
        return f"{route.name} is served over TCP only"
    role = route.role
    if os.geteuid() != 0 and route.unprivileged_agent_role is not None:
        role = route.unprivileged_agent_role
    if role is Role.READER:
        return None
    caller = identified_caller(scope)
    if caller is None:
        return "the caller cannot be identified"
    # The socket admits only job users and the roles above them.
    job_roles = (Role.JOB_USER, Role.JOB_OWNER, Role.ONLY_JOB_OWNER, Role.OPERATOR_KEY)
    if caller.is_privileged or role in job_roles:
        return None
    if role is not Role.NODE_OPERATOR:
        return f"{route.reason}; run this as root or the agent's user"
    try:
        if await is_member(caller, GROUP):
            return None
    except UserLookupTimeout as error:
        return f"{error}, or run this as root"
    user = await name_of(caller.uid)
    return (
        f"permission denied: {route.reason}, and {user} is not a node operator. Use sudo, or ask "
        f"an administrator to do this or to add {user} to the group {GROUP}."
    )


def _refusal(reason: str) -> Response:
    return error_response(reason, 403, "not-allowed")


class _RefusalWatcher:
    """Records each 401 and 403, whether the token's check, the guard or a route has sent it."""

    def __init__(self, app: ASGIApp, interface: Interface, recorder: AccessRecorder) -> None:
        self._app = app
        self._interface = interface
        self._recorder = recorder

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def watch(message: Scope) -> None:
            if message.get("status") in (401, 403):
                match = match_route(scope["method"], scope["path"])
                origin = await origin_of(scope, self._interface)
                route = None if match is None else match.route
                await self._recorder.record_refusal(origin, route, message["status"])
            await send(message)

        await self._app(scope, receive, watch)
