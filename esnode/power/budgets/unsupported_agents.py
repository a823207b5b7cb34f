"""Refuses to create, raise or rearrange a budget while a member runs an unsupported agent.

Such an agent may ignore parts of the change. Cuts, temporary limits, freezes, revocations and
recovery are never refused for that reason, because an emergency cannot wait for an upgrade.
"""

from collections.abc import Iterable

from cluster.base.members import CURRENT_MEMBER_STATES
from esnode.model.releases import is_unsupported, upgrade_refusal
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode


def require_supported_agents(machines: Iterable[InventoryNode]) -> None:
    """Raise `PowerCommandError` if a member is known to run an unsupported release."""
    members = (node for node in machines if node.state in CURRENT_MEMBER_STATES)
    if names := [node.name for node in members if is_unsupported(node.version)]:
        raise PowerCommandError(upgrade_refusal(names))
