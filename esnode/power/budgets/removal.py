"""Validates the removal of a power budget.

Once a budget is removed, each node restores its *original* limits: those that its GPUs had before
the agent capped them. The warnings say how much the rack can then draw. A removal is signed as a
budget of `WATTS_MAX`.
"""

from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import BudgetSet
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import WATTS_MAX
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.model.documents.power import NodePowerStatus
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import check_no_pending_change


def plan_removal(
    config: DomainConfig,
    *,
    machines: Sequence[InventoryNode],
    settles: tuple[bytes, ...],
    documents: Mapping[NodeId, NodePowerStatus] | None = None,
) -> tuple[BudgetSet, list[str]]:
    """Return the command and its warnings.

    `documents` are the nodes' power documents. A node without one counts at its maximum.

    Raises:
        PowerCommandError: a change is pending.
    """
    check_no_pending_change(config)
    nodes = [node for node in machines if node.node_id in config.holders]
    documents = documents or {}
    highest = [
        node.highest_watts - _withheld_watts(documents.get(node.node_id))
        for node in nodes
        if node.highest_watts
    ]
    is_known = len(highest) == len(config.holders)
    draw_text = f": its nodes can draw {watts_text(round(sum(highest)))}" if is_known else ""
    notes = [
        f"this budget and its temporary limits no longer protect {config.domain_id}{draw_text}"
    ]
    has_site_limits = {
        node_id: _has_site_limits(document) for node_id, document in documents.items()
    }
    if names := [node.name for node in nodes if has_site_limits.get(node.node_id) is False]:
        notes.append(
            f"no site limit to restore on {shortened_list(names)}: GPUs return to the vendor's "
            "default. If static caps must protect the rack, set them there first"
        )
    if silent := [node.name for node in nodes if not node.is_reporting]:
        notes.append(f"{', '.join(silent)}: not reporting; the cap stays until the node returns")
    return BudgetSet(domain_id=config.domain_id, budget_watts=WATTS_MAX, settles=settles), notes


def _withheld_watts(document: NodePowerStatus | None) -> float:
    """Return how far below its maximum a node stays under its original limits.

    The supplies' losses on those watts are left out, which errs on the high side.
    """
    return float(
        sum(
            max(0, device["maximum_watts"] - original_watts)
            for device in (document.get("devices", ()) if document else ())
            if (original_watts := device.get("original_watts")) and device["kind"] == "gpu"
        )
    )


def _has_site_limits(document: NodePowerStatus) -> bool:
    """Whether every GPU's original limit is below the vendor's default."""
    for device in document.get("devices", ()):
        if device["kind"] != "gpu":
            continue
        original_watts = device.get("original_watts") or 0
        if original_watts <= 0:
            return False
        if original_watts >= (device.get("default_watts") or device["maximum_watts"]):
            return False
    return True
