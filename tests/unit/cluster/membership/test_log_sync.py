"""Tests when a node asks a peer for signed operator commands that it may have missed."""

import random

from cluster.membership.peer import LogSyncTimer


def turns(comparing: LogSyncTimer, until: int) -> list[int]:
    return [now for now in range(until) if comparing.take_turn(float(now))]


def test_operator_log_sync_runs_periodically() -> None:
    comparing = LogSyncTimer(random.Random(1))
    comparing.start(0.0)

    assert 5 <= len(turns(comparing, 120)) <= 8


def test_node_with_lost_records_syncs_at_once_and_retries() -> None:
    comparing = LogSyncTimer(random.Random(1))
    comparing.has_lost_records = True
    comparing.start(0.0)

    assert len(turns(comparing, 10)) >= 5
    assert comparing.take_turn(20.0)
    comparing.record_sync(0.0)
    comparing.take_turn(22.0)
    assert comparing.due_seconds >= 22.0 + 10.0
