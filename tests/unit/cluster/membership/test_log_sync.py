"""When a node compares what operators have said."""

import random

from cluster.membership.peer import LogSyncTimer


def turns(comparing: LogSyncTimer, until: int) -> list[int]:
    return [now for now in range(until) if comparing.take_turn(float(now))]


def test_a_node_compares_now_and_then() -> None:
    comparing = LogSyncTimer(random.Random(1))
    comparing.start(0.0)

    assert 5 <= len(turns(comparing, 120)) <= 8


def test_who_has_lost_papers_asks_at_once_and_until_somebody_answers() -> None:
    comparing = LogSyncTimer(random.Random(1))
    comparing.has_lost_papers = True
    comparing.start(0.0)

    assert len(turns(comparing, 10)) >= 5
    assert comparing.take_turn(20.0)
    comparing.hear_answer(0.0)
    comparing.take_turn(22.0)
    assert comparing.due_seconds >= 22.0 + 10.0
