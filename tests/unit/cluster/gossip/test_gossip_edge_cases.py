"""Gossip edge cases: late joins, mass failures, and two nodes with the same key."""

import pytest

from cluster.base.ids import ClusterId
from cluster.base.members import MemberState
from cluster.gossip.envelope import Envelope, parse_envelope
from cluster.gossip.inputs import Backlog
from cluster.gossip.messages import Address, PingRequest
from cluster.gossip.wire import decode_payload
from simulations import faults
from simulations.fleet import Fleet
from simulations.network import CUT
from simulations.node import Node
from simulations.observations import AllSee, changes_to, status_of, view_of
from tests.support.harness.cluster.gossip_stories import joined


@pytest.mark.parametrize("seed", range(1, 7))
def test_joining_node_learns_earlier_failures_immediately(seed: int) -> None:
    fleet = Fleet(12, seed=seed)
    late, dead = fleet.nodes[11], fleet.nodes[4]
    for node in fleet.nodes[:11]:
        fleet.start(node, [] if node.number == 0 else [fleet.nodes[0]])
    fleet.run_for(3.0)
    faults.crash(dead, is_host_up=False)
    fleet.run_for(10.0)

    fleet.start(late, [fleet.nodes[0]])
    known = fleet.run_for(0.5, until=lambda: late.knows_of(dead.node_id) is MemberState.FAILED)

    assert known


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_all_nodes_mark_a_silent_node_failed_at_nearly_the_same_time(seed: int) -> None:
    fleet = joined(30, seed=seed)

    faults.crash(fleet.nodes[7], is_host_up=False)
    fleet.run_for(9.0)

    moments = [when for when, _, _ in changes_to(fleet, MemberState.FAILED)]
    assert len(moments) == 29
    assert moments[-1] - moments[0] <= 0.2


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_crash_of_a_fifth_of_nodes_is_detected_within_nine_seconds(seed: int) -> None:
    fleet = Fleet(50, seed=seed)
    fleet.begin_old()
    fleet.run_for(3.0)

    began = fleet.now
    for node in fleet.nodes[10:20]:
        faults.crash(node, is_host_up=False)
    fleet.run_for(9.0)

    moments = [when - began for when, _, _ in changes_to(fleet, MemberState.FAILED)]
    assert len(moments) == 40 * 10
    assert min(moments) >= 5.5


@pytest.mark.slow
def test_two_nodes_with_one_key_back_off_epoch_increases() -> None:
    fleet = joined(8)
    original = fleet.nodes[3]
    twin = faults.clone(fleet, original, Address("10.99.0.1:7947"))

    fleet.start(twin, [fleet.nodes[0]])
    fleet.run_for(60.0)

    assert max(original.epoch, twin.epoch) <= 16
    others = [node for node in fleet.nodes if node not in (original, twin)]
    assert {status_of(fleet, node, original) for node in others} == {MemberState.DEGRADED}
    assert any(one.node_id == original.node_id for one in original.effect_log.equivocated)
    given_up = {
        node_id for _, node, node_id in changes_to(fleet, MemberState.FAILED) if node in others
    }
    assert given_up <= {original.node_id}


def test_node_recovers_after_a_one_way_partition() -> None:
    fleet = joined(10)
    mute = fleet.nodes[4]
    fleet.network.put(mute.address, 1)
    fleet.network.lead(1, 0, CUT)
    fleet.run_for(20.0)
    before = {status_of(fleet, mute, node) for node in fleet.nodes if node is not mute}

    fleet.network.heal()
    healed = fleet.run_for(6.0, until=AllSee(fleet, fleet.nodes))

    assert MemberState.SUSPECT in before or MemberState.FAILED in before
    assert healed


def test_paused_node_announces_itself_immediately_on_resume() -> None:
    fleet = joined(10)
    sleeper = fleet.nodes[4]
    faults.pause(sleeper)
    fleet.run_for(5.0)

    sleeper.is_paused = False
    fleet.ask(sleeper, lambda core, now: core.publish_state(b"awake", now))

    assert len(sleeper.effect_log.pauses_seconds) == 1
    assert fleet.run_for(0.3, until=AllSee(fleet, fleet.nodes))


@pytest.mark.slow
def test_losing_half_the_cluster_barely_affects_local_health_score() -> None:
    fleet = joined(20)

    faults.cut_off(fleet, fleet.nodes[10:])
    fleet.run_for(16.0)

    scores = [view_of(fleet, node).health_score for node in fleet.nodes]
    assert max(scores) <= 2


def test_late_joiner_does_not_report_departed_nodes_as_missing() -> None:
    fleet = Fleet(8)
    late, gone, *others = fleet.nodes[::-1]
    for node in (gone, *others):
        fleet.start(node, [] if node is others[0] else [others[0]])
    fleet.run_for(5.0)
    fleet.ask(gone, lambda core, now: core.leave(now))
    fleet.run_for(5.0)

    fleet.start(late, [others[0]])
    fleet.run_for(20.0)
    received = status_of(fleet, late, gone)
    for node in others:
        faults.restart(fleet, node)
    faults.restart(fleet, late)
    fleet.run_for(20.0)

    assert received is None
    assert {status_of(fleet, node, gone) for node in (late, *others)} == {None}


def test_node_absent_after_full_cluster_restart_is_reported_missing() -> None:
    fleet = joined(8)
    missing, gone, *back = fleet.nodes[::-1]
    fleet.ask(gone, lambda core, now: core.leave(now))
    fleet.run_for(0.5)
    for node in fleet.nodes:
        if node is not gone:
            faults.crash(node, is_host_up=False)

    for node in back:
        fleet.start(node, back[:2])
    fleet.run_for(10.0)
    early = {status_of(fleet, node, missing) for node in back}
    fleet.run_for(10.0)

    assert early == {None}  # it may still be starting
    assert {status_of(fleet, node, missing) for node in back} == {MemberState.FAILED}
    assert {status_of(fleet, node, gone) for node in back} == {None}

    fleet.start(missing, back[:2])

    assert fleet.run_for(5.0, until=AllSee(fleet, [*back, missing]))
    assert all(len(view_of(fleet, node).members) == len(back) for node in back)


def test_crash_looping_node_is_shown_degraded() -> None:
    fleet = joined(6)
    node = fleet.nodes[2]

    for _ in range(4):
        faults.restart(fleet, node)
        fleet.run_for(2.0)

    assert status_of(fleet, fleet.nodes[0], node) is MemberState.DEGRADED
    assert changes_to(fleet, MemberState.FAILED) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_old", [False, True], ids=["joined", "old"])
def test_removed_member_is_listed_temporarily_then_dropped(is_old: bool) -> None:
    fleet = Fleet(4)
    if is_old:
        fleet.begin_old()
    else:
        fleet.start_all()
    fleet.run_for(5.0)
    removed, observer = fleet.nodes[2], fleet.nodes[1]
    record = b"an operator's record"
    fleet.removals[record] = removed.node_id

    fleet.obey(observer, record)
    fleet.run_for(60.0)
    shown = status_of(fleet, observer, removed)
    fleet.run_for(600.0)
    forgotten = status_of(fleet, observer, removed)
    fleet.ask(observer, lambda core, now: core.readmit(removed.introduction, now))
    back = fleet.run_for(10.0, until=lambda: observer.sees(removed.node_id))

    assert shown is MemberState.REMOVED
    assert forgotten is None
    assert back
    assert len(view_of(fleet, observer).members) == 3


def test_no_retries_or_indirect_probes_without_packet_loss() -> None:
    fleet = Fleet(10, has_records=True)
    asked: list[float] = []

    def note(node: Node, to: Address, datagram: bytes) -> None:
        seen = parse_envelope(datagram, ClusterId(datagram[1:17]))
        assert isinstance(seen, Envelope)
        if any(isinstance(one, PingRequest) for one in decode_payload(seen.payload)):
            asked.append(fleet.now)

    fleet.hooks.sent.append(note)
    fleet.start_all()
    fleet.run_for(0.5)
    faults.crash(fleet.nodes[4], is_host_up=False)
    fleet.run_for(2.4)
    count_on_arrival = len(asked)
    fleet.run_for(10.0)

    assert count_on_arrival == 0
    assert asked
    assert all(
        status_of(fleet, node, fleet.nodes[4]) is MemberState.FAILED for node in fleet.nodes[:4]
    )


@pytest.mark.slow
def test_fifty_cpu_starved_nodes_converge_without_suspicion() -> None:
    fleet = Fleet(50, has_records=True, has_states=False)
    faults.share_cpu(fleet, fleet.nodes, cores_count=2, datagram_seconds=0.0025)

    fleet.start_all()
    fleet.run_for(9.0, until=AllSee(fleet, fleet.nodes))

    assert AllSee(fleet, fleet.nodes)()
    assert changes_to(fleet, MemberState.SUSPECT) == []


def test_node_with_receive_backlog_defers_suspicion() -> None:
    fleet = joined(2)
    behind, gone = fleet.nodes
    faults.crash(gone, is_host_up=False)

    for _ in range(10):
        fleet.hand_in(behind, Backlog(waited_seconds=2.0))
        fleet.run_for(0.5)
    while_behind = status_of(fleet, behind, gone)
    fleet.run_for(4.0)

    assert while_behind is MemberState.ALIVE
    assert status_of(fleet, behind, gone) is MemberState.SUSPECT
