"""Wait for the cluster to accept this node's new certificate."""

from typing import TYPE_CHECKING, Protocol

import trio

from cluster.identity.enrolment import NodeKeys

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost

ADMISSION_SECONDS = 10.0
"""Timeout for a member's countersignature."""
APPROVAL_SECONDS = 2.0
"""Shorter timeout if operator approval is required, which is unlikely to arrive in time."""


class Membership(Protocol):
    """The agent's current membership state."""

    host: ClusterHost | None
    error_code: str


async def wait_for_admission(membership: Membership, keys: NodeKeys) -> bool:
    """Wait for admission by a member, or by this node if a founder; return whether admitted."""
    needs_approval = keys.identity.rights.terms.needs_approval
    with trio.move_on_after(APPROVAL_SECONDS if needs_approval else ADMISSION_SECONDS):
        while True:
            host = membership.host
            has_new_identity = host is not None and host.keys.identity == keys.identity
            if host is not None and has_new_identity and host.is_accepted:
                return True
            if membership.error_code == "cluster-unavailable":
                return False
            await trio.sleep(0.05)
    return False
