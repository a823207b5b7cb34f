"""Checks on a submitted operator record that need this node's clock or view of the cluster.

They cannot be rules of the operator log, which every node must evaluate alike.

`ClusterService` calls `check_submission` before it accepts a signed command from an operator. A
*detached* record adds or cancels a temporary power limit, and a `GenesisCommand` creates a budget.
"""

from pathlib import Path

from cluster.base.errors import PeerFault
from cluster.identity.operator_records import SignedRecord
from cluster.identity.validity import Validity, validity_at
from cluster.node.host import ClusterHost
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.commands import BudgetSet, GenesisCommand, PowerCommand, power_command_of
from cluster.power.ledger.domain_config import domain_configs_of
from esnode.base.times import utc_text
from esnode.federation.member_versions import MemberVersion, MemberVersions
from esnode.model.releases import is_unsupported, upgrade_refusal
from esnode.power.wiring.ids import is_circuit_domain

_NAMES_MAX = 4


def check_submission(
    host: ClusterHost,
    signed: SignedRecord,
    now_unix_seconds: float,
    versions: MemberVersions | None = None,
) -> None:
    """Raise `PeerFault` if the key has expired, or if the members' state forbids the record.

    Without `versions`, only what the host has seen since it started counts.
    """
    operator = host.peer.roster.log.operators.get(signed.record.signed_by)
    if operator is None:
        return
    if validity_at(operator.window, int(now_unix_seconds)) is Validity.ENDED:
        raise PeerFault(
            f"by this node's clock, the key of operator {operator.name} expired at "
            f"{utc_text(operator.window.end_unix_seconds)}; create another with `esnode cluster "
            "operator add`"
        )
    if signed.is_detached:
        return
    members = (versions or MemberVersions(Path())).recent(host)
    command = power_command_of(signed)

    # Commands check this before their preview, but only the agent remembers absent members.
    unsupported = [member.identity.name for member in members if is_unsupported(member.release)]
    if unsupported and _creates_or_raises_budget(host, command):
        raise PeerFault(upgrade_refusal(unsupported))
    if isinstance(command, GenesisCommand):
        _check_rack_is_known(host, command, members)


def _creates_or_raises_budget(host: ClusterHost, command: PowerCommand | None) -> bool:
    """Circuits are exempt, because the recovery of a dead node removes and recreates them."""
    if not isinstance(command, GenesisCommand | BudgetSet) or is_circuit_domain(command.domain_id):
        return False
    config = domain_configs_of(host.peer.roster.log).get(command.domain_id)
    if config is None or isinstance(command, GenesisCommand):
        return True
    limit_watts = command.peak_watts or command.budget_watts
    return command.budget_watts > config.budget_watts or limit_watts > config.limit_watts


def _check_rack_is_known(
    host: ClusterHost, command: GenesisCommand, members: list[MemberVersion]
) -> None:
    """Refuse a new budget that omits a node only because this agent has just started."""
    slotted = {slot.node_id for slot in command.slots}
    rack_members = (
        member for member in members if rack_domain_id(member.identity.rack) == command.domain_id
    )
    omitted = [member for member in rack_members if member.identity.node_id not in slotted]
    if not omitted:
        return
    gossip = host.view().gossip
    if not gossip.members and not gossip.is_isolated:
        raise PeerFault(
            f"this agent has just started and has not heard from {_names(omitted)}, so the budget "
            "would leave part of the rack out; try again in a few seconds"
        )


def _names(members: list[MemberVersion]) -> str:
    names = sorted(member.identity.name for member in members)
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + more
