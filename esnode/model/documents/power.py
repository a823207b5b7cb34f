"""`GET /v1/power` (`esnode.power/1`). Watts are at the node's inlet, except those of devices.

A *power domain* is anything with a budget: a rack, row or feed. Each position in it is a *slot*,
and each slot has a *floor*: the power that is always reserved for it. A *static* slot is a load
that is never capped. The budget minus the floors and a safety *margin* is the *shared* watts, which
the nodes trade. A node's *cap* is at most its floor plus its *share* of those. *Stranded* watts are
the shares of nodes that do not report. A *peak* is a higher bound on the caps, under which the
budget bounds each minute's mean draw. The *gate* decides whether work may start on the node.

Some keys are older than the plain terms, and cannot be renamed. `currency` is a domain's ID, and
`currencies` is the list of domains. `cover_watts` is power that is withheld until it is confirmed,
and `bound_watts` is the highest possible cap. `is_given_up` means that a device's limit is
contested, `is_unanimous` that the budget is uncontested, and `closing` describes a decommissioning.
"""

from typing import NotRequired, TypedDict

from esnode.model.documents.cluster import FreezeStatus
from esnode.model.documents.currents import MeterCurrentsStatus
from esnode.model.documents.draw import DomainDraw
from esnode.model.documents.fallback import FallbackStatus, FeedMeter
from esnode.model.documents.floors import FloorParts
from esnode.model.documents.limits import LimitDocument, LimitInForce
from esnode.model.documents.meters import LocalMeter, MeterTotal, PueStatus
from esnode.model.documents.power_parts import (
    Decommissioning,
    HeadroomParts,
    ObservedSettling,
    PendingChange,
)
from esnode.model.documents.unmet import NodeFinding, UnmetConditionStatus
from esnode.model.documents.verdict import RackVerdict


class GateStatus(TypedDict):
    """Whether work may start."""

    is_open: bool
    reason: str


class CapStatus(TypedDict):
    """The node's cap."""

    floor_watts: int | None
    lowest_watts: int | None
    highest_watts: int | None
    is_calibrated: bool | None
    """Whether `power_rest_watts` is set."""
    may_raise_limits: NotRequired[bool]
    is_raise_waiting: NotRequired[bool]
    is_diskless: NotRequired[bool]
    speed_curve: NotRequired[list[list[float]]]
    floor_parts: NotRequired[FloorParts]
    highest_without_modules_watts: NotRequired[int]
    """Of a node with superchips: the highest draw if only the GPUs had limits."""
    is_persistence_off: NotRequired[bool]
    node_limit_watts: NotRequired[int]
    """`power_limit_watts`, which applies only under a budget."""
    needed_floor_watts: int | None
    """Set while the slot's floor is too low for the default reserve of GPUs above 700 W."""
    wanted_watts: int | None
    in_force_watts: int | None
    bound_watts: int | None
    bound_source: str | None
    draw_watts: int | None
    draw_source: str | None
    is_draw_estimated: NotRequired[bool]
    demand_watts: int | None
    borrowed_watts: NotRequired[int]
    """What the node draws above its allowance, because its budgets have room."""
    allowance_watts: NotRequired[int]
    binding_domain: NotRequired[str]
    """The rack, row or other domain that sets the node's cap."""
    is_peak_binding: NotRequired[bool]
    """That domain's peak holds the node back, so a larger budget would not raise the cap."""
    reason: str
    cover_watts: int
    throttle_watts: int
    settle_seconds: float
    settle_seen: ObservedSettling | None
    is_settled: bool
    is_refusing: bool


class NodeMeterStatus(TypedDict):
    """What the agent has learned about the meter of the whole node; null until it is known."""

    source: str | None
    problem: str | None
    period_seconds: float | None
    delay_seconds: float | None
    noise_ratio: float | None
    unused_reserve_watts: int | None
    reading_watts: NotRequired[int | None]
    """The meter's own last value. The node's draw corrects that for the meter's delay."""
    rack_meter_slope: NotRequired[float]
    """While the node follows its rack's meter instead: inlet watts for each watt of its GPUs."""
    base_watts: NotRequired[int]
    slope: NotRequired[float]
    """For previews: the node draws `base_watts` plus this times its GPUs' draw.

    `rack_meter_slope` replaces this slope while the node follows its rack's meter.
    """


class ServingReserveStatus(TypedDict):
    """The power that a GPU keeps ready for bursts of requests."""

    watts: int
    """The GPU competes for this limit as if it were busy."""
    burst_watts: int | None
    """The estimated uncapped draw in a burst; null if the reserve has a fixed size."""
    reason: str


class DeviceStatus(TypedDict):
    """A GPU or CPU package that has a power limit."""

    device: str
    kind: str
    index: int
    minimum_watts: int
    maximum_watts: int
    limit_watts: int | None
    draw_watts: int | None
    set_by: str
    limited_by: str | None
    held_by: str | None
    """`budget`, `bmc`, `module`, `site`, `vendor`, `thermal`, `policy`, `job` or `calibration`."""
    uncapped_draw_watts: int | None
    """What the present work drew before a limit slowed it, if that was seen."""
    load: NotRequired[str | None]
    expected_watts: NotRequired[int | None]
    """These two are from the spec of the esnode job on the GPU; null without one."""
    original_watts: int | None
    """The limit that the device would have without esnode."""
    default_watts: NotRequired[int | None]
    lowest_draw_watts: int | None
    """The draw at which the device counts, if it cannot reach its lowest limit."""
    is_given_up: bool
    is_refusing: bool
    refusal: str
    serving_reserve: NotRequired[ServingReserveStatus | None]
    is_reserve_off: NotRequired[bool]
    """The GPU gives up its watts in pauses, by `power_serving_reserve` or its job's `reserve`."""


class SlotStatus(TypedDict):
    """One slot of a power domain."""

    slot: str
    node: str | None
    node_id: str | None
    floor_watts: int
    is_static: bool
    portion_ratio: NotRequired[float]
    """The most of the node's draw that a circuit carries. The slot's watts are that portion."""
    state: str
    share_watts: int | None
    cap_watts: int | None
    draw_watts: int | None
    demand_watts: int | None
    minimum_watts: int | None
    priority: int | None
    gang: str | None
    version: int | None
    epoch: list[int] | None
    is_behind: bool
    age_seconds: float | None
    why: str
    budget_control: NotRequired[str | None]
    feedback_source: NotRequired[str | None]
    """Under a peak or a mean limit: `node_meter`, `rack_meter` or `reserve`."""
    is_observing: NotRequired[bool]
    is_site_limited: NotRequired[bool]
    is_draw_modelled: NotRequired[bool]
    """No meter backs the draw."""
    is_draw_estimated: NotRequired[bool]
    """The draw is modelled, or is the node's part of the rack's meter."""
    predicted_cap_watts: NotRequired[int | None]


class DomainStatus(TypedDict):
    """A power domain: a rack, feed or row with a budget."""

    currency: str
    grade: str
    grade_reason: str
    grade_detail: NotRequired[str]
    """Why the budget is not enforced, or what its enforcement assumes; otherwise empty."""
    is_shadow: NotRequired[bool]
    missing_slots: list[str]
    outside_nodes: list[str]
    budget_watts: int
    peak_watts: NotRequired[int | None]
    guarantee: NotRequired[str]
    guarantee_reason: NotRequired[str]
    margin_ratio: float
    floors_watts: int
    shared_watts: int
    version: int
    is_unanimous: bool
    epoch: list[int] | None
    closing: Decommissioning | None
    caps_watts: int | None
    total_draw: DomainDraw
    """The draw that every view shows."""
    draw_watts: int | None
    """Of the reporting nodes only, without static loads and whatever the meter adds."""
    metered_watts: int | None
    draw_known_count: int
    draw_modelled_count: NotRequired[int]
    """The known draws that no meter backs. They can be far too low."""
    stranded_watts: int | None
    absent_nodes: NotRequired[list[str]]
    """The members that do not report, and may hold the stranded watts."""
    withheld_watts: NotRequired[int]
    """The stranded watts that the other members would get and use if the absent ones reported
    again, with their last demand."""
    alarms: list[str]
    slots: list[SlotStatus]
    pending_changes: list[PendingChange]
    layout_support: dict[str, bool]
    reset_token: str | None
    headroom: NotRequired[HeadroomParts | None]
    limit: NotRequired[LimitInForce | None]
    fallback: NotRequired[FallbackStatus | None]
    limits: NotRequired[list[LimitDocument]]
    is_binding: NotRequired[bool]
    racks: NotRequired[list[str]]
    meter: NotRequired[MeterTotal | None]
    """The total of a row's or feed's own meters, in the form of `rack_meter`."""
    nesting_support: NotRequired[dict[str, bool]]
    relies_on: NotRequired[str]
    """Of a rack that exceeds a breaker's rating while all feeds work: what protects it then."""
    rating_watts: NotRequired[int]
    """Of a rack whose breakers are recorded: the highest peak that they allow."""
    coverage: NotRequired[str]
    """The breakers that the budget protects. For a rack, that holds while no condition is unmet."""
    coverage_parts: NotRequired[list[str]]
    """The `coverage` of a rack: its breakers, and then each assumption."""
    unmet_conditions: NotRequired[list[UnmetConditionStatus]]
    """Of a rack: the conditions of the guarantee that it does not meet."""
    currents: NotRequired[list[MeterCurrentsStatus]]
    """Of a rack with meters: their line and bank currents."""
    verdict: NotRequired[RackVerdict]
    """Of a rack."""


class NodePowerStatus(TypedDict):
    """The whole document."""

    schema: str
    node: str
    rack: str
    state: str
    detail: str
    gate: GateStatus
    cap: CapStatus
    devices: list[DeviceStatus]
    currencies: list[DomainStatus]
    alarms: list[str]
    meters: list[LocalMeter]
    rack_meter: MeterTotal | None
    pue: PueStatus | None
    node_meter: NotRequired[NodeMeterStatus | None]
    feed_meters: NotRequired[dict[str, dict[str, FeedMeter]]]
    """By role and ID."""
    peak_support: dict[str, bool]
    findings: list[NodeFinding]
    requires_budget: dict[str, bool]
    """By node ID, as last reported in this rack: whether `power_budget_racks` names the rack."""
    freeze: NotRequired[FreezeStatus]
    """Present while the node's rack is frozen."""


class SiteStep(TypedDict):
    """One change of a site plan."""

    action: str
    """create-rack, lower, static-load, create-domain, meters, divide, raise, change-racks,
    fixed-rack, remove-racks, remove, floor, fallback or end-cut."""
    domain: str
    line: str
    budget_watts: int | None
    peak_watts: int | None
    nodes: list[str]
    """The nodes that acknowledge the change."""
    unreachable_nodes: list[str]
    slowdown_before_ratio: float | None
    slowdown_ratio: float | None
    """Predicted for the present load under this budget alone."""


class SitePlanDocument(TypedDict):
    """What `esnode power site apply` would do, in order."""

    schema: str
    steps: list[SiteStep]
    warnings: list[str]
    advice: NotRequired[list[str]]
    """What a strict budget costs, and that a peak lets the draw exceed a budget."""
