"""A node skips or delays a sync of its member list if a sync that is already running will do the
job.
"""

import pytest

from cluster.base.ids import NodeId
from cluster.gossip.messages import Address
from cluster.membership.peer import StartSync
from cluster.membership.sync_scheduler import is_covered_by, pop_next_sync

ASK = Address("10.0.0.1:7947")
SOMEBODY = NodeId(b"a" * 16)
EVERYTHING = StartSync(address=ASK)
OF_ONE = StartSync(address=ASK, node_ids=(SOMEBODY,))
TELLING = StartSync(address=ASK, offered=(b"a paper",))


@pytest.mark.parametrize(
    ("running", "wanted", "is_granted"),
    [
        pytest.param(EVERYTHING, EVERYTHING, True, id="all-that-is-lacking-twice"),
        pytest.param(EVERYTHING, OF_ONE, False, id="somebody-met-since-then"),
        pytest.param(EVERYTHING, TELLING, False, id="something-to-tell"),
        pytest.param(OF_ONE, EVERYTHING, False, id="more-than-is-being-asked"),
    ],
)
def test_sync_request_is_skipped_if_a_running_sync_covers_it(
    running: StartSync, wanted: StartSync, is_granted: bool
) -> None:
    assert is_covered_by(running, wanted) is is_granted


def test_unknown_peer_sync_waits_for_a_running_sync_with_timeout() -> None:
    other = Address("10.0.0.2:7947")
    stranger = StartSync(address=other, node_ids=(SOMEBODY,))
    running = {ASK: EVERYTHING}

    def take(sync: StartSync, *, is_patient: bool) -> StartSync | None:
        return pop_next_sync({other: sync}, running, lambda one: one, prefers_full_sync=is_patient)

    assert take(stranger, is_patient=True) is None
    assert take(stranger, is_patient=False) == stranger
    for urgent in (StartSync(address=other), StartSync(address=other, offered=(b"a paper",))):
        assert take(urgent, is_patient=True) == urgent
