"""Where a node knocks: at its seeds by name, and where members were in the life before this one.

Its own file because names point elsewhere while an agent runs, and because what was known of places
must outlive lives in which nobody answered. It must not know who answers there.
"""

import random
from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.gossip.messages import Address
from cluster.transport.resolver import LookUp, look_up

REMEMBERED_SEEDS_MAX = 16


class Seeds:
    """The addresses of one node's seeds."""

    def __init__(self, names: Sequence[str], *, find: LookUp = look_up) -> None:
        """`names` are HOST:PORT."""
        self._names = tuple(dict.fromkeys(names))
        self._look_up = find
        self._places: Mapping[NodeId, Address] = {}
        self._remembered: tuple[Address, ...] = ()
        self.named: tuple[Address, ...] = ()
        """Where the names point now; what was found last while they are not found."""

    def remember(self, places: Mapping[NodeId, Address], rng: random.Random) -> None:
        """Where members were; some of them are worth a try when no seed answers."""
        self._places = dict(places)
        known = sorted(places.values())
        self._remembered = tuple(rng.sample(known, min(REMEMBERED_SEEDS_MAX, len(known))))

    async def look(self) -> bool:
        """Look the names up; whether they point elsewhere now."""
        found = await self._look_up(self._names)
        if not found or found == self.named:
            return False
        self.named = found
        return True

    @property
    def all(self) -> tuple[Address, ...]:
        """Where to knock."""
        return tuple(dict.fromkeys((*self.named, *self._remembered)))

    def places(self, met: Mapping[NodeId, Address]) -> Mapping[NodeId, Address]:
        """Where everybody is, or was before this life: to be kept for the next one."""
        return {**self._places, **met}
