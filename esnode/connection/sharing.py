"""Lets a child process use its parent's remote connection, so that the user logs in only once."""

import os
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
    requests, child_sink = os.pipe()
    child_source, replies = os.pipe()

    def serve_child() -> None:
        with suppress(OSError), open(requests, "rb") as source, open(replies, "wb") as sink:
            serve(source, sink, lambda path: endpoint)

    threading.Thread(target=serve_child, daemon=True).start()
    try:
        options, numbers = system.share_files(child_source, child_sink)
        yield {**options, "env": {**os.environ, SHARED_VARIABLE: " ".join(map(str, numbers))}}
    finally:
        os.close(child_source)
        os.close(child_sink)
