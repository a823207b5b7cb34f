"""Bearer-token authentication for control requests over TCP.

Without a configured token, control over TCP is disabled. Loopback also needs the token, because any
local user can connect. Origin and Host checks keep browsers out.
"""

import hmac
import ipaddress
import os
from functools import partial

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.agent.api.control_socket import Caller
from esnode.agent.api.web import ASGIApp, Receive, Request, Response, Scope, Send, error_response
from esnode.base.user_directory import UserLookupTimeout, run_user_lookup
from esnode.config import Config
from esnode.model.routes.table import match_route

BEARER = "bearer"
_LOCAL_NAMES = ("localhost", "localhost.localdomain", "ip6-localhost")


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthPolicy:
    """The configured token and access policy."""

    token: str | None = None
    is_public: bool = False
    user: str | None = None
    """The user that jobs submitted with the token run as."""

    def refusal(self, request: Request) -> Response | None:
        """Return the error response for a request that is not authorized, else None."""
        if not self.token:
            return error_response(
                "control over TCP is disabled: set orchestrator.token, or use the control socket",
                403,
                "no-token",
            )
        if not self.is_public and not _is_loopback(request.client.host if request.client else ""):
            return error_response(
                "control requests are accepted from loopback only; set orchestrator.allow_public "
                "to change that",
                403,
                "not-local",
            )
        if "Origin" in request.headers:
            return error_response(
                "control requests from browsers (with an Origin header) are rejected",
                403,
                "foreign-origin",
            )
        host = request.headers.get("Host", "")
        if not self.is_public and not _is_local_name(host):
            return error_response(
                f"Host header {host[:60]!r} is not a loopback name; use localhost",
                403,
                "foreign-host",
            )
        if not self._has_valid_token(request.headers.get("Authorization", "")):
            response = error_response("the token is missing or wrong", 401, "bad-token")
            response.headers["WWW-Authenticate"] = "Bearer"
            return response
        return None

    def _has_valid_token(self, authorization: str) -> bool:
        assert self.token is not None
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != BEARER:  # case-insensitive: RFC 9110, 11.1
            return False
        return hmac.compare_digest(token.encode(), self.token.encode())

    async def caller(self) -> Caller | str:
        """Return the identity that token holders act as, or an error message."""
        if self.user is None:
            if os.geteuid() == 0:
                return "set orchestrator.user: jobs submitted with the token run as this user"
            return Caller(pid=0, uid=os.geteuid(), gid=os.getegid())
        try:
            entry = await run_user_lookup(partial(system.find_user, self.user))
        except KeyError:
            return f"orchestrator.user: user {self.user!r} does not exist on this node"
        except UserLookupTimeout as error:
            return f"orchestrator.user: {error}"
        return Caller(pid=0, uid=entry.pw_uid, gid=entry.pw_gid)


def auth_policy_of(config: Config) -> AuthPolicy | None:
    """Return the configured policy, or None if control over TCP is disabled."""
    if not config.orchestrator_enabled or not config.orchestrator_token:
        return None
    return AuthPolicy(
        token=config.orchestrator_token,
        is_public=config.orchestrator_allow_public,
        user=config.orchestrator_user,
    )


def _is_loopback(address: str) -> bool:
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(parsed, "ipv4_mapped", None)
    return bool((mapped or parsed).is_loopback)


def _is_local_name(host: str) -> bool:
    """Return whether a Host header is a loopback name, which rules out DNS rebinding."""
    before_port, _, port = host.rpartition(":")
    name = before_port if port.isdecimal() else host
    name = name.strip("[]").lower()
    return name in _LOCAL_NAMES or _is_loopback(name)


class AuthMiddleware:
    """ASGI middleware that authenticates control requests and reads of private data."""

    def __init__(self, app: ASGIApp, policy: AuthPolicy) -> None:
        self._app = app
        self._policy = policy

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, or reject it."""
        if scope["type"] == "http" and _needs_token(scope["method"], scope["path"]):
            refusal = self._policy.refusal(Request(scope))
            if refusal is not None:
                await refusal(scope, receive, send)
                return
            # If the user cannot be determined, this stores the error message, which
            # `request_caller` raises in the routes that need a caller.
            # A new dictionary, because the connection's next request may lack the token.
            scope["state"] = {**scope.get("state", {}), "caller": await self._policy.caller()}
        await self._app(scope, receive, send)


def _needs_token(method: str, path: str) -> bool:
    """Whether a request needs the token. A write to an unknown route does."""
    match = match_route(method, path)
    if match is None:
        return method not in ("GET", "HEAD", "OPTIONS")
    return match.route.needs_token
