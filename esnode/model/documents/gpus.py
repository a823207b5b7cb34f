"""`GET /v1/cluster/gpus`."""

from typing import NotRequired, TypedDict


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
    thermal_level: NotRequired[str | None]
    """``ok``, ``warm``, ``hot`` or ``critical``, by the GPU's own limits."""
    memory_used_bytes: int | None
    memory_total_bytes: int | None
    jobs: list[str]
    """The names of the jobs, pods and other workloads that use the GPU."""
    job_ids: NotRequired[list[str]]
    """The IDs of those that `/v1/cluster/jobs` lists."""
    users: NotRequired[list[str]]
    """Their users, where known. A pod's user is its namespace."""
    unused_seconds: NotRequired[int | None]
    """How long its holder has left the GPU unused; 0 until that lasts a minute."""
    availability: NotRequired[str]
    """``free`` if a job could start on the GPU now; else ``in_use``, ``reserved`` (for a waiting
    job) or ``closed``. Absent if unknown."""
    why_not_free: NotRequired[str | None]
    """Why a reserved or closed GPU takes no job."""
    why_code: NotRequired[str]
    """The [code](codes.md) of `why_not_free`."""
    why_fields: NotRequired[dict[str, int | str]]
    """The fields that the code's wording names."""
    is_shared: NotRequired[bool]
    """Set if the GPU's jobs were submitted with `--shared`."""
    shared_left_bytes: NotRequired[int | None]
    """For such a GPU, the most memory that one more job may declare."""
    is_room_claimed: NotRequired[bool]
    """Set if a waiting job keeps that room, or a part of it, from the jobs behind it."""
    is_ignored: NotRequired[bool]
    """Set if the GPU is down or faulty, and `ignore_conditions` or its drain accepts that."""
    ignored_conditions: NotRequired[list[str]]
    """The kinds of the GPU's present conditions that `ignore_conditions` or its drain covers."""
    drain: NotRequired[str]
    """Set if an operator has drained the GPU: ``draining`` while work holds the GPU or Slurm or
    Kubernetes can use it, and otherwise ``drained``."""
    drain_reason: NotRequired[str]


class ClusterGpus(TypedDict):
    """The GPUs of all nodes, by node name and index."""

    schema: str
    gpus: list[GpuRow]
    unreachable: dict[str, str]
    """Why a node's GPUs are missing, by node name."""
    unidentified: NotRequired[dict[str, int]]
    """How many GPUs have not answered since their agent started, by node name. They have no row."""
    warning: str | None
    """Why a member of a cluster lists only itself."""
