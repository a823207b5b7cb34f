"""Decides who sees the names of users and jobs."""

import ipaddress
import socket
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

import trio

from esnode.agent.api.access.requests import identified_caller
from esnode.agent.api.auth import auth_policy_of
from esnode.agent.api.web import Request, Scope
from esnode.base.thread_pools import thread_pool
from esnode.base.user_directory import name_of
from esnode.config import Config
from esnode.config.name_access import parse_network

_PRIVATE_NETWORKS = tuple(
    ipaddress.ip_network(network)
    for network in (
        *("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16"),
        "100.64.0.0/10",  # shared address space, which Tailscale and some clusters use
        *("::1/128", "fc00::/7", "fe80::/10"),
    )
)
_RESERVED_DOMAINS = (".localhost", ".local", ".internal", ".home.arpa", ".localdomain", ".svc")
"""Nobody can register a name in these, so no foreign page has one."""
_LOOKUP_SECONDS = 2.0


class Restriction(NamedTuple):
    """A caller who gets no names."""

    own_user: str | None = None
    """The caller's login name, if known. The caller still sees that user's jobs."""


class Audience:
    """The one rule for the control socket and the TCP port."""

    def __init__(self, config: Callable[[], Config], is_site_private: Callable[[], bool]) -> None:
        """`is_site_private` says whether Slurm keeps users' jobs from each other."""
        self._config = config
        self._is_site_private = is_site_private
        self._full_name: str | None = None

    async def on_socket(self, scope: Scope) -> Restriction | None:
        """Return None if a caller of the control socket sees all names."""
        caller = identified_caller(scope)
        if not self._is_site_private() or (caller is not None and caller.is_privileged):
            return None
        return Restriction(None if caller is None else await name_of(caller.uid))

    async def on_port(self, scope: Scope) -> Restriction | None:
        """Return None if a client of the TCP port sees all names."""
        config = self._config()
        request = Request(scope)
        address = request.client.host if request.client else ""
        listed = config.names_visible_to
        if _is_admitted(address, listed, self._is_site_private()) and await self._is_own_host(
            request.headers.get("Host", ""), listed
        ):
            return None
        policy = auth_policy_of(config)
        has_token = policy is not None and policy.refusal(request) is None
        return None if has_token else Restriction()

    async def _is_own_host(self, header: str, listed: tuple[str, ...]) -> bool:
        """Whether a Host header names this machine.

        A foreign page can make a browser on a trusted address read this port, by pointing its own
        name here (DNS rebinding). The header then has that name.
        """
        before_port, _, port = header.rpartition(":")
        host = (before_port if port.isdecimal() else header).strip("[]").lower().removesuffix(".")
        if "." not in host or parse_network(host) or host.endswith(_RESERVED_DOMAINS):
            return True
        if host in listed or host == socket.gethostname().lower():
            return True
        return host == await self._look_up_full_name()

    async def _look_up_full_name(self) -> str | None:
        if self._full_name is None:
            with trio.move_on_after(_LOOKUP_SECONDS):
                name = await trio.to_thread.run_sync(
                    socket.getfqdn, abandon_on_cancel=True, limiter=thread_pool(__name__)
                )
                self._full_name = name.lower()
        return self._full_name


@lru_cache(maxsize=256)
def _is_admitted(address: str, listed: tuple[str, ...], is_site_private: bool) -> bool:
    try:
        client = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return False
    client = getattr(client, "ipv4_mapped", None) or client
    networks = [*filter(None, map(parse_network, listed))]
    if not is_site_private:
        networks += _PRIVATE_NETWORKS
    return any(client in network for network in networks)
