"""The model checker skips redundant orders of events to save time.

It must still visit every state that the nodes can reach.
"""

from simulations.migration.bounded_model import PLANS, MigrationModel, MigrationModelState
from simulations.model_checker import ModelChecker


class _Watched(MigrationModel):
    """A model checker that records every state of the nodes that it visits.

    `is_whole` turns state reduction off.
    """

    def __init__(self, name: str, *, is_whole: bool) -> None:
        super().__init__(PLANS[name])
        self._is_whole = is_whole
        self.looks: set[bytes] = set()

    def fingerprint(self, state: MigrationModelState) -> bytes:
        look = super().fingerprint(state)
        self.looks.add(look)
        return look + repr(super().freedom(state)).encode() if self._is_whole else look

    def freedom(self, state: MigrationModelState) -> int:
        return 0 if self._is_whole else super().freedom(state)


def test_reduced_exploration_still_visits_every_placement_state() -> None:
    whole, thinned = _Watched("move", is_whole=True), _Watched("move", is_whole=False)

    every = ModelChecker("every", whole).explore(100_000)
    fewer = ModelChecker("fewer", thinned).explore(100_000)

    assert every.is_complete
    assert fewer.is_complete
    assert whole.looks == thinned.looks
    assert fewer.states_total < every.states_total / 2
