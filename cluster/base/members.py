"""The states of a cluster's member, and the sets of them that decisions use.

Test a state from another agent for membership in a set. Do not convert it to the enum, because a
newer agent may have more states.
"""

from enum import StrEnum


class MemberState(StrEnum):
    """A member's status as seen by the local node."""

    ALIVE = "alive"
    DEGRADED = "degraded"
    """Alive, but missing probes, flapping or equivocating."""
    SUSPECT = "suspect"
    FAILED = "failed"
    LEFT = "left"
    REMOVED = "removed"


RESPONDING_STATES = (MemberState.ALIVE, MemberState.DEGRADED)
"""The member answers probes, so a request to it is worth sending."""
PRESUMED_UP_STATES = (*RESPONDING_STATES, MemberState.SUSPECT)
"""The member has not been declared failed, so its last report still counts."""
CURRENT_MEMBER_STATES = (*PRESUMED_UP_STATES, MemberState.FAILED)
"""The node belongs to the cluster, whether or not it is up."""
SILENT_STATES = (MemberState.SUSPECT, MemberState.FAILED)
"""The member should answer, but does not."""
UNHEALTHY_STATES = (MemberState.DEGRADED, *SILENT_STATES)
DEPARTED_STATES = (MemberState.LEFT, MemberState.REMOVED)
DOWN_STATES = (MemberState.FAILED, *DEPARTED_STATES)
UNREACHABLE_STATES = (*SILENT_STATES, *DEPARTED_STATES)
ALL_STATES = tuple(MemberState)
