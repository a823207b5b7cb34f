"""Waiting for a member to accept a certificate that this machine has just made.

Its own file because every order that makes one ends with it, and people wait meanwhile. It must not
know how a certificate is made.
"""

from typing import Protocol

import trio

from cluster.identity.enrolment import NodeKeys
from cluster.node.host import Host

ADMISSION_SECONDS = 10.0
"""For a member's countersignature, before it is said that none came."""
APPROVAL_SECONDS = 2.0
"""The same where an operator has to speak, who will not be as quick."""


class Membership(Protocol):
    """What an agent has of its cluster."""

    host: Host | None
    trouble_code: str


async def is_let_in(membership: Membership, keys: NodeKeys) -> bool:
    """Wait for a member's word, or our own where we may found."""
    is_waiting = keys.identity.rights.terms.needs_approval
    with trio.move_on_after(APPROVAL_SECONDS if is_waiting else ADMISSION_SECONDS):
        while True:
            host = membership.host
            is_same = host is not None and host.keys.identity == keys.identity
            if host is not None and is_same and host.is_accepted:
                return True
            if membership.trouble_code == "cluster-unavailable":
                return False
            await trio.sleep(0.05)
    return False
