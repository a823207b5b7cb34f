"""`GET /v1/cluster` (`esnode.cluster_status/1`).

The document is one node's view of the cluster. That node is the one that was *asked*. A rack's
`speaker` is the node whose summary of the rack is shown, and a node's `accusers` are the members
that suspect it of having failed.

*Usable* watts are what new load can use without slowing the running jobs. A domain's `grade` says
whether its budget is enforced; grade C means that it is not. In *shadow* mode, the agents only
observe, and enforce nothing.
"""

from typing import TYPE_CHECKING, NotRequired, TypedDict

from esnode.model.documents.cluster_parts import (
    MemberCertificate,
    MembershipView,
    PeerMembershipView,
    WaitingNode,
)
from esnode.model.documents.verdict import RackVerdict

if TYPE_CHECKING:
    from cluster.status.conditions import ConditionDocument


class Quantity(TypedDict):
    """A value with its age and source; all null if it is unknown."""

    value: float | None
    age_seconds: float | None
    source: str | None
    estimated: bool
    known_count: NotRequired[int]
    """Present if the value is a sum that lacks some nodes: how many nodes it has."""
    node_count: NotRequired[int]
    """With `known_count`: how many nodes it should have."""


class PowerTotals(TypedDict):
    """The power of a rack or the cluster."""

    budget_watts: Quantity
    cap_watts: Quantity
    total_draw_watts: Quantity
    """The draw that every view shows: each rack's meter, or else its nodes and static loads."""
    draw_watts: Quantity
    """Of the reporting nodes only."""
    headroom_watts: Quantity
    """The budget less the total draw. A verdict's headroom also counts a limit or fallback."""
    """The budget minus the total draw; unknown while that lacks a node."""
    usable_watts: Quantity
    reserved_watts: Quantity
    stranded_watts: Quantity
    grade: str | None
    is_shadow: NotRequired[bool]


class MemberGpus(TypedDict):
    """The totals of a node's GPUs."""

    total: int | None
    healthy: int | None
    draw_watts: Quantity
    cap_watts: Quantity
    limit_watts: Quantity
    utilization_ratio: Quantity
    memory_used_ratio: Quantity
    temperature_max_celsius: Quantity


class MemberIdentity(TypedDict):
    """A node's ID, name and rack."""

    id: str
    name: str
    rack: str


class MemberStatus(MemberIdentity):
    """One node."""

    state: str
    is_stopped: NotRequired[bool]
    is_udp_blocked: NotRequired[bool]
    is_asked: bool
    last_heard_seconds: float | None
    state_seconds: float | None
    address: str | None
    observed_address: str | None
    version: str | None
    control_modes: NotRequired[dict[str, str] | None]
    """`enforce`, `observe` or `off` for each controller's setting; None if unknown."""
    epoch: int | None
    sequence: int | None
    power: dict[str, Quantity]
    gpus: MemberGpus
    cpu_utilization_ratio: Quantity
    memory_used_ratio: Quantity
    jobs: dict[str, int | None]
    score: int | None
    flags: list[str]
    conditions: list["ConditionDocument"] | None
    omitted_condition_count: int | None
    accusers: list[str]
    flaps_ratio: float
    round_trip_seconds: float | None
    certificate: MemberCertificate | None


class GroupTotals(TypedDict):
    """The fields that a rack and the cluster share."""

    id: str
    state: str
    nodes: dict[str, int]
    power: PowerTotals
    gpus: dict[str, int | None]
    jobs: dict[str, int | None]


class RackStatus(GroupTotals):
    """One rack."""

    speaker: str | None
    source: str
    age_seconds: float | None
    temperature_max_celsius: Quantity
    is_governed: NotRequired[bool]
    """Whether the rack has a power budget, even if none of its nodes reports one."""
    domain: NotRequired["DomainSummary"]
    """The rack's own budget, if it has one."""
    verdict: NotRequired[RackVerdict]


class FreezeStatus(TypedDict):
    """A freeze that is in force."""

    rack: str | None
    """None for the cluster."""
    except_racks: list[str]
    """The racks that were unfrozen since."""
    reason: str
    operator: str
    since_unix_seconds: int


class ClusterSummary(GroupTotals):
    """The whole cluster."""

    name: str
    view: MembershipView
    versions: dict[str, int]
    freezes: NotRequired[list[FreezeStatus]]
    limit_watts: NotRequired[int]
    """What the cluster may draw while temporary limits or fallbacks leave less than its budget."""


class ClusterWarning(TypedDict):
    """A problem of a node, a rack or the cluster."""

    code: str
    severity: str
    subject: str
    text: str
    since_seconds: float | None


class Alert(TypedDict):
    """A cluster warning or a node condition, as `esnode cluster alerts` lists it."""

    severity: str
    code: str
    node: str | None
    """None for an alert about a rack or the cluster."""
    rack: str | None
    subject: str
    """A GPU's UUID, a controller, a device, a policy or a job; may be empty."""
    message: str
    age_seconds: float | None
    next_step: str | None
    ignore_line: NotRequired[str]
    """The line of the node's esnode.toml that ignores the alert, if it can be ignored."""
    can_be_ignored: NotRequired[bool]
    """Also set if only gossip was read, which has no room for that line."""
    domain: NotRequired[str]
    """The row, feed or circuit that the alert is about. `node` then has the same value."""
    racks: NotRequired[list[str]]
    """The racks that load that domain."""


class _DomainTotals(TypedDict):
    id: str
    racks: list[str]
    peak_watts: int | None
    limit_watts: int | None
    is_fallback: NotRequired[bool]
    """Whether that limit is the fallback."""
    draw_watts: int | None
    highest_draw_watts: NotRequired[int | None]
    """The `highest_watts` of the domain's `DomainDraw`."""
    is_draw_complete: bool
    is_draw_estimated: NotRequired[bool]
    caps_watts: int | None
    grade: str
    is_binding: bool
    is_shadow: NotRequired[bool]
    grade_detail: NotRequired[str]
    problem: NotRequired[str]
    """Why `esnode power status` exits with 1 for this domain; empty if it does not."""
    cut_from_watts: NotRequired[int | None]
    """The earlier budget, while a cut that `esnode power site apply` would keep is in force."""
    parts: NotRequired[list[str]]
    """Present if the domain has no ledger, and its budget is divided among these domains."""


class DomainSummary(_DomainTotals):
    """The totals of a power domain: a rack, a row, a feed or the site."""

    budget_watts: int


class SiteRow(_DomainTotals):
    """A domain in the tree of `esnode power site status`. A rack may have no budget."""

    budget_watts: int | None
    depth: int
    has_no_nodes: NotRequired[bool]
    notices: NotRequired[list[str]]
    """The kinds of a rack's unmet conditions that are not faults."""


class ClusterStatus(TypedDict):
    """The whole document. `views` needs `?view=all`."""

    schema: str
    generated_at: str
    asked: MemberIdentity
    cluster: ClusterSummary
    racks: list[RackStatus]
    nodes: list[MemberStatus]
    waiting: list[WaitingNode]
    warnings: list[ClusterWarning]
    summarized_racks: NotRequired[list[str]]
    """With `?nodes=problems`: the healthy racks that were not asked. Their nodes are omitted."""
    views: NotRequired[list[PeerMembershipView]]
    domains: NotRequired[list[DomainSummary]]
