"""Who sent a request, and what a route tells the guard about the change that it made."""

from typing import NamedTuple

from esnode.agent.api.control_socket import Caller
from esnode.agent.api.web import Request, Scope
from esnode.base.user_directory import name_of
from esnode.model.routes.route import Interface

AUTHORIZED_AS = "esnode.authorized_as"
"""ASGI scope key: the caller of a forwarded request, already authorized for the job in its path."""
_OUTCOME = "esnode.outcome"


class Origin(NamedTuple):
    """The sender of a request, as recorded."""

    interface: Interface
    user: str | None = None
    """None if the sender is not authenticated."""
    uid: int | None = None
    address: str | None = None
    """The client's IP address over TCP, or the name of a peer."""

    def __str__(self) -> str:
        if self.address is None:
            return self.user or "an unknown caller"
        return f"{self.user or 'a client'} at {self.address}"


class Outcome(NamedTuple):
    """What a route reports about a request."""

    subject: str = ""
    about: tuple[str, ...] = ()
    is_change: bool = True


def identified_caller(scope: Scope) -> Caller | None:
    """Return the socket's peer, or the user that a valid token acts as."""
    caller = scope.get("state", {}).get("caller")
    return caller if isinstance(caller, Caller) else None


async def origin_of(scope: Scope, interface: Interface) -> Origin:
    """Identify the sender of a request that arrived on `interface`, or was forwarded to it."""
    if AUTHORIZED_AS in scope:
        return Origin(Interface.PEER, scope[AUTHORIZED_AS] or None)
    address = scope["client"][0] if interface is Interface.TCP and scope.get("client") else None
    caller = identified_caller(scope)
    if caller is None:
        return Origin(interface, address=address)
    return Origin(interface, await name_of(caller.uid), caller.uid, address)


async def caller_name(request: Request) -> str:
    """Return the name of the user who sent a request to the control socket."""
    return (await origin_of(request.scope, Interface.SOCKET)).user or "somebody"


def set_subject(request: Request, subject: str, *about: str) -> None:
    """Name what the request changed, such as a job. It must not be a secret.

    `about` holds the IDs under which `esnode audit tail --about` finds the record.
    """
    request.scope[_OUTCOME] = Outcome(subject, about)


def set_unchanged(request: Request) -> None:
    """State that this request to a changing route changes nothing, as a dry run does."""
    request.scope[_OUTCOME] = Outcome(is_change=False)


def outcome_of(request: Request) -> Outcome:
    """Return what the route has reported."""
    outcome: Outcome = request.scope.get(_OUTCOME, Outcome())
    return outcome
