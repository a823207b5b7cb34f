"""Checks, before and after signing, that removing a budget releases every node.

A node is *released* when it has restored its original GPU limits and may start work again (its
*gate* is open). The setting `power_budget_racks` prevents that: it tells a node that its rack must
have a budget, so without one the node stays at its lowest limits. Agents report that setting, for
themselves and their peers, as `requires_budget`.
"""

from collections.abc import Collection, Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.base.members import CURRENT_MEMBER_STATES
from cluster.power.domain_ids import rack_domain_id
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.model.documents.power import NodePowerStatus
from esnode.model.power_states import NodePowerState
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.sdk.base.context import PowerContext, read_any_node_power
from esnode.sdk.base.plan import Run
from esnode.sdk.base.session import Session

_NAMES_MAX = 8
_HELD = "at the lowest power limits, with a closed gate"


def check_release(
    session: Session,
    context: PowerContext,
    removed: Collection[PowerDomainId],
    documents: Mapping[NodeId, NodePowerStatus] | None = None,
) -> list[str]:
    """Return the warnings about removing these budgets. `documents` were read already.

    Raises:
        PowerCommandError: `power_budget_racks` would hold a node, or a running node cannot tell.
    """
    nodes = [node for node in context.machines if _loses_last_budget(context, node, removed)]
    required: dict[str, bool] = {}
    self_reported: dict[str, bool] = {}
    for node in nodes:
        document = (documents or {}).get(node.node_id) or read_any_node_power(
            session.endpoint, [node]
        )
        reported = document["requires_budget"] if document else {}
        required |= reported  # the peers know the last setting of a node that is down
        if node.node_id.hex() in reported:
            self_reported[node.node_id.hex()] = reported[node.node_id.hex()]
    required |= self_reported
    unknown = [node for node in nodes if node.node_id.hex() not in required]
    refusals = []
    if held := [node for node in nodes if required.get(node.node_id.hex())]:
        refusals.append(
            f"power_budget_racks would keep {_names(held)} {_HELD}. Take the rack out of that "
            "setting there (`esnode config set power_budget_racks=`, or the budgets of Ansible or "
            "Helm), restart the agents, and run this again"
        )
    if silent := [node for node in unknown if node.is_reporting]:
        refusals.append(f"cannot read power_budget_racks of {_names(silent)} yet; run this again")
    if refusals:
        raise PowerCommandError(*refusals)
    if not unknown:
        return []
    return [
        f"power_budget_racks of {_names(unknown)} is unknown. If it names the rack, the node "
        f"stays {_HELD}; change that setting first"
    ]


def nodes_to_confirm(
    context: PowerContext,
    removed: Collection[PowerDomainId],
    documents: Mapping[NodeId, NodePowerStatus],
) -> tuple[InventoryNode, ...]:
    """Return the nodes that a removal releases, and that have just answered."""
    return tuple(
        node
        for node in context.machines
        if node.node_id in documents and _loses_last_budget(context, node, removed)
    )


def confirm_release(run: Run, nodes: Sequence[InventoryNode]) -> bool:
    """Wait until these nodes have their own limits back, or raise `TimedOut` with their names."""
    waiting = list(nodes)

    def check() -> tuple[bool, str]:
        endpoint = run.session.endpoint
        waiting[:] = [
            node for node in waiting if not _is_released(read_any_node_power(endpoint, [node]))
        ]
        line = f"{len(nodes) - len(waiting)} of {len(nodes)} reachable nodes are released"
        return not waiting, line + (f"; waiting for {_names(waiting)}" if waiting else "")

    failure = "the budget is removed, but a node may still be capped"
    return bool(nodes) and run.confirm(check, failure, "see `esnode power status --gpus` there")


def _is_released(document: NodePowerStatus | None) -> bool:
    if document is None or document["currencies"] or not document["gate"]["is_open"]:
        return False
    is_capped = any(
        device["held_by"] in ("budget", None)
        and (device["limit_watts"] or 0) < (device["original_watts"] or 0)
        for device in document["devices"]
        if device["limit_watts"] is not None
    )
    return (
        not is_capped or document["state"] != NodePowerState.UNGOVERNED
    )  # the others write no limits


def _loses_last_budget(
    context: PowerContext, node: InventoryNode, removed: Collection[PowerDomainId]
) -> bool:
    domain_ids = [
        domain_id
        for domain_id, config in context.domain_configs.items()
        if domain_id == rack_domain_id(node.rack) or config.has_slot(node.node_id)
    ]
    is_member = node.state in CURRENT_MEMBER_STATES
    return is_member and bool(domain_ids) and all(key in removed for key in domain_ids)


def _names(nodes: Collection[InventoryNode]) -> str:
    return shortened_list(sorted(node.name for node in nodes), _NAMES_MAX)
