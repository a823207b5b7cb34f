"""Keeps a node with a power budget running while it cannot serve its listen address.

GPUs lose their limits at a reboot. If the agent exited because node_exporter took its port first,
or because its TLS certificate is unreadable, nothing would set them again. Such an agent serves
plain HTTP on a temporary loopback port, which commands find through the state directory, until its
own address works.
"""

import socket
from collections.abc import Callable
from typing import NamedTuple

import trio

from cluster.base.structs import replace
from esnode.agent.api.endpoints import certificate, url_of
from esnode.agent.api.listener import ListenError, open_sockets
from esnode.agent.api.server import Server
from esnode.agent.assembly.components import Components
from esnode.base.thread_pools import thread_pool
from esnode.config import Config
from esnode.config.values import Address
from esnode.power.node.controller import PowerController

_TEMPORARY_ADDRESS = Address("127.0.0.1", 0)
_RETRY_SECONDS = 3.0
"""Shorter than the life of an ongoing alarm."""

MakeServer = Callable[[Config], Server]


class Listener(NamedTuple):
    """An HTTP server that has yet to run, and its bound sockets."""

    server: Server
    sockets: list[socket.socket]
    urls: list[str]


async def open_or_substitute(
    config: Config, make_server: MakeServer, power: PowerController
) -> tuple[Listener, ListenError | None]:
    """Return the listener to serve, and the error if it is only a substitute.

    Raises:
        ListenError: the address or the certificate is unusable, and no budget relies on this agent.
    """
    try:
        return _open(config, make_server), None
    except ListenError as error:
        if not await power.may_have_budget():
            raise
        temporary = replace(
            config, listen_address=_TEMPORARY_ADDRESS, tls_certificate_path=None, tls_key_path=None
        )
        return _open(temporary, make_server), error


async def open_when_usable(
    config: Config, make_server: MakeServer, components: Components, error: ListenError
) -> Listener:
    """Wait until the address and the certificate work, and report the fault meanwhile."""
    while True:
        components.listen_problem = f"metrics and the web view are unavailable: {error}"
        components.power.deps.alarm(components.listen_problem, is_standing=True)
        await trio.sleep(_RETRY_SECONDS)
        try:
            # Finding the holder of a port reads every process, and a certificate can be on NFS.
            await trio.to_thread.run_sync(
                _check, config, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
            listener = _open(config, make_server)
        except ListenError as latest:
            error = latest
        else:
            components.listen_problem = ""
            return listener


def _check(config: Config) -> None:
    """Raise the `ListenError` that `_open` would, without building a server."""
    certificate(config)
    for sock in open_sockets(config.listen_address):
        sock.close()


def _open(config: Config, make_server: MakeServer) -> Listener:
    server = make_server(config)
    sockets = open_sockets(config.listen_address)
    return Listener(server, sockets, [url_of(sock, config) for sock in sockets])
