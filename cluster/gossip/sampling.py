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
        self, shared: Sequence[NodeId] = (), indexes: Mapping[NodeId, int] | None = None
    ) -> None:
        self._shared = shared
        self._shared_indexes: Mapping[NodeId, int] = indexes or {}
        self._vacant: dict[int, None] = {}
        """Vacant indexes in the shared prefix."""
        self._added: list[NodeId | None] = []
        self._added_indexes: dict[NodeId, int] = {}
        self.generation = 0
        """Incremented by each compaction."""

    def __len__(self) -> int:
        return len(self._shared) - len(self._vacant) + len(self._added_indexes)

    def __contains__(self, node_id: NodeId) -> bool:
        if node_id in self._added_indexes:
            return True
        index = self._shared_indexes.get(node_id)
        return index is not None and index not in self._vacant

    def __iter__(self) -> Iterator[NodeId]:
        for index in range(self.index_count):
            node_id = self.at(index)
            if node_id is not None:
                yield node_id

    @property
    def index_count(self) -> int:
        """The number of indexes, including vacancies."""
        return len(self._shared) + len(self._added)

    def at(self, index: int) -> NodeId | None:
        """Return the ID at an index, or None if vacant."""
        shared_count = len(self._shared)
        if index >= shared_count:
            return self._added[index - shared_count]
        return None if index in self._vacant else self._shared[index]

    def add(self, node_id: NodeId) -> None:
        """Add an ID if absent."""
        if node_id in self:
            return
        index = self._shared_indexes.get(node_id)
        if index is not None:
            del self._vacant[index]
            return
        self._added_indexes[node_id] = len(self._added)
        self._added.append(node_id)

    def discard(self, node_id: NodeId) -> None:
        """Remove an ID if present."""
        index = self._added_indexes.pop(node_id, None)
        if index is not None:
            self._added[index] = None
            self._compact()
            return
        index = self._shared_indexes.get(node_id)
        if index is not None:
            self._vacant[index] = None

    def draw(self, rng: random.Random, count: int, without: NodeId | None = None) -> list[NodeId]:
        """Sample up to `count` distinct IDs."""
        available_count = len(self)
        if without is not None and without in self:
            available_count -= 1
        # Drawing random indexes would need many retries in a small or mostly vacant set.
        if available_count <= 3 * count or self.index_count > 8 * len(self):
            candidates = [node_id for node_id in self if node_id != without]
            return rng.sample(candidates, min(count, len(candidates)))
        drawn: dict[NodeId, None] = {}
        while len(drawn) < count:
            node_id = self.at(rng.randrange(self.index_count))
            if node_id is not None and node_id != without:
                drawn[node_id] = None
        return list(drawn)

    def _compact(self) -> None:
        vacant_count = len(self._added) - len(self._added_indexes)
        if vacant_count >= _VACANCIES_MIN and 2 * vacant_count > len(self._added):
            self._added = [node_id for node_id in self._added if node_id is not None]
            self._added_indexes = {
                node_id: index for index, node_id in enumerate(self._added) if node_id is not None
            }
            self.generation += 1


class ShuffledRoundRobin:
    """Round-robin over an `IndexedNodeSet`, reordered each round by a lazy Fisher-Yates shuffle.

    The indexes that remain in this round form a virtual array, in which position N holds index N
    unless `_moved` says otherwise. A round therefore needs no list of all members.
    """

    def __init__(self, nodes: IndexedNodeSet, rng: random.Random) -> None:
        self._nodes = nodes
        self._rng = rng
        self._generation = nodes.generation
        self._known_count = 0
        self._remaining_count = 0
        self._moved: dict[int, int] = {}

    def next(self) -> NodeId | None:
        """Return the next ID, or None if the set is empty."""
        if not len(self._nodes):
            return None
        while True:
            self._add_new_indexes()
            if not self._remaining_count:
                self._known_count = 0
                continue
            node_id = self._nodes.at(self._draw_index())
            if node_id is not None:
                return node_id

    def _add_new_indexes(self) -> None:
        """Add the set's new indexes to this round. Start a new round if it is over or invalid."""
        if self._generation != self._nodes.generation:
            self._generation = self._nodes.generation
            self._known_count = self._remaining_count = 0
            self._moved.clear()
        count = self._nodes.index_count
        if not self._remaining_count:
            self._known_count = count
            self._remaining_count = count
        for index in range(self._known_count, count):
            self._moved[self._remaining_count] = index
            self._remaining_count += 1
        self._known_count = count

    def _draw_index(self) -> int:
        """Remove a random index from the virtual array, and move the last into its position."""
        chosen = self._rng.randrange(self._remaining_count)
        self._remaining_count -= 1
        last = self._moved.pop(self._remaining_count, self._remaining_count)
        if chosen == self._remaining_count:
            return last
        index = self._moved.get(chosen, chosen)
        self._moved[chosen] = last
        return index
