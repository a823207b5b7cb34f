"""The preview of `esnode power site plan` and `apply`.

Each step of a site plan is shown with the nodes that must acknowledge it, and with the predicted
slowdown of their present load before and after the plan.
"""

from typing import TYPE_CHECKING

from esnode.base.inputs.errors import shortened_list
from esnode.base.text import UNKNOWN
from esnode.cli.shared.text import fitted, progress_line
from esnode.client import AgentEndpoint
from esnode.model.documents.power import SitePlanDocument, SiteStep
from esnode.power.site.changes import SiteChange
from esnode.sdk.forecast.demand import power_documents, read_demand, read_present_load
from esnode.sdk.power.unmet import planned_conditions, preview_lines, slot_floors
from esnode.sdk.previews.site_advice import budget_advice
from esnode.sdk.previews.site_slowdowns import SiteSlowdowns
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.text import table

if TYPE_CHECKING:
    from esnode.sdk.power.site import SitePlan

_NAMES_MAX = 6
_BATCH = 64
"""The number of nodes that are read between two progress reports."""


def plan_document(
    socket: AgentEndpoint, plan: SitePlan, *, is_reviewed: bool = True
) -> SitePlanDocument:
    """Describe each step of the plan, with its predicted slowdown at the present load.

    The prediction takes one request for each node. A plan that concerns more than `_BATCH` nodes
    therefore gets none, unless `is_reviewed` is set.
    """
    machines = {node.node_id: node for node in plan.context.machines}
    slowdowns = SiteSlowdowns(plan)
    nodes_to_read = [node for node_id, node in machines.items() if node_id in slowdowns.node_ids]
    if not is_reviewed and len(nodes_to_read) > _BATCH:
        nodes_to_read = []
    readings = slowdowns.readings
    # The nodes' records must be read together, which a large site's would take too long for.
    read = read_present_load if len(nodes_to_read) <= _BATCH else read_demand
    with progress_line() as show:
        for start in range(0, len(nodes_to_read), _BATCH):
            show(f"reading the demand of nodes: {start:,} of {len(nodes_to_read):,}")
            readings |= read(socket, socket, nodes_to_read[start : start + _BATCH])

    def step(line: str, change: SiteChange) -> SiteStep:
        """Describe one change. Only a change that sets a budget gets a slowdown."""
        slots = () if change.layout is None else change.layout.slots
        nodes = [machines[slot.node_id] for slot in slots if slot.node_id in machines]
        before = after = None
        if readings and change.layout is not None and change.after is not None:
            before, after = slowdowns.of(change.layout)
        return {
            "action": change.action.name.lower().replace("_", "-"),
            "domain": change.domain_id,
            "line": line,
            "budget_watts": change.after and change.after.watts,
            "peak_watts": change.after and change.after.peak_watts,
            "nodes": [node.name for node in nodes],
            "unreachable_nodes": [node.name for node in nodes if not node.is_reporting],
            "slowdown_before_ratio": before,
            "slowdown_ratio": after,
        }

    floors = {
        node_id: watts
        for change in plan.changes
        if change.layout
        for node_id, watts in slot_floors(change.layout).items()
    }
    unmet = planned_conditions(floors, power_documents(readings))
    return {
        "schema": "esnode.site_plan/1",
        "steps": list(map(step, plan.steps, plan.changes, strict=False)),
        "warnings": [*plan.warnings, *preview_lines(unmet)],
        "advice": budget_advice(plan, slowdowns),
    }


def render_plan(document: SitePlanDocument) -> str:
    """Render the steps in order, then the warnings."""
    steps = document["steps"]
    lines = ["Nothing to change."]
    if steps:
        rows = [
            [str(number), cell_text(step["line"]), _acknowledgers(step), _slowdown(step)]
            for number, step in enumerate(steps, 1)
        ]
        lines = [table(["STEP", "CHANGE", "ACKNOWLEDGED BY", "SLOWDOWN"], rows)]
    is_predicted = any(step["slowdown_ratio"] is not None for step in steps)
    if is_predicted:
        lines.append("SLOWDOWN is predicted for the present load, under all planned budgets.")
    lines += (fitted(line, indent=2) for line in document.get("advice", ()))
    if unreachable := sorted({name for step in steps for name in step["unreachable_nodes"]}):
        lines.append(
            f"! not reachable: {shortened_list(unreachable, _NAMES_MAX)}. The other nodes lower "
            "their caps to compensate"
        )
        if is_predicted:
            lines.append(
                "! SLOWDOWN assumes that the unreachable nodes are back. Until then their watts "
                "stay reserved, and work can be much slower than shown"
            )
    return "\n".join([*lines, *(f"! {line}" for line in document["warnings"])])


def _acknowledgers(step: SiteStep) -> str:
    names = step["nodes"]
    return (", ".join(names) if len(names) <= 2 else f"{len(names)} nodes") or UNKNOWN


def _slowdown(step: SiteStep) -> str:
    before, after = (
        UNKNOWN if ratio is None else f"{100 * ratio:.0f}%"
        for ratio in (step["slowdown_before_ratio"], step["slowdown_ratio"])
    )
    return after if before in (after, UNKNOWN) else f"{after} (was {before})"
