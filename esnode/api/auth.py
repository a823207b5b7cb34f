"""Who may give orders over TCP: whoever has the token, from this machine unless an operator allows
more.

Its own file because it is the whole of that decision. Without a token in the configuration there
are no orders over TCP at all. On loopback a token is needed, too: every user of a login node is
there. A page in somebody's browser is kept out by its Origin, and by the name that it believes to
be talking to. It must not know what is ordered.
"""

import hmac
import ipaddress
import os
import pwd
from functools import partial

from cluster.base.structs import dataclass
from esnode.api.control_socket import Caller
from esnode.api.responses import problem
from esnode.api.web import ASGIApp, Receive, Request, Response, Scope, Send
from esnode.config import Config
from esnode.runtime.user_directory import DirectorySilent, ask_directory

BEARER = "bearer"
_LOCAL_NAMES = ("localhost", "localhost.localdomain", "ip6-localhost")


@dataclass(frozen=True, slots=True, kw_only=True)
class Door:
    """What an operator has configured."""

    token: str | None = None
    is_public: bool = False
    user: str | None = None
    """As whom jobs run that come through it."""

    def refusal(self, request: Request) -> Response | None:
        """Why a request may give no order; None where it may."""
        if not self.token:
            return problem(
                "no orders over TCP: set orchestrator.token, or use the control socket",
                403,
                "no-token",
            )
        if not self.is_public and not _is_loopback(request.client.host if request.client else ""):
            return problem(
                "orders are taken from this machine alone; orchestrator.allow_public changes that",
                403,
                "not-local",
            )
        if "Origin" in request.headers:
            return problem("orders from web pages are not taken", 403, "foreign-origin")
        host = request.headers.get("Host", "")
        if not self.is_public and not _is_local_name(host):
            return problem(f"this is not {host[:60]!r}", 403, "foreign-host")
        if not self._is_right(request.headers.get("Authorization", "")):
            response = problem("the token is missing or wrong", 401, "bad-token")
            response.headers["WWW-Authenticate"] = "Bearer"
            return response
        return None

    def _is_right(self, given: str) -> bool:
        assert self.token is not None
        scheme, _, token = given.partition(" ")
        if scheme.lower() != BEARER:  # in any case: RFC 9110, 11.1
            return False
        return hmac.compare_digest(token.encode(), self.token.encode())

    async def caller(self) -> Caller | str:
        """As whom jobs of this door run; a line where nobody is named who could be meant."""
        if self.user is None:
            if os.geteuid() == 0:
                return "set orchestrator.user: jobs that come with the token run as this user"
            return Caller(pid=0, uid=os.geteuid(), gid=os.getegid())
        try:
            entry = await ask_directory(partial(pwd.getpwnam, self.user))
        except KeyError:
            return f"orchestrator.user: this machine knows no user {self.user!r}"
        except DirectorySilent as error:
            return f"orchestrator.user: {error}"
        return Caller(pid=0, uid=entry.pw_uid, gid=entry.pw_gid)


def door_of(config: Config) -> Door | None:
    """The door that a configuration opens; None where it opens none."""
    if not config.orchestrator_enabled or not config.orchestrator_token:
        return None
    return Door(
        token=config.orchestrator_token,
        is_public=config.orchestrator_allow_public,
        user=config.orchestrator_user,
    )


def _is_loopback(address: str) -> bool:
    """As the server tells it: an address, maybe with its scope."""
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(parsed, "ipv4_mapped", None)
    return bool((mapped or parsed).is_loopback)


def _is_local_name(host: str) -> bool:
    """Whether a Host header names this machine as only itself can: no name of a stranger's DNS."""
    name = host.rpartition(":")[0] if host.rpartition(":")[2].isdecimal() else host
    name = name.strip("[]").lower()
    return name in _LOCAL_NAMES or _is_loopback(name)


class Guarded:
    """An application behind a door: asked before every order, and before what only some may see."""

    def __init__(self, app: ASGIApp, door: Door) -> None:
        self._app = app
        self._door = door

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Let a request in, or answer why not."""
        if scope["type"] == "http" and _is_guarded(scope["method"], scope["path"]):
            refusal = self._door.refusal(Request(scope))
            if refusal is not None:
                await refusal(scope, receive, send)
                return
            scope.setdefault("state", {})["caller"] = await self._door.caller()
        await self._app(scope, receive, send)


def _is_guarded(method: str, path: str) -> bool:
    """What a job is and writes may hold secrets; whether it is ready, a balancer has to see."""
    is_order = method not in ("GET", "HEAD", "OPTIONS")
    is_of_job = path.startswith("/v1/jobs/") and path.split("/")[4:] != ["ready"]
    return is_order or is_of_job or path.startswith("/orchestrator/")
