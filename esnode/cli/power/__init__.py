"""The `esnode power` command group."""

import click

from esnode.cli.shared.lazy import LazyCommands

COMMANDS = {
    "status": "esnode.cli.power.status:status",
    "create": "esnode.cli.power.genesis:genesis",
    "genesis": "esnode.cli.power.genesis:genesis",
    "budget": "esnode.cli.power.budget:budget",
    "limit": "esnode.cli.power.limit:limit",
    "site": "esnode.cli.power.site:site",
    "join": "esnode.cli.power.members:join",
    "retire": "esnode.cli.power.members:retire",
    "reset": "esnode.cli.power.reset:reset",
    "slot": "esnode.cli.power.layout:slot",
    "margin": "esnode.cli.power.layout:margin",
    "cancel": "esnode.cli.power.layout:cancel",
    "reconcile": "esnode.cli.power.reconcile:reconcile",
    "capacity": "esnode.cli.power.capacity.command:capacity",
    "explain": "esnode.cli.power.explain:explain",
    "meter": "esnode.cli.power.meter:meter",
    "gate": "esnode.cli.power.gate:gate",
    "calibrate": "esnode.cli.power.calibrate:calibrate",
}

SUMMARIES = {
    "status": "Show budget, caps, draw and slots of a rack.",
    "create": "Create a rack budget with custom slots, floors and shares.",
    "genesis": "Alias for create.",
    "budget": "Create, change or remove the power budget of a rack.",
    "limit": "Lower rack budgets for a while: a grid event, a tariff, a UPS on battery.",
    "site": "Keep the budgets of all racks, rows and feeds in one file.",
    "join": "Add a node to its rack's budget, creating the slot if needed.",
    "retire": "Decommission a powered-off node and redistribute its power.",
    "reset": "Give a rack new ledgers, after its nodes were quarantined or lost.",
    "slot": "Change slots and static loads, or cancel a pending change.",
    "margin": "Change the safety margin of a rack's budget.",
    "cancel": "Cancel a pending slot or margin change and restore the caps.",
    "reconcile": "Keep budgets and slots as a file declares them.",
    "capacity": "Predict speed and total work with more nodes or another budget.",
    "explain": "Explain a node's power cap.",
    "meter": "Check the power meters and sensors of the [[drivers]] tables.",
    "gate": "Wait until the power cap allows workloads to start.",
    "calibrate": "Measure this node's floor, settle time and non-GPU draw.",
}

_SECTIONS = {
    "Inspect": ("status", "explain", "capacity"),
    "Set the power": ("budget", "limit", "site", "create", "reconcile"),
    "Change the rack": ("join", "slot", "margin", "retire", "reset"),
    "On each node": ("gate", "calibrate", "meter"),
}

_REPLACED = {
    "genesis": "esnode power create",
    "cancel": "esnode power slot cancel",
}


@click.group(
    cls=LazyCommands,
    places=COMMANDS,
    summaries=SUMMARIES,
    sections=_SECTIONS,
    advanced=("create", "reconcile", "retire"),
    replaced=_REPLACED,
)
def power() -> None:
    """Manage rack power budgets.

    There is no controller. An operator signs the budget. Each node holds a share of it, caps its
    hardware to that share, and trades with its peers as load changes. A failed node keeps its cap.

    \b
    On a cluster node that has the operator's key:
      esnode power budget set r01 48kW    preview, then create or change the budget
      esnode power status --watch         the budget is enforced at grade A or B
    When the rack changes:
      esnode power join gpu-17 --slot u17
      esnode power slot add r01 switch --static 400W
      esnode cluster recover gpu-07 --powered-off --replace-with gpu-17
    At each start of a machine, before any work:
      esnode power gate

    Exit codes: 0 enforced or success, 1 not enforced or rejected, 2 usage error, 3 agent
    unreachable, 4 permission denied.
    """
