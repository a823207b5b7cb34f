"""Tests how a node picks the peers to gossip with: at random, or each in turn.

Also tests the limit on how fast a node may raise its incarnation number.
"""

import random
from collections.abc import Callable
from itertools import pairwise

import pytest

from cluster.base.ids import NodeId
from cluster.gossip.messages import Version
from cluster.gossip.refutation import IncarnationBackoff
from cluster.gossip.sampling import IndexedNodeSet, ShuffledRoundRobin


def ids(*numbers: int) -> list[NodeId]:
    return [NodeId(number.to_bytes(16, "big")) for number in numbers]


def shared(count: int) -> IndexedNodeSet:
    some = ids(*range(count))
    return IndexedNodeSet(some, {one: place for place, one in enumerate(some)})


def own(count: int) -> IndexedNodeSet:
    roll = IndexedNodeSet()
    for one in ids(*range(count)):
        roll.add(one)
    return roll


ROLLS = [pytest.param(shared, id="shared"), pytest.param(own, id="own")]


@pytest.mark.parametrize("make", ROLLS)
def test_removed_peer_is_not_sampled_until_readded(
    make: Callable[[int], IndexedNodeSet],
) -> None:
    roll = make(5)
    gone, back, new = ids(1, 2, 9)

    roll.discard(gone)
    roll.discard(back)
    roll.add(back)
    roll.add(new)
    roll.add(new)

    assert len(roll) == 5
    assert gone not in roll
    assert sorted(roll) == ids(0, 2, 3, 4, 9)
    drawn = [one for _ in range(50) for one in roll.draw(random.Random(3), 3)]
    assert gone not in drawn


@pytest.mark.parametrize("make", ROLLS)
@pytest.mark.parametrize("count", [1, 2, 3, 8, 200])
def test_sample_is_distinct_and_omits_excluded_peers(
    make: Callable[[int], IndexedNodeSet], count: int
) -> None:
    roll = make(100)
    left_out = ids(7)[0]
    rng = random.Random(5)

    draws = [roll.draw(rng, count, without=left_out) for _ in range(50)]

    assert {len(draw) for draw in draws} == {min(count, 99)}
    assert all(len(set(draw)) == len(draw) for draw in draws)
    assert not any(left_out in draw for draw in draws)


@pytest.mark.parametrize("make", ROLLS)
def test_peer_sampling_is_uniform(make: Callable[[int], IndexedNodeSet]) -> None:
    roll = make(40)
    rng = random.Random(6)

    counts = dict.fromkeys(roll, 0)
    for _ in range(4000):
        for one in roll.draw(rng, 3):
            counts[one] += 1

    assert 200 < min(counts.values()) <= max(counts.values()) < 400


@pytest.mark.parametrize("make", ROLLS)
def test_round_robin_visits_each_peer_once_per_round(make: Callable[[int], IndexedNodeSet]) -> None:
    roll = make(30)
    turns = ShuffledRoundRobin(roll, random.Random(7))

    rounds = [[turns.next() for _ in range(30)] for _ in range(3)]

    assert all(sorted(filter(None, one)) == sorted(roll) for one in rounds)
    assert rounds[0] != rounds[1] != rounds[2]


@pytest.mark.parametrize("make", ROLLS)
def test_round_includes_added_peers_and_skips_removed_peers(
    make: Callable[[int], IndexedNodeSet],
) -> None:
    roll = make(10)
    turns = ShuffledRoundRobin(roll, random.Random(8))
    first = [turns.next() for _ in range(4)]
    newcomer = ids(99)[0]
    gone = next(one for one in roll if one not in first)

    roll.add(newcomer)
    roll.discard(gone)
    rest = [turns.next() for _ in range(6)]

    assert newcomer in rest
    assert gone not in rest
    assert len({*first, *rest}) == 10


def test_peer_list_is_compacted_after_many_removals() -> None:
    roll = own(200)
    turns = ShuffledRoundRobin(roll, random.Random(9))
    for _ in range(50):
        turns.next()

    for one in ids(*range(190)):
        roll.discard(one)
    taken = {turns.next() for _ in range(40)}

    assert taken == set(ids(*range(190, 200)))
    assert roll.index_count < 60


def test_empty_peer_list_yields_no_peer() -> None:
    roll = own(1)
    turns = ShuffledRoundRobin(roll, random.Random(1))
    roll.discard(ids(0)[0])

    assert turns.next() is None
    assert roll.draw(random.Random(1), 3) == []


def life(epoch: int) -> Version:
    return Version(epoch=epoch, sequence=1)


def test_epoch_jumps_past_the_highest_forgotten_incarnation_at_once() -> None:
    rebirth = IncarnationBackoff()

    rebirth.record_version(life(4))
    rebirth.record_version(life(3))

    assert rebirth.take(10.0) == life(4)
    assert rebirth.take(10.0) is None
    assert not rebirth.is_contested(10.0)


def test_repeated_epoch_conflicts_increase_backoff() -> None:
    rebirth = IncarnationBackoff()
    moments = []

    for step in range(1, 12_000):
        rebirth.record_version(life(step))
        if rebirth.take(step / 10) is not None:
            moments.append(step / 10)

    waits = [round(after - before, 1) for before, after in pairwise(moments)]
    assert waits[:8] == [0.1, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0]
    assert set(waits[8:]) == {60.0}
    assert rebirth.is_contested(1200.0)
    assert not rebirth.is_contested(2000.0)  # the other machine is off by now


def test_epoch_conflict_backoff_resets_after_quiet_period() -> None:
    rebirth = IncarnationBackoff()
    for moment in (0.0, 0.1, 5.0):
        rebirth.record_version(life(1))
        rebirth.take(moment)

    rebirth.record_version(life(9))
    assert rebirth.due_seconds <= 400.0
    assert rebirth.take(400.0) == life(9)
    assert not rebirth.is_contested(400.0)
