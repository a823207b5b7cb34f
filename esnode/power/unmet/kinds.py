"""The meaning and the remedy of each kind of unmet condition.

esnode guarantees that a rack's power caps stay within its budget, but only under conditions, such
as that every agent can set its GPUs' limits. `TRAITS` has the text that the status, previews and
alerts show for each condition that a rack does not meet.
"""

from enum import Enum, auto
from typing import NamedTuple

from cluster.status.unmet import UnmetKind
from esnode.model.releases import OLDEST_SUPPORTED_VERSION


class Effect(Enum):
    """What an unmet condition does under a budget."""

    BLOCKS_WORK = auto()
    """The budget is not enforced, and the node lets no work start."""
    VOIDS_GUARANTEE = auto()
    """The budget is not enforced."""
    EXPOSES_BREAKER = auto()
    """The budget may be enforced, but it does not keep the draw within a breaker's rating."""
    NEEDS_REPAIR = auto()
    """The budget holds, but hardware has failed."""
    RISK = auto()
    """The budget holds until something else happens."""


class Traits(NamedTuple):
    """What all conditions of one kind have in common. A remedy may name `{rack}` and `{node}`."""

    effect: Effect
    problem: str
    remedy: str
    has_own_alert: bool = False
    """Whether `esnode cluster alerts` reports it under another code."""


_REQUIRE_BUDGET = "`esnode config set power_budget_racks={rack}` there, and restart the agent."
_RAISE_FLOOR = (
    "Run the `esnode power slot set` command that `esnode power explain {node}` prints, or measure "
    "the node's reserve with `esnode power calibrate`."
)
TRAITS: dict[str, Traits] = {
    UnmetKind.KEY_CONTESTED: Traits(
        Effect.BLOCKS_WORK,
        "another machine uses the node's key, and its draw is not counted, so a budget holds both "
        "at their floors, and no job starts",
        "Stop one of the two agents, then have it leave and join again with a token.",
        has_own_alert=True,
    ),
    UnmetKind.CANNOT_ENFORCE: Traits(
        Effect.BLOCKS_WORK,
        "the agent cannot set power limits, so no job starts under a budget",
        "Fix the cause that `esnode power status` names there, or count the node as a static load.",
    ),
    UnmetKind.DISKLESS: Traits(
        Effect.BLOCKS_WORK,
        "state_dir does not survive a reboot, so the node cannot enforce a budget, and starts no "
        "job outside shadow mode",
        "Move state_dir to persistent storage, or count the node as a static load.",
    ),
    UnmetKind.LIMITS_OVERRIDDEN: Traits(
        Effect.VOIDS_GUARANTEE,
        "another program keeps raising GPU limits above the node's cap",
        "The agent undoes each raise, but the draw can exceed the budget until it has. Stop that "
        "program, which may be a Slurm prolog or a power agent.",
    ),
    UnmetKind.LIMITS_CONTESTED: Traits(
        Effect.RISK,
        "another program keeps raising GPU limits, so the node keeps watts for those raises even "
        "while it is idle, and jobs on other nodes can run slower",
        "Stop that program, which may be a Slurm prolog or a power agent.",
    ),
    UnmetKind.GPU_UNBOUNDED: Traits(
        Effect.BLOCKS_WORK,
        "a GPU's draw cannot be bounded, so a budget holds the other GPUs at their lowest limits, "
        "and no job starts",
        "If a GPU was removed on purpose, run `esnode node accept-gpus` on its node. For a card "
        "without power limits, set power_rest_watts to the node's reserve plus that card's "
        "maximum draw, and restart the agent. Otherwise repair the GPU or its driver.",
    ),
    UnmetKind.GPU_LOST: Traits(
        Effect.NEEDS_REPAIR,
        "a GPU does not answer, so it counts at its maximum, and no cut can lower it",
        "Reset or repair the GPU; `esnode gpus` there names the fault.",
    ),
    UnmetKind.PERSISTENCE_OFF: Traits(
        Effect.VOIDS_GUARANTEE,
        "persistence mode is off, so the GPUs can lose their limits, and a budget does not count "
        "as enforced",
        "The agent could not turn it on. Run `nvidia-smi -pm 1` as root, also at every boot.",
    ),
    UnmetKind.LEDGER_UNUSABLE: Traits(
        Effect.BLOCKS_WORK,
        "the power ledger is unusable, so the node keeps its lowest limits, and no job starts",
        "Follow the advice of `esnode power status` there.",
    ),
    UnmetKind.NO_SLOT: Traits(
        Effect.VOIDS_GUARANTEE,
        "not included in the budget, so no job starts there",
        "Run `esnode power join {node}`. For a reimaged node, run `esnode cluster "
        "recover {node} --powered-off` instead. For a replaced or renamed one, name the old "
        "node in that command, and add `--replace-with {node}`.",
        has_own_alert=True,
    ),
    UnmetKind.ABOVE_STATIC_SLOT: Traits(
        Effect.EXPOSES_BREAKER,
        "the node draws more than its static slot, so the rack can exceed its budget",
        "Raise the slot with `esnode power slot set {rack} SLOT --static WATTS`. An enforcing "
        "agent caps the node at the slot's watts, as far as its lowest limits allow.",
    ),
    UnmetKind.FLOOR_TOO_LOW: Traits(
        Effect.RISK,
        "the slot's floor is below what the node can draw at its lowest limits",
        "Raise it with `esnode power slot set {rack} SLOT --floor WATTS`; `esnode power explain "
        "{node}` gives the figure.",
    ),
    UnmetKind.FORGETS_BUDGET: Traits(
        Effect.RISK,
        "would start uncapped after losing its state directory, because the agent cannot keep "
        "its budget marker",
        f"Run {_REQUIRE_BUDGET}",
    ),
    UnmetKind.OLDER_AGENT: Traits(
        Effect.RISK,
        f"the agent is older than {OLDEST_SUPPORTED_VERSION}, so it gets no jobs, its peers count "
        "it at its cap, and no budget can be created, raised or rearranged",
        "Upgrade the agent.",
    ),
    UnmetKind.BUDGET_RACKS_MISMATCH: Traits(
        Effect.RISK,
        "power_budget_racks is set, but does not name this rack",
        f"Run {_REQUIRE_BUDGET}",
    ),
    UnmetKind.OUTSIDE_CIRCUIT: Traits(
        Effect.BLOCKS_WORK,
        "not included in the budget of its phase, bank or line, so no job starts there",
        "List the node under its phase or bank in the site file, and run `esnode power site apply "
        "FILE`.",
    ),
    UnmetKind.PHASES_UNSTATED: Traits(
        Effect.EXPOSES_BREAKER,
        "the wiring is not stated, so moving watts between nodes can overload one phase",
        "Add --cords, such as --cords 4+2, to `esnode power budget set {rack} --breaker ...`, or "
        "state `cords` or each node's `plugs` in the site file.",
    ),
    UnmetKind.BANKS_UNSTATED: Traits(
        Effect.EXPOSES_BREAKER,
        "the PDU's bank breakers are not stated, so they are not protected",
        "Add --banks, such as --banks 6x20A or --banks none, to `esnode power budget set {rack} "
        "--breaker ...`, or state `banks` in the site file.",
    ),
    UnmetKind.LINES_UNSTATED: Traits(
        Effect.EXPOSES_BREAKER,
        "the rack's connection to its busway is not stated, so one line can be overloaded",
        "In the site file, state the rack's breaker, its cords and the busway's lines that it is "
        'on, such as lines = "L2, L3, L1".',
    ),
    UnmetKind.CIRCUIT_UNBOUNDED: Traits(
        Effect.EXPOSES_BREAKER,
        "no budget keeps a phase, bank or busway line within its rating",
        "Run `esnode power site apply` with the site file, or with the output of `esnode power "
        "site export`.",
    ),
    UnmetKind.CHANGE_INCOMPLETE: Traits(
        Effect.EXPOSES_BREAKER,
        "a change of the budgets has begun and not ended, so some may be missing",
        "Unless its command is still running, run that command again.",
    ),
    UnmetKind.SUPPLIES_FAILED: Traits(
        Effect.EXPOSES_BREAKER,
        "more power supplies have failed than the wiring allows, so the others can overload a "
        "phase or bank, and the node may be slowed to prevent that",
        "Repair the supplies, or drain the node. To allow more failures, state more spare cords, "
        "such as 4+2.",
    ),
    UnmetKind.WIRING_MISMATCH: Traits(
        Effect.EXPOSES_BREAKER,
        "a PDU's currents contradict the stated wiring, so its breakers may not be protected",
        "Trace the cords on that circuit, and move the wrong one or correct the site file.",
        has_own_alert=True,
    ),
    UnmetKind.PDU_MISMATCH: Traits(
        Effect.EXPOSES_BREAKER,
        "a PDU reports lower ratings or other phases than are recorded, so it can be overloaded",
        "State the PDU's own figures in the site file, or with `esnode power budget set {rack} "
        "--breaker ...`. `esnode power meter test` there shows them.",
    ),
    UnmetKind.PDU_LOSS_UNCOVERED: Traits(
        Effect.EXPOSES_BREAKER,
        "the budget does not allow for the loss of one PDU, so the other breakers can then trip",
        "Run `esnode power site apply` with the site file again, or repeat `esnode power budget "
        "set {rack} --breaker ... --pdus N --cords ...`, with `--peak breaker` if the rack has a "
        "peak. That lowers the budget.",
    ),
    UnmetKind.WIRING_UNUSUAL: Traits(
        Effect.RISK,
        "the stated wiring looks mistaken, so a budget may be above what its breaker carries",
        "Check it, and correct the site file or the options of `esnode power budget set`.",
    ),
    UnmetKind.ABOVE_RATING: Traits(
        Effect.EXPOSES_BREAKER,
        "a budget or peak is above the rating of its recorded breaker, which can therefore trip",
        "Lower it. If the breaker was replaced, record the new one in the site file, or with "
        "`esnode power budget set {rack} --breaker ...`.",
    ),
    UnmetKind.UNLISTED_NODE: Traits(
        Effect.RISK,
        "on no listed phase or bank, so each of them counts the node, which leaves less for the "
        "others",
        "Add the node to the wiring in the site file, and run `esnode power site apply`.",
    ),
    UnmetKind.RESERVE_TOO_LOW: Traits(
        Effect.RISK,
        "unless its meter is late or noisy, fans, CPUs and other parts draw more than is set "
        "aside for them, and the node may exceed its cap until the agent has confirmed that",
        "If this happens while the node is idle or steadily busy, raise power_rest_watts there, or "
        "run `esnode power calibrate -- LOAD_COMMAND`.",
    ),
    UnmetKind.CPUS_UNCAPPED: Traits(
        Effect.EXPOSES_BREAKER,
        "its CPUs accept no power limit, and its slot's floor has no room for them, so busy CPUs "
        "can take the rack above its budget",
        _RAISE_FLOOR,
    ),
    UnmetKind.FLOOR_OUTDATED: Traits(
        Effect.EXPOSES_BREAKER,
        "its slot's floor has no room for the fans that GPUs above 700 W need, so busy GPUs can "
        "take the rack above its budget",
        _RAISE_FLOOR,
    ),
    UnmetKind.NODE_SILENT: Traits(
        Effect.EXPOSES_BREAKER,
        "a node has been silent for over a minute, so its machine may have been reinstalled, and "
        "may run without a cap",
        "Start its agent. If the machine is off or was reinstalled, run `esnode cluster recover "
        "{node}`. With power_budget_racks, a reinstalled node stays capped.",
    ),
    UnmetKind.CLOCK_OFFSET: Traits(
        Effect.RISK,
        "the node's clock disagrees with the cluster, so temporary limits can start early or late "
        "there, and end late",
        "Correct the clock; `timedatectl` shows whether it is synchronized.",
        has_own_alert=True,
    ),
    UnmetKind.NODE_METER: Traits(
        Effect.RISK,
        "a meter is unusable, so the peak may gain less",
        "Run `esnode diagnostics` there, or `esnode power meter test` for a configured meter.",
        has_own_alert=True,
    ),
    UnmetKind.RACK_METER: Traits(
        Effect.RISK,
        "the rack's meter gives no total, so a load that the budget does not list can go unnoticed",
        "Run `esnode power meter test` on a node that reads the meter.",
    ),
}


def weakens_protection(kind: str) -> bool:
    """Whether a fault of this kind leaves a budget or breaker unprotected. An unknown kind may."""
    return kind not in TRAITS or TRAITS[kind].effect is not Effect.NEEDS_REPAIR
