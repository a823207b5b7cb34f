"""Types of the documents that the library returns. They are plain dictionaries at run time.

An older agent omits newer keys, and a newer one may add keys.
"""

from typing import Any, TypedDict

from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.events import ClusterEvent
from esnode.model.documents.limits import LimitDocument
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.model.documents.status import NodeStatus

__all__ = [
    "ClusterEvent", "ClusterStatus", "DomainStatus", "JobListing", "JobRow", "JobStatus",
    "LimitDocument", "NodePowerStatus", "NodeStatus",
]  # fmt: skip


class _Job(TypedDict):
    id: str
    name: str
    state: str
    """As `esnode jobs` shows it: ``queued``, ``running``, ``succeeded``, ..."""
    phase: str
    user: str
    priority: int | None
    gpu_count: int | None
    submitted_at: str | None
    started_at: str | None
    ended_at: str | None
    power_watts: float | None


class JobRow(_Job):
    """A job in the cluster's listing."""

    node: str | None
    """The node's ID; None outside a cluster."""
    node_name: str
    why: str
    """Why the job waits, or why it ended."""
    speed_ratio: float | None


class _ListedNode(TypedDict):
    node: str | None
    name: str
    trouble: str
    """Why the node's jobs are unknown or come from backups; empty if it answered."""
    held_count: int
    more_count: int | None
    """The number of the node's jobs that are not listed."""


class JobListing(TypedDict):
    """The jobs of all nodes, and how complete each node's part is."""

    jobs: list[JobRow]
    nodes: list[_ListedNode]


class JobStatus(_Job):
    """One job. After a migration, only its state, result and reason are the final ones."""

    result: str | None
    """``succeeded``, ``failed``, ...; None until the job ends, or if its node has lost it."""
    reason: str
    exit_code: int | None
    energy_joules: float | None
    spec: dict[str, Any] | None
