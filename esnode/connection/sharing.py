"""Lets a child process use its parent's remote connection, so that the user logs in only once."""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from cluster.base import system
from esnode.client import AgentEndpoint
from esnode.connection.channel import SHARED_VARIABLE
from esnode.connection.relay_server import serve


@contextmanager
def shared_connection(endpoint: AgentEndpoint | None) -> Iterator[dict[str, Any]]:
    """Yield the `Popen` arguments for one `esnode` command; none if the agent is local."""
    if endpoint is None or endpoint.relay is None:
        yield {}
        return
    ours, theirs = socket.socketpair()

    def serve_child() -> None:
        with suppress(OSError), ours, ours.makefile("rb") as source, ours.makefile("wb") as sink:
            serve(source, sink, lambda path: endpoint)

    threading.Thread(target=serve_child, daemon=True).start()
    with theirs:
        environment = {**os.environ, SHARED_VARIABLE: str(theirs.fileno())}
        yield {**system.inherit_socket(theirs), "env": environment}
