"""Opens the TCP listening sockets and explains bind errors."""

import errno
import os
import socket

from cluster.base import system
from esnode.config.values import Address

BACKLOG = 512

WRITE_STALL_SECONDS = 30
"""The kernel drops a connection whose client has not read for this long."""


_ADDRESS_UNAVAILABLE = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
"""Tolerated for some addresses of a name, such as ``localhost`` with IPv6 disabled."""


class ListenError(Exception):
    """The agent cannot listen on the configured address."""


def open_sockets(address: Address) -> list[socket.socket]:
    """Listen on every address that the host resolves to.

    Raises:
        ListenError: the port is in use or privileged, or the address is not local.
    """
    try:
        infos = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except OSError as error:
        raise ListenError(f"listen_address: {address.host}: {error.strerror}") from None
    except UnicodeError:
        raise ListenError(f"listen_address: {address.host}: is not a host name") from None
    opened: list[socket.socket] = []
    missing: list[OSError] = []
    try:
        for family, kind, protocol, _, socket_address in dict.fromkeys(infos):
            try:
                opened.append(_open_socket(family, kind, protocol, socket_address))
            except OSError as error:
                if error.errno not in _ADDRESS_UNAVAILABLE:
                    raise
                missing.append(error)
        if not opened:
            raise missing[0]
    except OSError as error:
        for sock in opened:
            sock.close()
        raise ListenError(explain(error, address)) from None
    return opened


def _open_socket(family: int, kind: int, protocol: int, socket_address: object) -> socket.socket:
    sock = socket.socket(family, kind, protocol)
    try:
        system.prepare_listener(sock, write_stall_seconds=WRITE_STALL_SECONDS)
        if family == socket.AF_INET6:
            # Make [::] accept IPv4 too.
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(socket_address)  # type: ignore[arg-type]  # as getaddrinfo gave it
        sock.listen(BACKLOG)
        sock.setblocking(False)
    except OSError:
        sock.close()
        raise
    return sock


def explain(error: OSError, address: Address) -> str:
    """Return a message with the cause and remedy of a bind error."""
    if error.errno == errno.EADDRINUSE:
        holder = port_holder(address.port)
        who = f"is held by {holder}" if holder else "is in use by another process"
        free = Address(address.host, address.port + 1 if address.port < 65535 else 9101)
        return (
            f"listen_address: port {address.port} {who}; stop it, or move this agent with "
            f"--listen-address {free}. For the service, run `sudo esnode config set "
            f"listen_address={free}`"
        )
    if error.errno == errno.EACCES:
        return (
            f"listen_address: no permission for port {address.port}; use a port of 1024 or above, "
            "or grant CAP_NET_BIND_SERVICE"
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return f"listen_address: {address.host} is not an address of this machine; use 0.0.0.0"
    return f"listen_address: {address}: {error.strerror or os.strerror(error.errno or 0)}"


def port_holder(port: int) -> str | None:
    """Return ``NAME (pid N)`` of the process that listens on a TCP port, if it is visible."""
    import psutil

    try:
        connections = psutil.net_connections(kind="tcp")
    except psutil.Error, OSError:
        return None
    for connection in connections:
        local = connection.laddr
        if connection.status != psutil.CONN_LISTEN or not local or local.port != port:
            continue
        if connection.pid is None:
            return "a process of another user (root can see which)"
        try:
            return f"{psutil.Process(connection.pid).name()} (pid {connection.pid})"
        except psutil.Error:
            return f"pid {connection.pid}"
    return None
