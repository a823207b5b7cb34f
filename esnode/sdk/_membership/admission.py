"""Approves, removes and revokes nodes and certificates.

Each function validates one `esnode cluster` command against the cluster status, and returns a plan
that signs a single record for the operator log. *Removing* a node ends its membership, *revoking*
it invalidates its key, and *forgetting* it frees its name for a reimaged machine.
"""

from dataclasses import dataclass

from cluster.base._members import RESPONDING_STATES
from cluster.base.ids import parse_node_name
from cluster.identity.operator_records import (
    NOTE_CHARACTERS_MAX,
    CertificateRevoked,
    NameForgotten,
    NodeApproved,
    NodeRemoved,
    NodeRevoked,
)
from cluster.rack.ledger.domain_config import domain_configs_of
from esnode.power.admin._blocked_udp import udp_advice
from esnode.power.admin.inventory import read_machines
from esnode.readings.schemas.cluster import ClusterStatus, MemberStatus
from esnode.sdk._base.errors import InvalidRequest
from esnode.sdk._base.nodes import (
    find_node,
    invite_serial_of,
    named_nodes,
    node_id_of,
    parse_serial,
    serial_of,
)
from esnode.sdk._base.plan import RecordPlan
from esnode.sdk._base.session import Session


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


def plan_node_removal(session: Session, node: str) -> NodePlan:
    """Plan the removal of a node, whose key stays valid."""
    row = find_node(session.status(), node)
    statement = NodeRemoved(node_id=node_id_of(row), serial=serial_of(row))
    return NodePlan(
        steps=(f"remove {node_label(row)}",),
        warnings=_reserved_power(session, row),
        statement=statement,
        node=row,
    )


def plan_forgetting(session: Session, name: str, old_id: str | None) -> NodePlan:
    """Plan the release of a reimaged machine's name."""
    requested = parse_node_name(name)
    row = _find_old_node(session.status(), requested, old_id)
    statement = NameForgotten(name=requested, node_id=node_id_of(row))
    return NodePlan(
        steps=(f"take the name {requested} from {node_label(row)}",), statement=statement, node=row
    )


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


def _find_old_node(status: ClusterStatus, name: str, old_id: str | None) -> MemberStatus:
    """Return the node that should lose a name: the one with `old_id`, or the only dead one."""
    candidates = named_nodes(status, name)
    if not candidates:
        raise InvalidRequest(f"no node is called {name}; `esnode nodes` lists them")
    if old_id is not None:
        return find_node({**status, "nodes": candidates}, old_id)
    silent = [candidate for candidate in candidates if not is_alive(candidate)]
    if len(candidates) == 1 and not silent:
        only = str(candidates[0]["id"])
        raise InvalidRequest(
            f"{name} is alive, and no other node has that name; confirm with --id {only}"
        )
    if len(silent) != 1:
        listed = "; ".join(f"{candidate['id']} {candidate['state']}" for candidate in candidates)
        raise InvalidRequest(f"several nodes are named {name}; choose one with --id: {listed}")
    return silent[0]


def _check_note(reason: str) -> None:

    if len(reason) > NOTE_CHARACTERS_MAX or not reason.isprintable():
        raise InvalidRequest(f"--note must be one line of at most {NOTE_CHARACTERS_MAX} characters")


def is_alive(node: MemberStatus) -> bool:
    """Whether a node responds."""
    return node["state"] in RESPONDING_STATES


def node_label(node: MemberStatus) -> str:
    """Return a node's name, short ID and rack."""
    return f"{node['name']} ({str(node['id'])[:8]}, rack {node['rack']})"
