"""Seed addresses, from configured names and from members known before a restart."""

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
        self._resolver = find
        self._stored_addresses: Mapping[NodeId, Address] = {}
        self._fallback_seeds: tuple[Address, ...] = ()
        self.named: tuple[Address, ...] = ()
        """The last successfully resolved addresses."""

    def remember(self, addresses: Mapping[NodeId, Address], rng: random.Random) -> None:
        """Load persisted member addresses and sample some as fallback seeds."""
        self._stored_addresses = dict(addresses)
        known = sorted(addresses.values())
        self._fallback_seeds = tuple(rng.sample(known, min(REMEMBERED_SEEDS_MAX, len(known))))

    async def refresh(self) -> bool:
        """Resolve the names; return whether their addresses changed."""
        resolved = await self._resolver(self._names)
        if not resolved or resolved == self.named:
            return False
        self.named = resolved
        return True

    @property
    def all(self) -> tuple[Address, ...]:
        """Resolved seeds followed by fallback seeds."""
        return tuple(dict.fromkeys((*self.named, *self._fallback_seeds)))

    def with_stored(self, current: Mapping[NodeId, Address]) -> Mapping[NodeId, Address]:
        """Merge current and previously persisted member addresses, for persistence."""
        return {**self._stored_addresses, **current}
