"""The states of a node's power control and of a slot, and the sets of them that decisions use.

Test a state from another agent for membership in a set. Do not convert it to the enum, because a
newer agent may have more states.
"""

from enum import StrEnum


class NodePowerState(StrEnum):
    """What a node's agent does about power budgets."""

    UNGOVERNED = "ungoverned"
    """No budget applies to the node."""
    STARTING = "starting"
    ENFORCING = "enforcing"
    PARKED = "parked"
    """The node has no usable slot, and stays at its lowest limits."""
    QUARANTINED = "quarantined"
    STATIC = "static"
    """The node is not capped, and counts at its maximum."""
    OBSERVING = "observing"
    """Shadow mode: the agent predicts its cap, and sets no limit."""
    UNAVAILABLE = "unavailable"


UNCAPPED_NODE_STATES = (NodePowerState.UNGOVERNED, NodePowerState.OBSERVING, NodePowerState.STATIC)
"""The agent sets no cap, on purpose."""
FAULTY_NODE_STATES = (NodePowerState.PARKED, NodePowerState.QUARANTINED, NodePowerState.UNAVAILABLE)


class SlotState(StrEnum):
    """What is known about the load in one slot of a power domain."""

    ENFORCING = "enforcing"
    STATIC = "static"
    """A load that is never capped, and counts at its maximum."""
    OFF = "off"
    """An operator declared the slot's node powered off."""
    EMPTY = "empty"
    MISSING = "missing"
    """No cap is confirmed, whether or not the node reports."""
    SILENT = "silent"
    """The node does not report, and keeps its last cap."""
    UNREAD = "unread"
    """The node reports, but cannot read its cap."""
    REFUSING = "refusing"
    """The node failed to lower its cap."""
    QUARANTINED = "quarantined"
    CLOSING = "closing"
    """The node's share is frozen while another node is decommissioned."""


VACANT_SLOTS = (SlotState.EMPTY, SlotState.OFF)
"""The slot draws nothing."""
SLOTS_WITHOUT_NODE = (SlotState.STATIC, *VACANT_SLOTS)
"""No agent enforces a cap in the slot, which counts at its floor."""
ENFORCED_SLOTS = (SlotState.ENFORCING, *SLOTS_WITHOUT_NODE)
"""The slot is known to stay within its allocation."""
