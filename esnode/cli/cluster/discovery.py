"""Waits until an agent that has just started can list every member of its cluster."""

import time
from collections.abc import Callable

from esnode.base.clock import monotonic_seconds
from esnode.cli.shared.options import note
from esnode.model.codes import WarningCode
from esnode.model.documents.cluster import ClusterStatus

WAIT_SECONDS = 20.0
"""After 15 s, the agent lists a member that has not answered as failed."""
_POLL_SECONDS = 0.25


def is_discovering(document: ClusterStatus) -> bool:
    """Whether the document omits members that have not answered since the agent's start."""
    return any(warning["code"] == WarningCode.DISCOVERING for warning in document["warnings"])


def read_all_members(read: Callable[[], ClusterStatus]) -> ClusterStatus:
    """Read the status until it lists every member, or until `WAIT_SECONDS` are over."""
    deadline = monotonic_seconds() + WAIT_SECONDS
    document = read()
    if is_discovering(document):
        note("The agent has just started. Waiting for the other members to answer ...")
    while is_discovering(document) and monotonic_seconds() < deadline:
        time.sleep(_POLL_SECONDS)
        document = read()
    return document
