"""Binds a node's UDP and TCP sockets to the same port."""

import contextlib
import errno
import os
import socket
from pathlib import Path

from cluster.base.files import CredentialsError, replace_file
from cluster.transport.addresses import SocketAddress

RECEIVE_BUFFER_BYTES = 1024 * 1024
"""About 900 datagrams with kernel overhead: one second of traffic from 70 peers."""
STREAM_BACKLOG = 128
WRITE_STALL_MILLISECONDS = 30_000
"""Timeout for unacknowledged TCP data."""

IP_RECVERR = 11
IPV6_RECVERR = 25
SO_TIMESTAMPNS = 35
_SO_RCVBUFFORCE = 33
"""Source: linux/in.h, linux/in6.h, asm-generic/socket.h; the socket module lacks their names."""
_PORT_TRIES = 32


class BindError(Exception):
    """A socket could not be bound."""

    def __init__(self, line: str, *, errno_number: int = 0) -> None:
        super().__init__(line)
        self.errno_number = errno_number


def open_udp_socket(host: str, port: int) -> socket.socket:
    """Open a non-blocking UDP socket that reports ICMP errors, or raise `BindError`.

    Port 0 selects a free port; host `::` binds all IPv4 and IPv6 addresses.
    """
    sock = _open(host, port, socket.SOCK_DGRAM)
    try:
        # Also needed on IPv6 sockets, for errors from IPv4 destinations.
        sock.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, IPV6_RECVERR, 1)
        # Optional timestamps identify datagrams that were queued during a pause.
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        _raise_buffer(sock)
    except OSError as error:
        sock.close()
        raise _bind_error(error, host, port, "UDP") from None
    return sock


def open_tcp_socket(host: str, port: int) -> socket.socket:
    """Open a non-blocking listening TCP socket, or raise `BindError`."""
    sock = _open(host, port, socket.SOCK_STREAM)
    try:
        sock.listen(STREAM_BACKLOG)
    except OSError as error:
        sock.close()
        raise _bind_error(error, host, port, "TCP") from None
    return sock


def open_both_sockets(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    """Open UDP and TCP sockets on one port (0 selects a free one), or raise `BindError`."""
    for attempt in range(_PORT_TRIES):
        udp_socket = open_udp_socket(host, port)
        try:
            return udp_socket, open_tcp_socket(host, udp_socket.getsockname()[1])
        except BindError as error:
            udp_socket.close()
            is_taken = error.errno_number == errno.EADDRINUSE
            if port != 0 or not is_taken or attempt == _PORT_TRIES - 1:
                raise
    raise AssertionError("the loop returns or raises")


def _open(host: str, port: int, kind: socket.SocketKind) -> socket.socket:
    protocol = "UDP" if kind == socket.SOCK_DGRAM else "TCP"
    try:
        candidates = socket.getaddrinfo(host or None, port, type=kind, flags=socket.AI_PASSIVE)
    except UnicodeError:
        raise BindError(f"{host!r} is not a host name") from None
    except OSError as error:
        raise BindError(f"cannot bind {host}: {error.strerror or error}") from None
    family, _, _, _, address = candidates[0]
    try:
        return _bind(family, kind, address)  # type: ignore[arg-type]  # of IPv4 or IPv6, by its flags
    except OSError as error:
        raise _bind_error(error, host, port, protocol) from None


def _bind(family: int, kind: socket.SocketKind, address: SocketAddress) -> socket.socket:
    sock = socket.socket(family, kind)
    try:
        if kind == socket.SOCK_STREAM:
            # TCP only: on UDP this would let another process bind the same port.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            # Accepted connections inherit it.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, WRITE_STALL_MILLISECONDS)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(address)
        sock.setblocking(False)
    except OSError:
        sock.close()
        raise
    return sock


def _raise_buffer(sock: socket.socket) -> None:
    """Enlarge the receive buffer, beyond the system limit if privileged."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)


def _bind_error(error: OSError, host: str, port: int, protocol: str) -> BindError:
    number = error.errno or 0
    if number == errno.EADDRINUSE:
        line = f"{protocol} port {port} is in use; stop what holds it, or choose another port"
    elif number == errno.EACCES:
        line = f"no permission for {protocol} port {port}; choose a port of 1024 or above"
    elif number == errno.EADDRNOTAVAIL:
        line = f"{host} is not an address of this machine; bind 0.0.0.0 or [::] for all of them"
    else:
        line = f"cannot bind {protocol} port {port} of {host}: {os.strerror(number)}"
    return BindError(line, errno_number=number)


PORT = "port"
"""File in the state directory that stores an automatically selected port."""
_DIGITS_MAX = 5


def open_same_sockets(host: str, port: int, folder: Path) -> tuple[socket.socket, socket.socket]:
    """Like `open_both_sockets`, but port 0 reuses the previous run's port if it is free."""
    if port != 0:
        return open_both_sockets(host, port)
    stored = _read_port(folder / PORT)
    if stored is not None:
        with contextlib.suppress(BindError):
            return open_both_sockets(host, stored)
    sockets = open_both_sockets(host, 0)
    with contextlib.suppress(CredentialsError):  # the next run then selects a new port
        replace_file(folder / PORT, b"%d\n" % sockets[0].getsockname()[1])
    return sockets


def _read_port(path: Path) -> int | None:
    try:
        with path.open("rb") as file:
            text = file.read(_DIGITS_MAX + 1).strip()
    except OSError:
        return None
    port = int(text) if text.isdigit() else 0
    return port if 0 < port < 65_536 else None
