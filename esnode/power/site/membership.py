"""The slots of a domain above racks while its racks change, and afterwards.

A *member* rack appears in the domain with all of its slots. A *fixed* rack, which only an earlier
release can have stored, appears as one *static load* of constant size.
"""

from collections.abc import Collection, Mapping

from cluster.base.structs import dataclass, replace
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import nested_slot_name
from esnode.power.budgets.nested_domains import fixed_slot


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """A domain's slots during and after a change. Racks are added before any leave, so `interim`
    has the slots of both.
    """

    interim: Layout
    final: Layout
    fixed: Mapping[str, int]
    """The racks that will count as static loads, with their watts."""
    leaving: tuple[str, ...]


def plan_membership(
    present: Layout,
    slot_names: Mapping[str, Collection[str]],
    counted: Mapping[str, int],
    *,
    members: Mapping[str, Layout],
    fixed: Mapping[str, int],
) -> Membership:
    """Compare a domain's racks with the `members` and `fixed` racks that it should have.

    `slot_names` has the present slots of each member, and `counted` the present fixed racks.
    """
    slots = {slot.name: slot for slot in present.slots}
    for rack, layout in members.items():
        if rack in slot_names:
            continue  # already a member
        for slot in layout.slots:
            name = nested_slot_name(rack, slot.name)
            slots[name] = replace(slot, name=name)

    final = dict(slots)
    for rack in counted:
        del final[rack_domain_id(rack)]
    for rack, watts in fixed.items():
        # While the racks change, a fixed rack counts at the higher of its two budgets.
        slots[rack_domain_id(rack)] = fixed_slot(rack, max(watts, counted[rack]))
        final[rack_domain_id(rack)] = fixed_slot(rack, watts)
    leaving = sorted({*slot_names, *counted} - {*members, *fixed})
    for rack in leaving:
        for name in slot_names.get(rack, ()):
            del final[name]
    return Membership(
        interim=replace(present, slots=tuple(slots.values())),
        final=replace(present, slots=tuple(final.values()), pending={}),
        fixed=fixed,
        leaving=tuple(leaving),
    )
