"""A node that has missed a signed operator command fetches it as soon as gossip reveals the gap."""

import pytest

from cluster.gossip.log_digest import LogDigest
from tests.benchmarks.record_spread import catch_up_seconds, syncs_per_node


@pytest.mark.parametrize("partition_seconds", [2, 4, 20])
def test_missed_record_arrives_soon_after_a_partition(partition_seconds):
    assert max(catch_up_seconds(seed, partition_seconds) for seed in range(5)) <= 3


def test_broadcast_record_needs_no_sync():
    assert syncs_per_node(30, loss_ratio=0) == 0


def test_lasting_difference_backs_off_without_delaying_a_new_one():
    digest = LogDigest()
    digest.update(1)
    digest.update(2)

    assert [now for now in range(70) if digest.is_sync_due(3, now)] == [1, 2, 4, 8, 16, 32, 62]
    assert [digest.is_sync_due(4, now) for now in (70, 71)] == [False, True]
    assert not any(digest.is_sync_due(older, now) for now in range(5) for older in (0, 1))
