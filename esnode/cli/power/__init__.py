"""`esnode power`: the list of its commands. Each one's code is loaded when it is called."""

import click

from esnode.cli.shared.lazy import LazyCommands

COMMANDS = {
    "status": "esnode.cli.power.status:status",
    "genesis": "esnode.cli.power.genesis:genesis",
    "budget": "esnode.cli.power.budget:budget",
    "join": "esnode.cli.power.members:join",
    "retire": "esnode.cli.power.members:retire",
    "slot": "esnode.cli.power.layout:slot",
    "margin": "esnode.cli.power.layout:margin",
    "cancel": "esnode.cli.power.layout:cancel",
    "explain": "esnode.cli.power.explain:explain",
    "gate": "esnode.cli.power.gate:gate",
}
"""Where each command lives."""

SUMMARIES = {
    "status": "Show budget, caps, draw and slots of this agent's rack.",
    "genesis": "Put a rack under a budget: slots, floors, who begins with what.",
    "budget": "Create or change the power budget of a rack.",
    "join": "Add a node to its rack's budget, creating the slot if needed.",
    "retire": "Give the watts of a machine that is off to the others.",
    "slot": "Add, change or remove slots and static loads on a live rack.",
    "margin": "Change the safety margin of a rack's budget.",
    "cancel": "Cancel a pending slot or margin change and restore the caps.",
    "explain": "Say why the cap of a node is what it is.",
    "gate": "Wait until this machine may start work: for units and prologs.",
}


@click.group(cls=LazyCommands, places=COMMANDS, summaries=SUMMARIES)
def power() -> None:
    """Keep a rack below its power budget; see and change how.

    There is no controller. An operator signs the budget. Each node holds a share of it, caps its
    hardware to that share, and trades with its peers as load changes. A failed node keeps its cap.

    \b
    On a cluster node that has the operator's key:
      esnode power budget set r01 48kW    preview, then create or change the budget
      esnode power status --watch         the budget is enforced at grade A or B
    When the rack changes:
      esnode power join gpu-17 --slot u17
      esnode power slot add r01 switch --static 400W
      esnode power retire gpu-07 --powered-off --replace-with gpu-17
    At each start of a machine, before any work:
      esnode power gate

    Exit codes: 0 protected or done, 1 unprotected or refused, 2 wrong usage, 3 agent not reachable,
    4 not allowed.
    """
