"""`GET /v1/cluster/gpus`."""

from typing import TypedDict


class GpuRow(TypedDict):
    """One GPU. Unknown values are null."""

    node_name: str
    index: int | None
    uuid: str
    name: str | None
    state: str
    """``busy``, ``capped`` (by its power limit), ``idle``, ``faulty``, ``down``, ``unknown``."""
    power_watts: float | None
    cap_watts: float | None
    """The enforced power limit."""
    utilization_ratio: float | None
    temperature_celsius: float | None
    memory_used_bytes: int | None
    memory_total_bytes: int | None
    jobs: list[str]
    """The names of the jobs, pods and other workloads that use the GPU."""


class ClusterGpus(TypedDict):
    """The GPUs of all nodes, by node name and index."""

    schema: str
    gpus: list[GpuRow]
    unreachable: dict[str, str]
    """Why a node's GPUs are missing, by node name."""
    warning: str | None
    """Why a member of a cluster lists only itself."""
