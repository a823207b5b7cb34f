"""Grades how reliably a rack's budget is enforced.

A budget has one *slot* for each load, with a *floor* that is always reserved for it. Grade A means
that every node has confirmed its cap and that the draw is metered. Grade B means that the caps
hold, but that a draw is estimated, a node is not reporting or cannot read its cap, or a rack inside
the budget has grade B. Grade C means that the rack is unprotected.

A slot of unknown state, or a machine without a slot, makes the rack unprotected.
"""

from collections.abc import Sequence
from typing import Literal

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.units import BudgetVersion

SILENT_SECONDS = 60.0
"""A node whose last report is older than this is listed as silent."""

SlotState = Literal["enforcing", "static", "proven_off", "missing"]
Grade = Literal["A", "B", "C"]


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotObservation:
    """The observed state of one rack slot."""

    slot: str
    node_id: NodeId | None
    """The assigned node; None for an empty slot or a load without an agent."""
    floor_watts: int | None
    """Watts charged even if the slot is empty; None if unspecified."""
    is_static: bool = False
    """Whether the floor is the load's maximum draw, so no cap is needed."""
    is_proven_off: bool = False
    """Confirmed by an outlet, a controller or an operator; never inferred from silence."""
    complied: BudgetVersion | None = None
    """The budget that the node last reported enforcing in this epoch; None before it settles."""
    row_age_seconds: float | None = None
    """The age of the node's last ledger report; None if there is none."""
    is_metered: bool = False
    """Whether the draw is measured rather than modelled."""
    is_unset: bool = False
    """The node reports being uncapped, which overrides `complied`."""
    is_unread: bool = False
    """The node reports that it cannot read its enforced cap."""
    is_silent: bool = False
    """The node has stopped reporting, even if for less than `SILENT_SECONDS`."""
    cap_watts: float | None = None
    """The cap that the node last reported, including the floor."""
    rack_grade: str | None = None
    """If the static load is a whole rack: the grade of its own budget, or empty if unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EnforcementStatus:
    """A rack's enforcement grade and the evidence for it."""

    grade: Grade
    """A: enforced and metered. B: enforced, modelled. C: unprotected."""
    states: tuple[tuple[str, SlotState], ...]
    """Sorted by slot name."""
    missing: tuple[str, ...]
    """Slots not known to be bounded, which make the rack unprotected."""
    outside: tuple[str, ...]
    """Machines without a slot, which also make the rack unprotected."""
    late: tuple[str, ...]
    """Slots still enforcing an older budget, which remains the effective bound."""
    silent: tuple[str, ...]
    """Slots with stale reports. Their caps persist, so they lower grade A only to B."""
    unread: tuple[str, ...]
    """Slots whose cap is no longer readable; graded like `silent`."""
    is_below_floors: bool
    """Whether the budget is less than the sum of the floors."""
    excess_watts: int = 0
    """How far the last reported caps are above what the budget lets them total."""


def slot_state(observation: SlotObservation) -> SlotState:
    """Classify a slot's enforcement state."""
    if observation.is_proven_off:
        return "proven_off"
    if observation.floor_watts is None or observation.rack_grade in ("", "C"):
        return "missing"
    if observation.is_static:
        return "static"
    if (
        observation.is_unset
        or observation.node_id is None
        or observation.complied is None
        or observation.row_age_seconds is None
    ):
        return "missing"
    return "enforcing"


def _charged_watts(observation: SlotObservation) -> float:
    """Return what a slot adds to the total of the caps: its reported cap, or else its floor."""
    if slot_state(observation) == "enforcing" and observation.cap_watts:
        return observation.cap_watts
    return observation.floor_watts or 0


def grade_enforcement(
    slots: Sequence[SlotObservation],
    newest: BudgetVersion | None,
    *,
    outside: Sequence[str] = (),
    is_rack_metered: bool = False,
    is_below_floors: bool = False,
    limit_watts: int | None = None,
) -> EnforcementStatus:
    """Grade a rack. `outside` lists its live machines that have no slot.

    A rack without slots, without a budget, with a budget below its floors or with caps above
    `limit_watts` is unprotected. Grade A needs a confirmed cap from every enforcing node, and a
    rack meter or each node's measurement.
    """
    ordered = sorted(slots, key=lambda observation: observation.slot)
    states = tuple((observation.slot, slot_state(observation)) for observation in ordered)
    missing = tuple(slot for slot, state in states if state == "missing")
    enforcing = [observation for observation in ordered if slot_state(observation) == "enforcing"]
    silent = tuple(
        observation.slot
        for observation in enforcing
        if observation.is_silent or (observation.row_age_seconds or 0.0) > SILENT_SECONDS
    )
    unread = tuple(observation.slot for observation in enforcing if observation.is_unread)
    caps_watts = sum(map(_charged_watts, ordered))
    excess_watts = 0 if limit_watts is None else max(0, round(caps_watts) - limit_watts)

    is_metered = is_rack_metered or all(observation.is_metered for observation in enforcing)
    contains_grade_b = any(observation.rack_grade == "B" for observation in ordered)
    grade: Grade
    if missing or outside or not states or newest is None or is_below_floors or excess_watts:
        grade = "C"
    elif silent or unread or not is_metered or contains_grade_b:
        grade = "B"
    else:
        grade = "A"
    return EnforcementStatus(
        grade=grade,
        states=states,
        missing=missing,
        outside=tuple(sorted(outside)),
        late=tuple(
            observation.slot
            for observation in enforcing
            if newest is not None
            and observation.complied is not None
            and newest.replaces(observation.complied)
        ),
        silent=silent,
        unread=unread,
        is_below_floors=is_below_floors,
        excess_watts=excess_watts,
    )
