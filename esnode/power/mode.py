"""Decides the node's power mode, and with it why the gate is closed. No I/O.

If the node enforces a budget, the gate stays closed until the node is known to be within its part
of the rack's power budget. The *governor* is the task that enforces that part as a cap.

The controller and the governor only record facts. The gate, the mode's alarm and the state in
`esnode power status` all derive from `node_mode`.
"""

from enum import Enum, auto

from cluster.base.structs import dataclass
from esnode.power.budgets.floor_advice import suggested_floor_watts

STARTING = "the agent is starting"
NOT_SET = "this node's power cap is not set and settled yet"
OFFLINE = (
    "this node has a rack power ledger but is not connected to its cluster: its cap is not set; "
    "see `esnode cluster status`"
)
CAP_NOT_ENFORCED = (
    "this node holds a rack power allocation but enforces no cap: {reason}. The rack is "
    "unprotected until the node enforces a cap or is retired"
)
_FLOOR_TOO_LOW = (
    "this node cannot be capped below {lowest} W, but its slot's floor is {floor} W{advice} "
    "it with `esnode power slot set {slot} {suggested}W`"
)
_CHECK_METER_FIRST = (
    ". Its meter has raised its reserve. If that meter is wrong, correct `ipmi_power_sensor` or "
    "disable the meter, which discards the learned reserve. If it is right, the floor is too low; "
    "raise"
)
"""A higher floor would make a wrong meter's error permanent, so that advice comes last."""
CANNOT_PERSIST = "the node cannot persist its state"


class Budget(Enum):
    """What the node knows about its budget."""

    UNKNOWN = auto()
    """The state directory has not been read."""
    NONE = auto()
    """No budget applies, and none has left limits behind."""
    EXPECTED = auto()
    """A ledger or `power_budget_racks` implies a budget, but no governor has started."""
    WATCHED = auto()
    """The node follows the operator log, but writes no limits."""
    GOVERNED = auto()
    """A governor has started. Its cap stays in force after it stops."""


class Mode(Enum):
    """What the node does about its power."""

    UNBUDGETED = auto()
    """No budget applies to the node."""
    OBSERVING = auto()
    """Shadow mode: the node reports, and writes no limits."""
    UNABLE = auto()
    """The node cannot enforce a cap, or cannot keep a ledger."""
    HELD_LOWEST = auto()
    """The allocation is unknown, so the devices stay at their minimum if a budget may apply."""
    GOVERNED = auto()
    """A budget applies, and the agent is responsible for the node's cap."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """The inputs of `node_mode`. An empty reason or error means that there is none."""

    budget: Budget = Budget.UNKNOWN
    is_connected: bool = False
    """Whether the agent's cluster networking is running."""
    is_observing: bool = False
    static_reason: str = ""
    """Why the node writes no limits."""
    hold_reason: str = ""
    """The state directory, the node's identity or a required budget is missing."""
    ledger_error: str = ""
    has_ledger: bool = False
    has_capped_slot: bool = False
    """A budget relies on this node to enforce a cap."""
    cap_problem: str = ""
    """Why the protocol core blocks work: the cap is unconfirmed, or the node is parked."""
    device_fault: str = ""
    disk_error: str = ""
    contested: str = ""
    """Set while another machine uses this node's key."""
    floor_watts: int = 0
    slot_arguments: str = "RACK SLOT --floor"
    """Names the node's slot in a command."""
    lowest_watts: int = 0
    """The lowest enforceable cap, if the wanted cap is below it; otherwise 0."""
    reserve_source: str = ""
    """Where the reserve in `lowest_watts` comes from; see `FloorParts`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeMode:
    """A mode and its consequences."""

    mode: Mode
    reason: str
    """Why the node has this mode; for a governed node, its fault."""
    gate_reason: str
    """Why no work may start; empty if the gate is open."""
    is_governed: bool
    """Whether the gate must also be closed after a reboot, until the agent opens it."""
    alarm: str


def node_mode(facts: NodeFacts) -> NodeMode:
    """Return the mode for these facts.

    In order of precedence, the node only observes, cannot set limits (`static_reason`), is held at
    its lowest limits, or runs normally with or without a budget. An empty reason means that the
    problem does not exist.
    """
    hold_reason = facts.ledger_error or facts.hold_reason
    alarm = hold_reason
    fault = governed_fault(facts)
    if not hold_reason and facts.static_reason and _owes_cap(facts):
        alarm = CAP_NOT_ENFORCED.format(reason=facts.static_reason)
    is_governed = facts.budget in (Budget.EXPECTED, Budget.GOVERNED) or _owes_cap(facts)
    if facts.is_observing or facts.static_reason:
        mode = Mode.OBSERVING if facts.is_observing else Mode.UNABLE
        reason = facts.static_reason
    elif hold_reason:
        mode = Mode.HELD_LOWEST
        reason = hold_reason
    else:
        mode = Mode.GOVERNED if is_governed else Mode.UNBUDGETED
        reason = fault
    return NodeMode(
        mode=mode,
        reason=reason,
        gate_reason=alarm or fault or _pending(facts),
        is_governed=is_governed,
        alarm=alarm,
    )


def _owes_cap(facts: NodeFacts) -> bool:
    """Whether a budget relies on a cap from this node, which writes no limits.

    Shadow mode blocks no work, unless the node has enforced before and so may hold shares.
    """
    has_slot = facts.has_capped_slot and not facts.is_observing
    return facts.budget is Budget.WATCHED and (facts.has_ledger or has_slot)


def governed_fault(facts: NodeFacts) -> str:
    """Return the fault that keeps a governed node from starting work; otherwise empty."""
    if facts.budget is not Budget.GOVERNED:
        return ""
    if facts.contested:
        return facts.contested
    if facts.disk_error:
        return f"{CANNOT_PERSIST}: {facts.disk_error}"
    if not facts.cap_problem:
        return ""
    if facts.lowest_watts and facts.floor_watts and not facts.device_fault:
        return _FLOOR_TOO_LOW.format(
            advice=_CHECK_METER_FIRST if facts.reserve_source == "metered" else "; raise",
            lowest=facts.lowest_watts,
            floor=facts.floor_watts,
            slot=facts.slot_arguments,
            suggested=suggested_floor_watts(facts.lowest_watts, facts.reserve_source),
        )
    return facts.device_fault


def _pending(facts: NodeFacts) -> str:
    """Return what a node without a fault still waits for."""
    match facts.budget:
        case Budget.UNKNOWN:
            return STARTING
        case Budget.EXPECTED:
            return NOT_SET if facts.is_connected else OFFLINE
        case Budget.GOVERNED:
            return facts.cap_problem
        case Budget.NONE | Budget.WATCHED:
            return NOT_SET if _owes_cap(facts) else ""
