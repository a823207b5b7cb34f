"""Settings and services shared by the power controller and governor.

The *controller* lives as long as the agent, and starts a *governor* whenever a power budget
applies. The governor trades power with the node's peers and enforces the resulting cap.
"""

import random
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import field
from typing import Any

import structlog

from cluster.base.structs import dataclass, replace
from esnode.power.enforce.budget_marker import BudgetMarker
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.gate import PowerGate
from esnode.power.mode import NodeFacts, NodeMode, node_mode
from esnode.power.node.departure import Departure
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.rack.confirmations import ConfirmationStore
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.rack.meter_service import MeterService
from esnode.power.rack.rack_state import RackStateCache
from esnode.power.report.audit import PowerAudit
from esnode.power.wiring.supply_faults import SupplyFaults

log = structlog.get_logger("esnode.power")

ALARMS_MAX = 50
SHOWN_SECONDS = 3600.0
"""How long a one-off alarm is shown; it remains in the audit log."""
ONGOING_ALARM_SECONDS = 5.0
"""How long an ongoing alarm is shown unless refreshed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePowerSettings:
    """Per-node power settings."""

    settle_seconds: float
    """How long a device may still draw at its old limit after a reduction."""
    priority: int = 1
    """The node's power priority when power is scarce; 0 is the highest."""
    limit_watts: int | None = None
    """An upper bound on the node's cap, whatever the budget allows."""
    static_reason: str = ""
    """Why this node never trades power; otherwise empty."""
    is_observing: bool = False
    """Shadow mode: the node reports, and writes no limits."""
    budget_racks: tuple[str, ...] = ()
    """Racks whose nodes start no work without a budget."""
    speed_curve: tuple[tuple[float, float], ...] = ()
    """The measured curve, if one is configured."""
    is_diskless: bool = False
    """The state directory does not survive a reboot."""
    may_be_workstation: bool = True
    """Whether workstation cards may get the smaller default reserve."""
    may_raise_limits: bool = False
    """Whether a budget may raise a device above the limit that it had without this agent."""


@dataclass(slots=True, kw_only=True, eq=False)
class PowerDependencies:
    """Services and state that outlive governor restarts.

    The controller and each of its governors share one instance. Both report the node's state with
    `record`, and its problems with `alarm`.
    """

    settings: NodePowerSettings
    gate: PowerGate
    """Tells jobs and schedulers whether the node's power state allows work to start."""
    ledger_store: LedgerStore
    """Persists the node's part of each budget."""
    audit: PowerAudit
    clock: Callable[[], float]
    """Returns monotonic seconds."""
    rng: random.Random
    read_boot_id: Callable[[], str]
    """Injected because a simulated machine reboots independently of its host."""
    notify: Callable[[str], None] = lambda line: None
    """Receives alarms."""
    is_released: Callable[[], bool] = lambda: False
    """Whether an operator released the GPUs. A driver reload may then reset their limits."""
    release_reason: Callable[[], str | None] = lambda: None
    """Why the GPUs are closed, with the user who released them."""
    guard: Callable[[str], AbstractContextManager[object]] = nullcontext
    """Contains an exception in the named advisory component."""
    demand_estimator: NodeDemandEstimator = field(default_factory=NodeDemandEstimator)
    rack_state: RackStateCache = field(default_factory=RackStateCache)
    """The budgets that apply, and the peers' latest reports."""
    meters: MeterService = field(default_factory=MeterService)
    confirmations: ConfirmationStore = field(default_factory=ConfirmationStore)
    """The last budget that each member is known to have applied."""
    departure: Departure = field(default_factory=Departure)
    """Whether the node is about to stop, and should give its power to its peers."""
    counts: Counter[str] = field(default_factory=Counter)
    """Event counts for the metrics, by name."""
    facts: NodeFacts = field(default_factory=NodeFacts)
    """The inputs from which the node's mode and its gate follow."""
    budget_marker: BudgetMarker = field(default_factory=BudgetMarker)
    """Remembers outside the state directory that a budget applies."""
    _alarms: dict[str, float] = field(default_factory=dict)
    """Expiry time by message."""
    cuts_ppm: dict[str, int] = field(default_factory=dict)
    """The emergency cut of each domain, for the next governor."""
    overload_gaps_watts: dict[str, float] = field(default_factory=dict)
    """What the next governor needs to release those cuts; see `LastingLoad`."""
    meter_settings: frozenset[str] = frozenset()
    """Identifies each configured source of the node's own draw."""
    supply_faults: SupplyFaults | None = None

    @property
    def mode(self) -> NodeMode:
        """The node's power mode."""
        return node_mode(self.facts)

    def record(self, **facts: Any) -> None:
        """Change fields of `facts`. Nothing else opens or closes the agent's gate."""
        before = self.mode
        self.facts = replace(self.facts, **facts)
        mode = self.mode
        if (mode.gate_reason, mode.is_governed) != (before.gate_reason, before.is_governed):
            self.gate.update(mode.gate_reason, is_governed=mode.is_governed)
        if mode.alarm and mode.is_governed:
            self.alarm(mode.alarm, is_standing=True)

    @property
    def alarms(self) -> tuple[str, ...]:
        """Active alarms, newest last."""
        now = self.clock()
        return tuple(message for message, until in self._alarms.items() if now < until)

    def alarm(self, message: str, *, is_standing: bool = False) -> None:
        """Raise an alarm, emitting it only if it is not already active.

        An ongoing (`is_standing`) alarm expires quickly and must be raised again every second.
        """
        active = self.alarms
        until = self.clock() + (ONGOING_ALARM_SECONDS if is_standing else SHOWN_SECONDS)
        others = [alarm for alarm in active if alarm != message]
        newest = others[-(ALARMS_MAX - 1) :]  # leave room for this alarm
        self._alarms = {alarm: self._alarms[alarm] for alarm in newest}
        self._alarms[message] = until
        if message in active:
            return
        self.counts["alarms"] += 1
        log.warning("power_alarm", detail=message)
        self.audit.add("alarm", line=message)
        self.notify(message)


@dataclass(slots=True, eq=False)
class NoPowerHardware:
    """Placeholder for a node without controllable power hardware."""

    reason: str


MachineHardware = CapWriter | NoPowerHardware
