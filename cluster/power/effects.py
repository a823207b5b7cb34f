"""Outputs of the power state machine. The driver must execute effects in order.

The state machine (`cluster.power.rack_power`) decides one node's power cap, and does no I/O. It
returns these *effects*, and the *driver* performs them. *Dynamic* watts are those above the floors.
"""

from typing import TypeAlias

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.actuator import ActuatorView, GateClosed, GateOpened, HardwareRefused
from cluster.power.ledger.ledger import LedgerView
from cluster.power.ledger.messages import Message
from cluster.power.ledger.state import LedgerEntry
from cluster.power.regulator import BudgetControl
from cluster.power.rows import PowerDemand
from cluster.power.units import PowerDomainId


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistEntry:
    """Durably append an entry to the domain's ledger, then confirm its number."""

    domain_id: PowerDomainId
    number: int
    entry: LedgerEntry


@dataclass(frozen=True, slots=True, kw_only=True)
class SendMessage:
    """Send a best-effort ledger message to each recipient."""

    to: tuple[NodeId, ...]
    domain_id: PowerDomainId
    message: Message
    copies: int = 1
    """Transmissions, a few milliseconds apart."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetCap:
    """Set the cap in watts above the floor, then report the read-back."""

    watts: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EntryPersisted:
    """A ledger entry became durable; used for auditing and metrics."""

    domain_id: PowerDomainId
    entry: LedgerEntry


@dataclass(frozen=True, slots=True, kw_only=True)
class EmergencyChanged:
    """The emergency throttle changed."""

    domain_id: PowerDomainId
    cut_ppm: int
    """Relative to the rack's dynamic watts; 0 when fully released."""
    reason: str
    witness: NodeId | None = None
    """The peer whose report caused the change; `reason` has its short ID."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerAlarm:
    """A one-time alert for operators."""

    line: str
    is_listed: bool = False
    """The domain's configuration or ledger lists the alarm for as long as it applies."""


Effect: TypeAlias = (
    PersistEntry
    | SendMessage
    | SetCap
    | EntryPersisted
    | EmergencyChanged
    | PowerAlarm
    | GateOpened
    | GateClosed
    | HardwareRefused
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Constraint:
    """An additional cap limit, from thermal management, an operator or a profile."""

    watts: int
    """Above the floor."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerView:
    """A snapshot of the node's power state."""

    ledgers: tuple[LedgerView, ...]
    actuator: ActuatorView
    demand: PowerDemand
    reason: str
    """The limit that determines the target cap."""
    cover_watts: int
    """Reduction that compensates for nodes that have not confirmed a budget cut."""
    throttle_watts: int
    """Reduction due to emergency throttling."""
    is_short: bool
    """Whether any node in the rack has unmet demand."""
    is_parked: bool
    """Whether a budget covers the rack but does not include this node."""
    budget_control: BudgetControl = BudgetControl.CAP
    allowance_watts: int | None = None
    """Under a peak: the mean draw that this node may have, including its floor."""
    throttled_domains: tuple[PowerDomainId, ...] = ()
    """The domains in which an emergency cut is in force."""
    borrowed_watts: int = 0
    """What the node draws above its allowance, because its domains have room."""
