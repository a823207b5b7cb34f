"""The node's part of the power status document.

Node figures are whole watts at the inlet. Unknown values are null, never 0.

A *power domain* is a rack, row or feed with a budget. In each, a node has a *slot* with a *floor*,
the power that is always reserved for it, and a *ledger* that records its part of the rest. A *row*
is a node's gossiped report of its ledger. The *gate* says whether work may start on the node.
"""

from collections.abc import Callable, Mapping
from dataclasses import field
from math import ceil
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.confirmed import Confirmations
from cluster.power.feeds import FeedReading
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.portions import WHOLE
from cluster.power.limit_enforcer import LimitCompliance
from cluster.power.limit_schedule import RackLimit
from cluster.power.meter import MeterReport
from cluster.power.regulator import BudgetControl
from cluster.power.rows import AccountReport
from cluster.power.units import PowerDomainId
from cluster.status.unmet import NodeChecks
from cluster.status.work import WorkDigest
from esnode.model.documents.floors import FloorParts
from esnode.model.documents.power import (
    CapStatus,
    DeviceStatus,
    NodeMeterStatus,
    ServingReserveStatus,
)
from esnode.model.documents.power_parts import ObservedSettling
from esnode.model.feedback import FeedbackSource
from esnode.model.readings.limits import LimitRange
from esnode.model.readings.meters import MeterStatus, Pue
from esnode.power.currents.gauges import MeteredPdu
from esnode.power.forecast.declared_work import DeclaredWork
from esnode.power.measure.demand.serving_reserve import ReserveView
from esnode.power.measure.external_meters.rack_total import RackTotal
from esnode.power.measure.settling import ObservedSettleTime
from esnode.power.report.fixed_racks import FixedRack
from esnode.power.unmet.node import Finding
from esnode.power.wiring.signed import NO_WIRING, SignedWiring

if TYPE_CHECKING:
    from cluster.power.effects import PowerView
    from cluster.power.ledger.ledger import LedgerView
    from esnode.power.report.gossiped import ShadowRack


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceFact:
    """Power status of one device."""

    range: LimitRange
    limit_watts: int | None
    draw_watts: float | None
    set_by: str
    is_given_up: bool
    """Another program keeps raising the limit, and the agent undoes each raise."""
    is_refusing: bool = False
    """The device rejects raises."""
    refusal: str
    """Why the device rejected the last write; otherwise empty."""
    limited_by: str | None = None
    held_by: str | None = None
    """What keeps the limit below the maximum, such as ``budget``, ``site`` or ``bmc``."""
    original_watts: int | None = None
    """The limit that the device would have without this agent."""
    uncapped_ratio: float | None = None
    """What its work drew while unthrottled, as a part of the maximum limit."""
    lowest_draw_watts: int | None = None
    """Set if the device cannot get down to its minimum limit under load."""
    reserve: ReserveView | None = None
    """The power that is kept ready for a model server on this GPU."""
    declared_work: DeclaredWork | None = None
    is_reserve_off: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerPowerReport:
    """The latest power report of a rack peer or of this node."""

    name: str
    draw_watts: float | None
    is_draw_estimated: bool
    cap_watts: float | None
    age_seconds: float | None
    """None if the node never reported."""
    is_draw_adjusted: bool = False
    """Whether the source of the draw is `ADJUSTED`."""
    is_unset: bool = False
    """The node reports that its draw is not capped."""
    gate_reason: str = ""
    """Why the node's gate is closed, if it has reported that."""
    supports_layout_changes: bool = False
    acknowledged_changes: tuple[str, ...] = ()
    """The IDs of the pending slot and margin changes for which the node has made room."""
    budget_control: BudgetControl | None = None
    """None if the node has not reported how it holds a budget under a peak."""
    reading_age_seconds: float = 0.0
    """How old the meter's reading was when the node reported it."""
    domain_meters: tuple[MeterReport, ...] = ()
    has_left: bool = False
    """The node has left the cluster, or was removed."""
    is_observing: bool = False
    """The node is in shadow mode."""
    is_site_limited: bool = False
    supports_nested_domains: bool = False
    is_quarantined: bool = False
    """The node reports that one of its ledgers is quarantined."""
    feedback_source: FeedbackSource | None = None
    """None unless feedback holds the node's draw, and for a node of another rack."""
    checks: NodeChecks | None = None
    """None if the node has not reported them."""
    is_unsupported: bool = False
    """The node is in this rack, and its agent's release is too old to be relied on."""
    needed_floor_watts: float | None = None
    """The node's lowest enforceable cap."""
    highest_watts: float | None = None
    work: WorkDigest | None = None
    is_shut_down: bool = False
    """The agent announced its stop, and its address does not answer, not even with a refusal."""
    is_off: bool = False
    """An operator has declared the node off, and it answers no probe, so this report is obsolete.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class RowFact:
    """A member's ledger row and its age."""

    row: AccountReport
    age_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetConsumers:
    """Consumers of a rack's budget, according to the operator log."""

    holders: frozenset[NodeId] = frozenset()
    """Each node may draw its cap until retired, even after leaving the cluster."""
    unmetered_watts: int = 0
    """Static loads without an agent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerStatus:
    """Snapshot of one node's rack power state.

    `esnode.power.node.view` builds it from the running controller, and `status_remote` from other
    racks' gossip. The functions of this package turn it into documents and grades, without I/O.
    """

    state: str
    """``ungoverned``, ``starting``, ``enforcing``, ``parked``, ``quarantined``, ``static``,
    ``observing`` or ``unavailable``."""
    detail: str
    unset_reason: str = ""
    """Why this node's draw is not reliably capped; otherwise empty."""
    node: str = ""
    rack: str = ""
    node_id: NodeId | None = None
    is_gate_open: bool = False
    gate_reason: str = ""

    # This node's hardware and settings
    floor_watts: int | None = None
    lowest_watts: int | None = None
    """Lowest enforceable cap."""
    highest_watts: int | None = None
    """Maximum draw."""
    shadow_rack: Callable[[], ShadowRack | None] = lambda: None
    """Returns the input of the predictions, while this node is in shadow mode."""
    may_raise_limits: bool = False
    is_raise_waiting: bool = False
    """`power_raise_limits` waits for peers to enforce."""
    is_diskless: bool = False
    speed_curve: tuple[tuple[float, float], ...] = ()
    is_calibrated: bool | None = None
    needed_floor_watts: int | None = None
    floor_parts: FloorParts | None = None
    highest_without_modules_watts: int | None = None
    is_persistence_off: bool = False
    node_limit_watts: int | None = None
    settle_seconds: float = 0.0
    """As configured."""
    settle_seen: ObservedSettleTime | None = None
    """As measured."""

    # This node's draw and cap
    draw_watts: float | None = None
    draw_source: str = ""
    is_draw_measured: bool = False
    """Whether a reading confirms that every device respects its current limit."""
    view: PowerView | None = field(repr=False, default=None)
    """The state of the node's ledgers and cap; None while it enforces no budget."""
    devices: tuple[DeviceFact, ...] = ()

    # The budgets, the peers' reports, and this node's alarms and counters
    domain_configs: Mapping[PowerDomainId, DomainConfig] = field(repr=False, default_factory=dict)
    rows: Mapping[tuple[PowerDomainId, NodeId], RowFact] = field(repr=False, default_factory=dict)
    peer_reports: Mapping[NodeId, PeerPowerReport] = field(repr=False, default_factory=dict)
    alarms: tuple[str, ...] = ()
    counts: Mapping[str, int] = field(repr=False, default_factory=dict)
    """Counts of ledger entries by kind, messages, cap writes and rejections."""
    has_disk_error: bool = False

    # Meters, temporary limits, fallbacks and resets
    meters: tuple[MeterStatus, ...] = ()
    """The meters that this node reads."""
    rack_meter: RackTotal | None = None
    domain_meters: Mapping[PowerDomainId, RackTotal] = field(repr=False, default_factory=dict)
    pue: Pue | None = None
    limits: tuple[RackLimit, ...] = field(repr=False, default=())
    """The rack's temporary limits, as of `unix_seconds`."""
    limit_compliance: LimitCompliance | None = None
    fallbacks: Mapping[PowerDomainId, tuple[str, int]] = field(default_factory=dict)
    """For each domain whose fallback budget applies: the cause, and its Unix start time."""
    feed_readings: Mapping[str, Mapping[str, FeedReading]] = field(default_factory=dict)
    """The readings of the redundant feeds, by role and meter ID."""
    unix_seconds: float = 0.0
    reset_tokens: Mapping[PowerDomainId, str] = field(repr=False, default_factory=dict)
    """The token of each domain for whose ledger reset this node is ready."""
    node_meter: NodeMeterStatus | None = None

    # Domains other than the rack, and what binds this node
    remote_reports: Mapping[NodeId, PeerPowerReport] = field(repr=False, default_factory=dict)
    """The nodes in other racks of this node's domains."""
    remote_metered_watts: Mapping[str, float | None] = field(repr=False, default_factory=dict)
    """The totals of those racks' meters."""
    racks: Mapping[NodeId, str] = field(repr=False, default_factory=dict)
    domain_limits: Mapping[PowerDomainId, tuple[RackLimit, ...]] = field(
        repr=False, default_factory=dict
    )
    """Like `limits` and `limit_compliance`, for the domains above the rack."""
    limit_compliances: Mapping[PowerDomainId, LimitCompliance] = field(
        repr=False, default_factory=dict
    )
    fixed_racks: Mapping[str, FixedRack] = field(repr=False, default_factory=dict)
    """The racks that count as static loads, by slot name."""
    wiring: SignedWiring = field(repr=False, default=NO_WIRING)
    scoped_domain: PowerDomainId | None = field(repr=False, default=None)
    """Set once the reports are those of one domain, and count only what that domain carries."""
    confirmations: Callable[[], Confirmations] = dict
    """Returns the last budget that each member is known to have applied."""
    name_of: Callable[[NodeId], str] = lambda node_id: node_id.short
    """Names a member that has not reported since this agent started."""
    findings: tuple[Finding, ...] = ()
    """The conditions of the guarantee that this node does not meet."""
    binding_domain: PowerDomainId | None = None
    """The domain that sets this node's cap."""
    is_peak_binding: bool = False
    """That domain's peak holds the node back, rather than its budget."""
    pdus: tuple[MeteredPdu, ...] = field(repr=False, default=())
    """The currents of the rack's meters."""
    wiring_mismatch: str | None = field(repr=False, default=None)
    """Set while those contradict the stated wiring."""
    is_draw_estimated: bool = False
    """Whether `draw_watts` is an estimate."""

    def ledger(self, domain_id: PowerDomainId) -> LedgerView | None:
        """Return this node's ledger for a power domain."""
        views = () if self.view is None else self.view.ledgers
        return next((view for view in views if view.domain_id == domain_id), None)

    def share_cap_watts(self, ledger: LedgerView) -> int | None:
        """Return the cap that this node's shares of one domain are worth."""
        config = self.domain_configs.get(ledger.domain_id)
        portion = WHOLE if config is None else config.portions.of(self.node_id)
        return self.cap_watts(portion.at_node(ledger.own_watts))

    def cap_watts(self, dynamic_watts: int | None) -> int | None:
        """Add the floor to a value that is relative to it."""
        if dynamic_watts is None or self.floor_watts is None:
            return None
        return self.floor_watts + dynamic_watts


def describe_cap(status: PowerStatus) -> CapStatus:
    """Return this node's cap as JSON."""
    view = status.view
    actuator = None if view is None else view.actuator
    demand = None if view is None else view.demand.demand_watts
    cap: CapStatus = {
        "floor_watts": status.floor_watts,
        "lowest_watts": status.lowest_watts,
        "highest_watts": status.highest_watts,
        "is_calibrated": status.is_calibrated,
        "may_raise_limits": status.may_raise_limits,
        "is_raise_waiting": status.is_raise_waiting,
        "is_diskless": status.is_diskless,
        "speed_curve": [list(point) for point in status.speed_curve],
        "needed_floor_watts": status.needed_floor_watts,
        "wanted_watts": None if actuator is None else status.cap_watts(actuator.wanted_watts),
        "in_force_watts": None if actuator is None else status.cap_watts(actuator.in_force_watts),
        "bound_watts": None if actuator is None else status.cap_watts(actuator.bound_watts),
        "bound_source": None if actuator is None else _bound_source(status),
        "draw_watts": whole(status.draw_watts),
        "draw_source": status.draw_source or None,
        "demand_watts": status.cap_watts(demand),
        "reason": "" if view is None else view.reason,
        "cover_watts": 0 if view is None else view.cover_watts,
        "throttle_watts": 0 if view is None else view.throttle_watts,
        "settle_seconds": status.settle_seconds,
        "settle_seen": describe_settle(status.settle_seen),
        "is_settled": actuator is not None and actuator.is_settled,
        "is_refusing": actuator is not None and actuator.is_refusing,
    }
    if status.binding_domain:
        cap["binding_domain"] = status.binding_domain
        cap["is_peak_binding"] = status.is_peak_binding
    if status.is_draw_estimated and status.draw_watts is not None:
        cap["is_draw_estimated"] = True
    if status.floor_parts:
        cap["floor_parts"] = status.floor_parts
    if status.highest_without_modules_watts:
        cap["highest_without_modules_watts"] = status.highest_without_modules_watts
    if status.is_persistence_off:
        cap["is_persistence_off"] = True
    if status.node_limit_watts is not None:
        cap["node_limit_watts"] = status.node_limit_watts
    if view is not None and view.allowance_watts is not None:
        cap["allowance_watts"] = view.allowance_watts
        if view.borrowed_watts:
            cap["borrowed_watts"] = view.borrowed_watts
    return cap


def _bound_source(status: PowerStatus) -> str:
    """Return whether the bound rests on measured draw or only on the settle time."""
    return "measured" if status.is_draw_measured else "modelled"


def describe_settle(observed: ObservedSettleTime | None) -> ObservedSettling | None:
    """Return observed settle times as JSON, or None without samples."""
    if observed is None:
        return None
    return {
        "at_least_seconds": round(observed.at_least_seconds, 2),
        "at_most_seconds": round(observed.at_most_seconds, 2),
        "lowerings_count": observed.lowerings_count,
    }


def settle_alarm(status: PowerStatus) -> str:
    """Return an alarm if the configured settle time is shorter than observed, else empty."""
    observed = status.settle_seen
    if observed is None or observed.at_least_seconds <= status.settle_seconds:
        return ""
    return (
        f"power_settle is {status.settle_seconds:g} s, but draw took at least "
        f"{observed.at_least_seconds:.1f} s to fall after a cap reduction (99th percentile of "
        f"{observed.lowerings_count}): set it to {ceil(observed.at_most_seconds)}s"
    )


def _describe_reserve(reserve: ReserveView | None) -> ServingReserveStatus | None:
    if reserve is None:
        return None
    return {"watts": reserve.watts, "burst_watts": reserve.burst_watts, "reason": reserve.reason}


def describe_devices(status: PowerStatus) -> list[DeviceStatus]:
    """Return this node's devices as JSON."""
    last_index: dict[str, int] = {}
    described: list[DeviceStatus] = []
    for fact in status.devices:
        kind = fact.range.kind
        index = last_index.get(kind, -1) + 1
        last_index[kind] = index
        described.append(
            {
                "device": fact.range.device,
                "kind": kind,
                "index": index,
                "minimum_watts": fact.range.minimum_watts,
                "maximum_watts": fact.range.maximum_watts,
                "limit_watts": fact.limit_watts,
                "draw_watts": whole(fact.draw_watts),
                "set_by": fact.set_by,
                "limited_by": fact.limited_by,
                "held_by": fact.held_by,
                "serving_reserve": _describe_reserve(fact.reserve),
                "is_reserve_off": fact.is_reserve_off,
                "uncapped_draw_watts": whole(
                    fact.uncapped_ratio and fact.uncapped_ratio * fact.range.maximum_watts
                ),
                "load": fact.declared_work.load if fact.declared_work else None,
                "expected_watts": whole(
                    fact.declared_work.expected_watts if fact.declared_work else None
                ),
                "original_watts": fact.original_watts,
                "default_watts": fact.range.default_watts,
                "lowest_draw_watts": fact.lowest_draw_watts,
                "is_given_up": fact.is_given_up,
                "is_refusing": fact.is_refusing,
                "refusal": fact.refusal,
            }
        )
    return described


def whole(watts: float | None) -> int | None:
    """Round to whole watts, preserving None."""
    return None if watts is None else round(watts)
