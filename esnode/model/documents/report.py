"""`GET /v1/report`: the GPU usage of a period. `GET /v1/report/copies`: where it is stored."""

from typing import NotRequired, TypedDict


class ReportFigures(TypedDict):
    """Usage in a period. Null is unknown."""

    gpu_hours: float
    idle_gpu_hours: float
    energy_kilowatt_hours: float | None
    idle_kilowatt_hours: float | None
    is_estimated: bool
    unmetered_gpu_hours: float
    cost: float | None
    currency: str | None
    carbon_kilograms: float | None
    capped_gpu_hours: float | None
    slowdown_ratio: float | None
    saved_kilowatt_hours: float | None
    gained_gpu_hours: float | None
    gained_ratio: float | None
    gained_points: NotRequired[float | None]
    """The gain in percent of the uncapped speed."""
    is_slowdown_measured: NotRequired[bool]
    unused_gpu_hours: NotRequired[float | None]
    """Held by a workload, at under 1% utilization for a minute or longer."""
    unused_kilowatt_hours: NotRequired[float | None]
    use_unknown_gpu_hours: NotRequired[float]
    """Held with an unknown utilization. The unused figures leave these hours out."""
    capped_unknown_gpu_hours: NotRequired[float]
    """Held with an unknown power limit. The capped time and slowdown leave these hours out."""
    charge: NotRequired[float | None]
    """The held GPU-hours at each node's `gpu_price_per_hour`."""


class ReportRow(ReportFigures):
    """A job, user, account, node, rack or day."""

    name: str
    kind: str
    id: str | None
    user: str | None
    nodes: list[str]
    present_slowdown_ratio: float | None
    is_present_measured: NotRequired[bool]
    first_token_seconds: NotRequired[float | None]
    """An inference server's own mean time to the first token."""
    next_token_seconds: NotRequired[float | None]
    """Its mean time for each later token."""


class ReportNode(TypedDict):
    """A node that answered."""

    name: str
    recorded_since: str | None
    error: str | None
    node_kilowatt_hours: NotRequired[float | None]
    is_node_estimated: NotRequired[bool]
    node_cost: NotRequired[float | None]
    """The cost of `node_kilowatt_hours`, which includes the GPUs."""
    currency: NotRequired[str | None]


class ReportCopy(ReportNode):
    """Usage that was read from a peer's copy, because no node that answered has its file."""

    holder: str
    complete_until: str | None
    """Null if the holder never received the whole file."""
    is_final: bool
    """The copy ends with a clean stop of the node's agent. Otherwise, it lacks later usage."""
    is_node_down: bool
    """The node is still a member, so its later usage may return with it."""


class UsageReport(TypedDict):
    """The usage of all nodes."""

    schema: str
    by: str
    since: str
    until: str
    rows: list[ReportRow]
    total: ReportFigures
    nodes: list[ReportNode]
    unreachable: dict[str, str]
    removed: NotRequired[dict[str, str]]
    """When each node of `unreachable` that is no longer a member was removed."""
    copies: NotRequired[list[ReportCopy]]
    """A node that is also in `unreachable` may have more usage than its copy."""


class UsageCopy(TypedDict):
    """A copy of a node's usage on a peer."""

    holder: str
    complete_until: str | None
    is_final: bool
    """The copy ends with a clean stop of the node's agent."""


class UsageLocation(TypedDict):
    """Where the usage of a present or former member can be read."""

    id: str
    name: str
    removed_at: str | None
    file_on: str | None
    """The answering node that has the usage file. After a renaming, that is another node."""
    copies: list[UsageCopy]
    """Those of answering nodes, newest first."""


class UsageCopies(TypedDict):
    """Where the usage of each node can be read."""

    schema: str
    is_recorded: bool
    """Whether any answering node has accounting on."""
    nodes: list[UsageLocation]
    """The members, and the nodes that were removed in the last 90 days."""
