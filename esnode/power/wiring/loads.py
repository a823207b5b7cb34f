"""Lists everything that can draw power in a rack: nodes, static loads and reservations."""

from collections.abc import Callable

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.ledger.layout import Layout
from esnode.power.wiring.model import Wiring


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """A node, a static load, or a node that is yet to be installed."""

    rack: str
    name: str
    """For messages, and for the load's slot in a circuit."""
    names: tuple[str, ...]
    """The names under which the wiring may list the load; none for an empty slot."""
    floor_watts: int
    node_id: NodeId | None = None
    is_static: bool = False

    @property
    def is_capped_node(self) -> bool:
        """Whether the load holds shares in the circuits that count it."""
        return self.node_id is not None and not self.is_static

    @property
    def is_equipment(self) -> bool:
        """Whether the load is no server, and so has other cords than the rack's nodes."""
        return self.is_static and self.node_id is None

    @property
    def is_absent(self) -> bool:
        """Whether only the wiring knows this name: a future node, or a typo."""
        return bool(self.names) and self.node_id is None and not self.is_static


def rack_loads(
    rack: str,
    wiring: Wiring,
    layout: Layout,
    name_of: Callable[[NodeId], str],
    absent_floor_of: Callable[[str], int | None] = lambda name: None,
) -> list[Load]:
    """Return the loads of a rack whose layout has each slot's present node.

    A node draws power as soon as it is plugged in, long before it can join a budget. So a listed
    name without a slot is a load too, and so is an empty slot. Each such name stands for one empty
    slot; the wiring does not say where the nodes of the others will be plugged in.
    `absent_floor_of` may know the floor of such a name, which is otherwise the rack's largest.
    """
    loads: list[Load] = []
    empty: list[Load] = []
    for slot in layout.slots:
        names = [slot.name] if slot.is_static else []
        if slot.node_id is not None:
            names.append(name_of(slot.node_id))
        load = Load(
            rack=rack,
            name=names[0] if names else f"slot {slot.name}",
            names=tuple(names),
            floor_watts=slot.floor_watts,
            node_id=slot.node_id,
            is_static=slot.is_static,
        )
        (loads if names else empty).append(load)

    present = {name.casefold() for load in loads for name in load.names}
    absent = [name for name in wiring.listed_names if name not in present]
    largest_watts = max(
        (slot.floor_watts for slot in layout.slots if not slot.is_static), default=0
    )
    loads += (
        Load(
            rack=rack, name=name, names=(name,), floor_watts=absent_floor_of(name) or largest_watts
        )
        for name in absent
    )
    # The smallest slots are taken to be the listed ones, so that no floor is underestimated.
    empty.sort(key=lambda load: load.floor_watts)
    return [*loads, *empty[len(absent) :]]
