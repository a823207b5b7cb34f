"""Calls an agent's routes, and returns each document with the type that its route declares."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import cast

from esnode import client
from esnode.model.routes.cluster import READ_FROM_NODE
from esnode.model.routes.route import Query, Route

_WRITE_TIMEOUT_SECONDS = 30.0
"""A change waits for the agent's disk, and giving up on it leaves its outcome unknown."""

_are_reads_patient = ContextVar("are_reads_patient", default=False)


@contextmanager
def patient_reads(*, is_on: bool = True) -> Iterator[None]:
    """Give reads as much time as changes, where giving up would leave a change half applied."""
    token = _are_reads_patient.set(is_on)
    try:
        yield
    finally:
        _are_reads_patient.reset(token)


def fetch[Document](
    endpoint: client.AgentEndpoint,
    route: Route[Document],
    *segments: str,
    query: Query | None = None,
    body: Mapping[str, object] | None = None,
    node_id: str | None = None,
    timeout_seconds: float | None = None,
) -> Document:
    """Call a route. Only the document's schema name is checked, so a newer agent's keys survive.

    Args:
        segments: the values of the path's parameters, in order.
        node_id: read that member's document through the agent, instead of the agent's own.
        timeout_seconds: by default, a change may take longer than a read.

    Raises:
        AgentUnreachable, AgentRefused: as `client.request_document`.
    """
    is_read = route.method == "GET"
    if timeout_seconds is None:
        is_quick = is_read and not _are_reads_patient.get()
        timeout_seconds = client.TIMEOUT_SECONDS if is_quick else _WRITE_TIMEOUT_SECONDS
    target = route.target(*segments, query=query)
    if node_id is not None:
        target = READ_FROM_NODE.target(node_id, query={"path": target})
    document = client.request_document(
        endpoint,
        target,
        schema=route.schema.rstrip("0123456789"),  # any version
        order=None if is_read else body or {},
        timeout_seconds=timeout_seconds,
    )
    return cast("Document", document)
