"""Random sampling and shuffled round-robin over node IDs, in amortized constant time.

Indexes are stable between compactions, so a round visits each node once, including nodes added
during the round. A prefix of the set may be shared and immutable (`shared_baseline`).
"""

import random
from collections.abc import Iterator, Mapping, Sequence

from cluster.base.ids import NodeId

_VACANCIES_MIN = 32
"""Minimum number of vacant indexes before compaction."""


class IndexedNodeSet:
    """An indexable set of node IDs. Removal leaves a vacancy until compaction."""

    def __init__(
        self, shared: Sequence[NodeId] = (), places: Mapping[NodeId, int] | None = None
    ) -> None:
        self._shared = shared
        self._shared_places: Mapping[NodeId, int] = places or {}
        self._struck: dict[int, None] = {}
        """Vacant indexes in the shared prefix."""
        self._added: list[NodeId | None] = []
        self._added_places: dict[NodeId, int] = {}
        self.generation = 0
        """Incremented by each compaction."""

    def __len__(self) -> int:
        return len(self._shared) - len(self._struck) + len(self._added_places)

    def __contains__(self, node_id: NodeId) -> bool:
        if node_id in self._added_places:
            return True
        index = self._shared_places.get(node_id)
        return index is not None and index not in self._struck

    def __iter__(self) -> Iterator[NodeId]:
        for index in range(self.places_count):
            node_id = self.at(index)
            if node_id is not None:
                yield node_id

    @property
    def places_count(self) -> int:
        """The number of indexes, including vacancies."""
        return len(self._shared) + len(self._added)

    def at(self, place: int) -> NodeId | None:
        """Return the ID at an index, or None if vacant."""
        shared = len(self._shared)
        if place >= shared:
            return self._added[place - shared]
        return None if place in self._struck else self._shared[place]

    def add(self, node_id: NodeId) -> None:
        """Add an ID if absent."""
        if node_id in self:
            return
        index = self._shared_places.get(node_id)
        if index is not None:
            del self._struck[index]
            return
        self._added_places[node_id] = len(self._added)
        self._added.append(node_id)

    def strike(self, node_id: NodeId) -> None:
        """Remove an ID if present."""
        index = self._added_places.pop(node_id, None)
        if index is not None:
            self._added[index] = None
            self._close_up()
            return
        index = self._shared_places.get(node_id)
        if index is not None:
            self._struck[index] = None

    def draw(self, rng: random.Random, count: int, without: NodeId | None = None) -> list[NodeId]:
        """Sample up to `count` distinct IDs."""
        there = len(self) - (without is not None and without in self)
        if there <= 3 * count or self.places_count > 8 * len(self):
            everybody = [node_id for node_id in self if node_id != without]
            return rng.sample(everybody, min(count, len(everybody)))
        drawn: dict[NodeId, None] = {}
        while len(drawn) < count:
            node_id = self.at(rng.randrange(self.places_count))
            if node_id is not None and node_id != without:
                drawn[node_id] = None
        return list(drawn)

    def _close_up(self) -> None:
        empty = len(self._added) - len(self._added_places)
        if empty >= _VACANCIES_MIN and 2 * empty > len(self._added):
            self._added = [node_id for node_id in self._added if node_id is not None]
            self._added_places = {
                node_id: index for index, node_id in enumerate(self._added) if node_id is not None
            }
            self.generation += 1


class ShuffledRoundRobin:
    """Round-robin over a `IndexedNodeSet`, reordered each round by a lazy Fisher-Yates shuffle."""

    def __init__(self, roll: IndexedNodeSet, rng: random.Random) -> None:
        self._nodes = roll
        self._rng = rng
        self._generation = roll.generation
        self._known_count = 0
        self._left_count = 0
        self._moved: dict[int, int] = {}

    def next(self) -> NodeId | None:
        """Return the next ID, or None if the set is empty."""
        if not len(self._nodes):
            return None
        while True:
            self._take_in_newcomers()
            if not self._left_count:
                self._known_count = 0
                continue
            node_id = self._nodes.at(self._pull())
            if node_id is not None:
                return node_id

    def _take_in_newcomers(self) -> None:
        if self._generation != self._nodes.generation:
            self._generation = self._nodes.generation
            self._known_count = self._left_count = 0
            self._moved.clear()
        count = self._nodes.places_count
        if not self._left_count:
            self._known_count = count
            self._left_count = count
        for index in range(self._known_count, count):
            self._moved[self._left_count] = index
            self._left_count += 1
        self._known_count = count

    def _pull(self) -> int:
        chosen = self._rng.randrange(self._left_count)
        self._left_count -= 1
        last = self._moved.pop(self._left_count, self._left_count)
        if chosen == self._left_count:
            return last
        index = self._moved.get(chosen, chosen)
        self._moved[chosen] = last
        return index
