"""Approves nodes, and revokes nodes and certificates.

Each function validates one `esnode cluster` command against the cluster status, and returns a plan
that signs a single record for the operator log. *Revoking* a node invalidates its key.
"""

from dataclasses import dataclass

from cluster.identity.operator_records import (
    NOTE_CHARACTERS_MAX,
    CertificateRevoked,
    NodeApproved,
    NodeRevoked,
)
from cluster.power.ledger.domain_config import domain_configs_of
from esnode.model.documents.cluster import MemberStatus
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.inventory import read_machines
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.nodes import (
    find_node,
    invite_serial_of,
    node_id_of,
    parse_serial,
)
from esnode.sdk.base.plan import RecordPlan
from esnode.sdk.base.session import Session


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class NodePlan(RecordPlan):
    """A record about one node."""

    node: MemberStatus
    """The node's row of the cluster status."""


def plan_approval(session: Session, node: str, invite: str | None) -> RecordPlan:
    """Plan the approval of a pending join request."""
    row = find_node(
        session.status(),
        node,
        allows_unknown=invite is not None,
        hint="for a pending node, pass ID --invite SERIAL as shown by `esnode cluster status`",
    )
    serial = parse_serial(invite) if invite is not None else invite_serial_of(row)
    statement = NodeApproved(node_id=node_id_of(row), invite_serial=serial)
    return RecordPlan(steps=(f"approve {row['name']}",), statement=statement)


def plan_node_revocation(session: Session, node: str, reason: str) -> NodePlan:
    """Plan the revocation of a node's key."""
    _check_note(reason)
    row = find_node(session.status(), node)
    statement = NodeRevoked(node_id=node_id_of(row), note=reason)
    return NodePlan(
        steps=(f"revoke the key of {node_label(row)}",),
        warnings=_reserved_power(session, row),
        statement=statement,
        node=row,
    )


def plan_certificate_revocation(session: Session, serial: int, reason: str) -> RecordPlan:
    """Plan the revocation of a node, invite or operator certificate."""
    _check_note(reason)
    return RecordPlan(
        steps=(f"revoke certificate {serial:x}",),
        statement=CertificateRevoked(serial=serial, note=reason),
        by_authority=session.needs_authority(session.status(), serial),
    )


def _reserved_power(session: Session, node: MemberStatus) -> tuple[str, ...]:
    """Warn that leaving the cluster does not release a node's part of a power budget."""
    warnings = []
    for domain_id, config in domain_configs_of(session.read_log().log).items():
        if node_id_of(node) in config.holders:
            advice = udp_advice(read_machines({"nodes": [node]}), config.holders) or (
                "To release them, power the node off and run "
                f"`esnode cluster recover {node['name']} --powered-off`"
            )
            warnings.append(
                f"the watts of {node['name']} stay reserved in the power budget of "
                f"{domain_id}. {advice}"
            )
    return tuple(warnings)


def _check_note(reason: str) -> None:

    if len(reason) > NOTE_CHARACTERS_MAX or not reason.isprintable():
        raise InvalidRequest(f"--note must be one line of at most {NOTE_CHARACTERS_MAX} characters")


def node_label(node: MemberStatus) -> str:
    """Return a node's name, short ID and rack."""
    return f"{node['name']} ({str(node['id'])[:8]}, rack {node['rack']})"
