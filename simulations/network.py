"""Simulated network with delay, loss, duplication, reordering and partitions.

Links are directional and looked up by address pair, then by pair of partition sides, then by
default.
"""

import random

from cluster.base.structs import dataclass, replace
from cluster.gossip.messages import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """Properties of a one-directional link."""

    delay_min_seconds: float = 0.0002
    delay_max_seconds: float = 0.002
    loss_ratio: float = 0.0
    duplicate_ratio: float = 0.0
    overtaken_ratio: float = 0.0
    """Fraction of datagrams given extra delay, which reorders them."""
    overtaken_seconds: float = 0.05
    """Maximum extra delay."""

    @property
    def is_cut(self) -> bool:
        """Whether the link blocks all traffic, including streams."""
        return self.loss_ratio >= 1.0

    def delays(self, chance: random.Random) -> list[float]:
        """Draw the delay of each delivered copy of a datagram."""
        copies = 2 if self.duplicate_ratio and chance.random() < self.duplicate_ratio else 1
        delays = []
        for _ in range(copies):
            if self.loss_ratio and chance.random() < self.loss_ratio:
                continue
            span = self.delay_max_seconds - self.delay_min_seconds
            delay = self.delay_min_seconds + span * chance.random()
            if self.overtaken_ratio and chance.random() < self.overtaken_ratio:
                delay += self.overtaken_seconds * chance.random()
            delays.append(delay)
        return delays


CUT = Link(loss_ratio=1.0)
HOME = 0
"""The default partition side."""


class Network:
    """The links between all addresses."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._default = Link()
        self._sides: dict[Address, int] = {}
        self._between_sides: dict[tuple[int, int], Link] = {}
        self._between: dict[tuple[Address, Address], Link] = {}

    def change(
        self,
        *,
        loss_ratio: float | None = None,
        duplicate_ratio: float | None = None,
        overtaken_ratio: float | None = None,
        delay_seconds: tuple[float, float] | None = None,
    ) -> None:
        """Update the default link."""
        link = self._default
        shortest, longest = delay_seconds or (link.delay_min_seconds, link.delay_max_seconds)
        self._default = replace(
            link,
            delay_min_seconds=shortest,
            delay_max_seconds=longest,
            loss_ratio=link.loss_ratio if loss_ratio is None else loss_ratio,
            duplicate_ratio=link.duplicate_ratio if duplicate_ratio is None else duplicate_ratio,
            overtaken_ratio=link.overtaken_ratio if overtaken_ratio is None else overtaken_ratio,
        )

    def put(self, address: Address, side: int) -> None:
        """Assign an address to a partition side."""
        self._sides[address] = side

    def side(self, address: Address) -> int:
        """Return an address's partition side."""
        return self._sides.get(address, HOME)

    def lead(self, sender: int, receiver: int, way: Link) -> None:
        """Set the link from one side to another."""
        self._between_sides[sender, receiver] = way

    def cut(self, one: int, other: int) -> None:
        """Block both directions between two sides."""
        self.lead(one, other, CUT)
        self.lead(other, one, CUT)

    def link(self, sender: Address, receiver: Address, way: Link) -> None:
        """Set the link from one address to another."""
        self._between[sender, receiver] = way

    def heal(self) -> None:
        """Remove all partitions and link overrides; keep the default link."""
        self._sides.clear()
        self._between_sides.clear()
        self._between.clear()

    def way(self, sender: Address, receiver: Address) -> Link:
        """Return the link from `sender` to `receiver`."""
        if self._between:
            special = self._between.get((sender, receiver))
            if special is not None:
                return special
        if self._between_sides:
            sides = (self.side(sender), self.side(receiver))
            return self._between_sides.get(sides, self._default)
        return self._default

    def is_open(self, one: Address, other: Address) -> bool:
        """Return whether both directions are open, as a stream requires."""
        return not self.way(one, other).is_cut and not self.way(other, one).is_cut

    def delays(self, sender: Address, receiver: Address) -> list[float]:
        """Return the delay of each delivered copy of a datagram; empty if lost."""
        return self.way(sender, receiver).delays(self._chance)
