"""Decides the order in which the records of a budget are signed.

Each record takes effect on its own, and a command can be interrupted after any of them. So every
prefix of the order must be safe: a bound is added or tightened before a budget relies on it, and is
removed only after no budget needs it.

`power budget set`, `power site apply`, `power reconcile` and the library each find the records that
are missing, and give each a `Stage`. None of them has an order of its own.
"""

from collections.abc import Iterable
from enum import IntEnum, auto

from cluster.power.ledger.fallback import Fallback


class Stage(IntEnum):
    """The positions in the order, from first to last.

    A change of a single domain has one `BUDGET`, and so waits for no other rack. A site file moves
    watts between domains, so its budgets are spread over the stages from `CREATE_RACK` to `LATE`.
    """

    BREAKER = auto()
    """The wiring that is stated with a single budget, so that the agents can check that budget."""
    FALLBACK = auto()
    """A new or changed fallback, so that no node applies a higher budget without it."""
    ANNOUNCE = auto()
    """The notice that a new rack's wiring will follow, so that the rack is not shown as healthy."""
    BUDGET = auto()
    """The budget or the slots of a single domain."""

    CREATE_RACK = auto()
    LOWER = auto()
    SLOTS = auto()
    """New floors and static loads, which must fit the budgets from before any raise."""
    CREATE_DOMAIN = auto()
    """New domains above racks, new circuits, and a site file's wiring unless that has to wait."""
    METERS = auto()
    DIVIDE = auto()
    """A divided domain is declared once its parts fit, and before any of them is raised."""
    RAISE = auto()
    ADD_RACKS = auto()
    """After the raises, because the new racks' floors may need them."""
    FIXED_RACK = auto()
    REMOVE_RACKS = auto()
    """A rack leaves a domain once its new domains hold, so it is never outside both."""
    REMOVE = auto()

    LATE = auto()
    """What had to wait for the changes above.

    These are the removal of a fallback, a cut that needed a rack's floors to go, and the raise of a
    fixed rack, whose static load had to rise or go first.
    """
    END_CUT = auto()
    CIRCUITS = auto()
    """The circuits of a single domain, which are derived from its signed wiring and its slots."""


def fallback_stage(fallback: Fallback | None) -> Stage:
    """Return the stage at which a domain gets this fallback or, for None, loses its fallback."""
    return Stage.LATE if fallback is None else Stage.FALLBACK


def in_order[Step](steps: Iterable[tuple[Stage, Step]]) -> list[Step]:
    """Return the steps in the order in which to sign them. Those of one stage keep their order."""
    return [step for _, step in sorted(steps, key=lambda staged: staged[0])]
