"""A rack's verdict, in `/status`, `/v1/power`, `/v1/cluster` and `/v1/racks/ID`.

The *verdict* is the one summary of a rack that every view shows: whether its power budget is
enforced, and how well its jobs run.
"""

from typing import Literal, NotRequired, TypedDict

Protection = Literal[
    "enforced",
    "partly_enforced",
    "above_rating",
    "not_enforced",
    "overloaded",
    "shadow",
    "no_budget",
    "unknown",
]


class VerdictJob(TypedDict):
    """A job that a verdict names. A text that ends in `...` was truncated."""

    name: str
    user: str
    node: str


class VerdictCondition(TypedDict):
    """A condition of the power guarantee that the rack does not meet."""

    kind: str
    severity: str
    """`warning` if the rack is not protected because of it, and `info` for a risk."""
    problem: str
    text: str
    """With the nodes and the remedy."""


class VerdictCause(TypedDict):
    """A fault that leaves the rack's jobs less power than its budgets have."""

    kind: str
    """`absent_nodes` if silent nodes hold watts that the others would otherwise get;
    `faulty_nodes` if nodes do not keep a cap;
    `disk_errors` if nodes cannot persist a trade.
    """
    domain: str
    """The rack, or a domain above it."""
    nodes: list[str]
    watts: int | None
    """What the fault withholds from the other nodes, if that is known."""


class VerdictPrediction(TypedDict):
    """What enforcing the budget would do to the load of this moment."""

    slowdown_ratio: float | None
    """Null without GPU work, or if the rack's agents are older."""
    lowest_cap_watts: int
    highest_cap_watts: int
    """Of one node, as is the lowest."""


class VerdictPower(TypedDict):
    """Whether the rack is protected, and its watts. Null is unknown or not set."""

    protection: Protection
    reason: str
    """Why the budget is not enforced, or what its enforcement assumes; otherwise empty."""
    coverage: NotRequired[str]
    """While the budget is enforced: which breakers that protects, and on which assumptions."""
    coverage_parts: NotRequired[list[str]]
    """The `coverage` of a rack: its breakers, and then each assumption."""
    relies_on: NotRequired[str]
    """Of a rack that exceeds a breaker's rating while all feeds work: what protects it then."""
    budget_watts: int | None
    peak_watts: int | None
    limit_watts: int | None
    """A temporary limit or fallback that is in force."""
    is_fallback: NotRequired[bool]
    """Whether that limit is the fallback."""
    draw_watts: int | None
    """This and the next five keys are those of the rack's `DomainDraw`."""
    highest_draw_watts: NotRequired[int | None]
    is_draw_complete: bool
    is_draw_estimated: bool
    headroom_watts: NotRequired[int | None]
    is_headroom_upper_bound: NotRequired[bool]
    caps_watts: int | None
    usable_watts: int | None
    """What new load can use without slowing the running jobs."""
    unmet_conditions: list[VerdictCondition]
    absent_nodes: NotRequired[list[str]]
    """The rack's members that do not report."""
    cause: NotRequired[VerdictCause]
    """Present if repairing a node would give the jobs more power."""
    prediction: NotRequired[VerdictPrediction]
    """Present in shadow mode, if the rack's demand is known."""


class VerdictWork(TypedDict):
    """How well the rack's jobs run. The counts are null if no node reports them."""

    capped_job_count: int | None
    worst_slowdown_ratio: float | None
    is_slowdown_measured: bool
    """Otherwise that slowdown is estimated from a speed curve."""
    slowest_job: VerdictJob | None
    limited_by: str | None
    """The source of that job's limit: `rack`, `thermal`, `policy`, `calibration` or `other`.
    For a throttled job: `heat`, `brake` or `hardware`."""
    throttled_job_count: int | None
    """Jobs that heat or a hardware slowdown throttles. Their slowdown is that of the clock."""
    unused_gpu_count: int | None
    longest_unused_seconds: int | None
    longest_unused_job: VerdictJob | None
    is_work_complete: bool
    """Whether these figures cover every node of the rack."""


class RackVerdict(VerdictPower, VerdictWork):
    """Whether a rack is safe and well used. Every view renders this."""


class NodeCluster(TypedDict):
    """A member's place in its cluster, in `/status`."""

    name: str
    node: str
    rack: str
    verdict: RackVerdict
