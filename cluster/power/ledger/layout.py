"""The slots and margin of a rack, including changes that are not committed yet.

A budget has one *slot* for each load, with a *floor* that is always reserved for that load. The
*margin* is a part of the budget that is never allocated. What remains are the *shared watts*.

A node's cap is its floor plus its part of the shared watts. Nodes learn of a change at different
times, so no single record may raise one of the two and lower the other. A change takes two records:

1. Prepare. The budget is charged the larger of the old and new value, and a node may use only the
   smaller. Caps can only fall. Each node acknowledges when its hardware has settled.
2. Commit, signed after every node has acknowledged. The new values apply. Caps can only rise.

Cancelling restores the old values, which also only raises caps, and needs no acknowledgement.
"""

from collections.abc import Mapping
from dataclasses import field

from cluster.base.structs import dataclass, replace
from cluster.power.ledger.claims import claimant_of
from cluster.power.ledger.commands import MILLION, ChangePrepared, Slot
from cluster.power.ledger.portions import NO_PORTIONS, Portions

_NAMES_MAX = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """Committed slots and margin, and the pending changes to them."""

    margin_ppm: int
    slots: tuple[Slot, ...]
    pending: Mapping[str, ChangePrepared] = field(default_factory=dict)
    """By change ID. There are several only if operators signed concurrently."""
    portions: Portions = field(default=NO_PORTIONS, repr=False)
    """How a circuit counts its nodes. Its floors are the same portions of the nodes' floors."""

    @property
    def charged_margin_ppm(self) -> int:
        """The largest of the committed and pending margins."""
        return max([self.margin_ppm, *(change.margin_ppm or 0 for change in self.pending.values())])

    @property
    def charged_watts(self) -> int:
        """All floors and static loads, each at the largest of its committed and pending values."""
        return sum(max(floors) for floors in self._floors().values())

    @property
    def pending_removals(self) -> frozenset[str]:
        """The names that pending changes remove."""
        return frozenset(name for change in self.pending.values() for name in change.removed)

    @property
    def usable_slots(self) -> tuple[Slot, ...]:
        """The committed slots, each at the smallest of its committed and pending floors."""
        if not self.pending:
            return self.slots
        floors = self._floors()
        return tuple(replace(slot, floor_watts=min(floors[slot.name])) for slot in self.slots)

    @property
    def lowest_budget_watts(self) -> int:
        """The smallest budget that covers margin, floors and static loads."""
        usable_ppm = MILLION - self.charged_margin_ppm
        return (self.charged_watts * MILLION + usable_ppm - 1) // usable_ppm  # rounded up

    def spare_watts(self, budget_watts: int) -> int:
        """The budget minus margin, floors and static loads; negative if it is too small."""
        return budget_watts * (MILLION - self.charged_margin_ppm) // MILLION - self.charged_watts

    def shared_watts(self, budget_watts: int) -> int:
        """The watts that nodes divide among themselves."""
        return max(0, self.spare_watts(budget_watts))

    def slot(self, name: str) -> Slot | None:
        """The committed slot with this name."""
        return next((slot for slot in self.slots if slot.name == name), None)

    def applying(self, change: ChangePrepared) -> Layout:
        """The layout with the values of a change. An existing slot keeps its node and its kind."""
        slots = {slot.name: slot for slot in self.slots if slot.name not in change.removed}
        for slot in change.slots:
            slots[slot.name] = replace(slots.get(slot.name, slot), floor_watts=slot.floor_watts)
        margin_ppm = self.margin_ppm if change.margin_ppm is None else change.margin_ppm
        return replace(self, margin_ppm=margin_ppm, slots=tuple(slots.values()))

    def _floors(self) -> dict[str, list[int]]:
        """Return each slot's committed and pending floors, by slot name."""
        floors = {slot.name: [slot.floor_watts] for slot in self.slots}
        for change in self.pending.values():
            for slot in change.slots:
                floors.setdefault(slot.name, []).append(slot.floor_watts)
        return floors


def change_text(change: ChangePrepared) -> str:
    """Describe a change to a rack's slots or margin in a few words."""
    if (claimant := claimant_of(change)) is not None:
        return f"claim slot {change.slots[0].name} for node {claimant.short}"
    parts = [
        f"slot {slot.name}, {'static load' if slot.is_static else 'floor'} {slot.floor_watts:,} W"
        for slot in change.slots
    ]
    parts += [f"remove slot {name}" for name in change.removed[:_NAMES_MAX]]
    if len(change.removed) > _NAMES_MAX:
        parts.append(f"remove {len(change.removed) - _NAMES_MAX} more")
    if change.margin_ppm is not None:
        parts.append(f"margin {change.margin_ppm / 10_000:g}%")
    return "; ".join(parts)
