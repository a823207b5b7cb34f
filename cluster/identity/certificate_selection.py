"""By which of its certificates a node is in, and why it is out.

Its own file because a node gathers certificates over the years, and an operator names one of them
when it withdraws the node: what is older goes with it, or the node would go on by the one before.
It must not know papers, nor how they came.
"""

from collections.abc import Iterable

from cluster.identity.admission_rules import Settlement
from cluster.identity.chains import NodeIdentity
from cluster.identity.extensions import Kind
from cluster.identity.validity import Revocations, check_revocation


def standing_identities(
    held: Iterable[NodeIdentity], revocations: Revocations, settlement: Settlement
) -> tuple[tuple[NodeIdentity, ...], str | None]:
    """The certificates of one key that stand, the newest first; else why an operator withdrew it.

    A renewal by a member rests on an admission before it: it stands only above a certificate by an
    invite that stands, and only while that member's own right does.
    """
    newest_first = sorted(
        held, key=lambda one: (one.window.begin_unix_seconds, one.serial), reverse=True
    )
    standing: list[NodeIdentity] = []
    renewals: list[NodeIdentity] = []
    reason = None
    for identity in newest_first:
        if refused := check_revocation(identity, revocations):
            reason = refused.line
            break
        if settlement.holds(identity.node_id, identity.rights.serial):
            standing += (*renewals, identity)
            renewals = []
        elif _is_renewal(identity, revocations, settlement):
            renewals.append(identity)
    return tuple(standing), None if standing else reason


def _is_renewal(identity: NodeIdentity, revocations: Revocations, settlement: Settlement) -> bool:
    admission = settlement.by_node.get(identity.node_id)
    if admission is None or identity.rights.kind is not Kind.ISSUER:
        return False
    is_same = (admission.name, admission.rack) == (identity.name, identity.rack)
    is_more = any(role not in admission.roles for role in identity.roles)
    return is_same and not is_more and identity.rights.serial not in revocations.serials
