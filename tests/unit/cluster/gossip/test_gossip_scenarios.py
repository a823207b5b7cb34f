"""Fifty nodes through joins, crashes, packet loss, pauses and partitions, in virtual time."""

import os
import subprocess
import sys

import pytest

from cluster.base.members import MemberState
from simulations import faults
from simulations.fleet import Fleet
from simulations.observations import AllSee, changes_to, sees_all, status_of, view_of
from tests.architecture.source_files import ROOT
from tests.support.harness.cluster.gossip_stories import joined, run_eventful
from tests.support.harness.slow_cases import seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_fifty_nodes_converge_within_three_seconds(seed: int) -> None:
    fleet = Fleet(50, seed=seed)

    fleet.start_all()
    fleet.run_for(3.0)

    assert len(fleet.running) == 50
    assert AllSee(fleet, fleet.nodes)()
    assert changes_to(fleet, MemberState.FAILED) == []


def test_nodes_with_real_keys_converge_and_detect_a_crash() -> None:
    fleet = Fleet(8, has_real_keys=True)
    fleet.start_all()
    fleet.run_for(2.0)
    together = AllSee(fleet, fleet.nodes)()

    faults.crash(fleet.nodes[3], is_host_up=True)
    fleet.run_for(3.0)

    assert together
    assert len(changes_to(fleet, MemberState.FAILED)) == 7


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_crash_with_connection_refused_is_detected_within_three_seconds(seed: int) -> None:
    fleet = joined(50, seed=seed)
    victim = fleet.nodes[7]

    crashed = fleet.now
    faults.crash(victim, is_host_up=True)
    fleet.run_for(6.0)

    failed = changes_to(fleet, MemberState.FAILED)
    assert failed[0][0] - crashed <= 3.0
    assert len(failed) == 49
    assert {node_id for _, _, node_id in failed} == {victim.node_id}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_silent_host_is_suspected_then_failed_after_timeout(
    seed: int,
) -> None:
    fleet = joined(50, seed=seed)
    victim = fleet.nodes[7]

    crashed = fleet.now
    faults.crash(victim, is_host_up=False)
    fleet.run_for(11.0)

    failed = changes_to(fleet, MemberState.FAILED)
    assert changes_to(fleet, MemberState.SUSPECT)[0][0] - crashed <= 2.0
    assert 5.5 <= failed[0][0] - crashed <= 7.0
    assert len(failed) == 49
    assert {node_id for _, _, node_id in failed} == {victim.node_id}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss_ratio", "seconds"),
    [
        pytest.param(0.10, 20.0, id="10-percent-for-20-s"),
        pytest.param(0.10, 120.0, id="10-percent-for-120-s", marks=pytest.mark.slow),
        pytest.param(0.25, 120.0, id="25-percent-for-120-s", marks=pytest.mark.slow),
    ],
)
def test_packet_loss_marks_no_node_failed(loss_ratio: float, seconds: float) -> None:
    fleet = joined(50)

    fleet.network.change(loss_ratio=loss_ratio)
    fleet.run_for(seconds)

    assert changes_to(fleet, MemberState.FAILED) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_five_second_pause_causes_suspicion_but_no_failure(
    seed: int,
) -> None:
    fleet = joined(50, seed=seed)
    paused = fleet.nodes[5::10]

    for node in paused:
        faults.pause(node)
    fleet.run_for(5.0)
    doubted = [status_of(fleet, fleet.nodes[0], node) for node in paused]
    for node in paused:
        faults.resume(fleet, node)
    fleet.run_for(0.5)

    assert doubted == [MemberState.SUSPECT] * 5
    assert changes_to(fleet, MemberState.FAILED) == []
    assert AllSee(fleet, fleet.nodes)()
    healthy = {node.node_id for node in fleet.nodes} - {node.node_id for node in paused}
    assert not {node_id for _, _, node_id in changes_to(fleet, MemberState.SUSPECT)} & healthy
    assert all(len(node.effect_log.pauses_seconds) == 1 for node in paused)


def test_mostly_paused_node_is_never_shown_healthy() -> None:
    fleet = joined(10)
    node = fleet.nodes[4]
    shown = []

    for _ in range(8):
        faults.pause(node)
        fleet.run_for(4.0)
        faults.resume(fleet, node)
        fleet.run_for(0.5)
        shown.append(status_of(fleet, fleet.nodes[0], node))

    assert shown[3:] == [MemberState.DEGRADED] * 5
    assert changes_to(fleet, MemberState.FAILED) == []


@pytest.mark.slow
def test_rack_outage_marks_only_that_racks_nodes_failed() -> None:
    fleet = joined(50)
    dark = fleet.nodes[10:20]

    began = fleet.now
    for node in dark:
        faults.crash(node, is_host_up=False)
    fleet.run_for(10.0)

    failed = changes_to(fleet, MemberState.FAILED)
    assert failed[0][0] - began >= 5.5
    assert len(failed) == 40 * 10
    assert {node_id for _, _, node_id in failed} == {node.node_id for node in dark}


def test_full_cluster_restart_converges_from_persisted_state() -> None:
    fleet = joined(12)
    fleet.run_for(35.0)
    for node in fleet.nodes:
        faults.crash(node, is_host_up=True)

    for node in fleet.nodes:
        fleet.start(node, fleet.nodes[:2])
    together = fleet.run_for(3.0, until=AllSee(fleet, fleet.nodes))

    assert together
    assert {len(node.heads) for node in fleet.nodes} == {11}


@pytest.mark.slow
def test_partition_marks_other_side_failed_then_heals() -> None:
    fleet = joined(20)

    faults.cut_off(fleet, fleet.nodes[10:])
    fleet.run_for(15.0)
    apart = len(
        {(node.number, node_id) for _, node, node_id in changes_to(fleet, MemberState.FAILED)}
    )
    fleet.network.heal()
    healed = fleet.run_for(10.0, until=AllSee(fleet, fleet.nodes))

    assert apart == 200
    assert healed


def test_isolated_node_detects_isolation_and_its_accusations_are_ignored() -> None:
    fleet = joined(10)
    lone = fleet.nodes[4]

    faults.cut_off(fleet, [lone])
    fleet.run_for(10.0)

    assert lone.core is not None
    assert view_of(fleet, lone).is_isolated
    given_up = {
        node_id for _, node, node_id in changes_to(fleet, MemberState.FAILED) if node is not lone
    }
    assert given_up == {lone.node_id}


def test_restarted_node_with_no_reachable_peer_reports_isolation() -> None:
    fleet = joined(5)
    lone, others = fleet.nodes[0], fleet.nodes[1:]

    faults.cut_off(fleet, [lone])
    faults.restart(fleet, lone)
    fleet.run_for(7.0)

    assert view_of(fleet, lone).members == ()
    assert view_of(fleet, lone).is_isolated

    fleet.network.heal()
    fleet.run_for(10.0)

    assert not view_of(fleet, lone).is_isolated
    assert not any(view_of(fleet, one).is_isolated for one in others)


def test_last_node_is_not_isolated_after_graceful_leaves() -> None:
    fleet = joined(3)
    lone, others = fleet.nodes[0], fleet.nodes[1:]

    for one in others:
        fleet.ask(one, lambda core, now: core.leave(now))
        fleet.run_for(4.0)
    before = view_of(fleet, lone)
    fleet.run_for(40.0)  # until that view has been persisted
    faults.restart(fleet, lone)
    fleet.run_for(10.0)

    assert {one.status for one in before.members} == {MemberState.LEFT}
    assert not before.is_isolated
    assert not view_of(fleet, lone).is_isolated


def test_quick_restart_keeps_membership_without_failure() -> None:
    fleet = joined(10)
    node = fleet.nodes[4]

    faults.crash(node, is_host_up=True)
    fleet.run_for(0.5)
    fleet.start(node, [fleet.nodes[0]])
    fleet.run_for(2.0)

    assert AllSee(fleet, fleet.nodes)()
    assert changes_to(fleet, MemberState.FAILED) == []
    observer = fleet.nodes[0]
    member = view_of(fleet, observer).get(node.node_id)
    assert member is not None
    assert member.version.epoch == 2


def test_node_with_rolled_back_disk_takes_a_higher_epoch() -> None:
    fleet = joined(10)
    node = fleet.nodes[4]
    for _ in range(3):
        faults.crash(node, is_host_up=True)
        fleet.start(node, [fleet.nodes[0]])
        fleet.run_for(2.0)

    faults.crash(node, is_host_up=True)
    node.epoch, node.heads = 0, {}
    fleet.start(node, [fleet.nodes[0]])
    fleet.run_for(5.0)

    assert node.epoch == 5
    assert AllSee(fleet, fleet.nodes)()


def test_member_address_change_is_detected_immediately() -> None:
    fleet = joined(10)
    node = fleet.nodes[4]

    faults.move(fleet, node, type(node.address)("10.9.9.9:7947"))
    fleet.run_for(0.5)

    assert {
        fleet.by_id[node.node_id].address,
        *(
            member.address
            for other in fleet.nodes
            if other.core is not None and other is not node
            for member in view_of(fleet, other).members
            if member.node_id == node.node_id
        ),
    } == {"10.9.9.9:7947"}
    assert changes_to(fleet, MemberState.FAILED) == []
    reported = [change.reason for _, change in fleet.nodes[0].effect_log.changes]
    assert reported[-1] == "moved"


@pytest.mark.slow
def test_leaving_node_is_marked_left_and_exits_once_peers_know() -> None:
    fleet = joined(20)
    node = fleet.nodes[4]
    fleet.network.change(loss_ratio=0.1)

    fleet.ask(node, lambda core, now: core.leave(now))
    fleet.run_for(2.5)

    assert [one.informed_count for one in node.effect_log.goodbyes] == [5]
    assert node.core is not None
    assert node.core.deadline() is None
    others = [other for other in fleet.nodes if other is not node]
    assert {status_of(fleet, other, node) for other in others} == {MemberState.LEFT}
    fleet.run_for(8.0)
    assert changes_to(fleet, MemberState.FAILED) == []


def test_late_joiner_learns_which_nodes_left() -> None:
    fleet = Fleet(12)
    late = fleet.nodes[11]
    for node in fleet.nodes[:11]:
        fleet.start(node, [] if node.number == 0 else [fleet.nodes[0]])
    fleet.run_for(3.0)
    fleet.ask(fleet.nodes[4], lambda core, now: core.leave(now))
    fleet.run_for(3.0)
    faults.crash(fleet.nodes[4], is_host_up=True)

    fleet.start(late, [fleet.nodes[0]])
    fleet.run_for(3.0)

    views = [view_of(fleet, node) for node in fleet.running if node.core is not None]
    assert len({view.digest for view in views}) == 1
    assert status_of(fleet, late, fleet.nodes[4]) is None
    assert sees_all(late, fleet.running)


def test_late_joiner_learns_which_nodes_failed() -> None:
    fleet = Fleet(12)
    late, dead = fleet.nodes[11], fleet.nodes[4]
    for node in fleet.nodes[:11]:
        fleet.start(node, [] if node.number == 0 else [fleet.nodes[0]])
    fleet.run_for(3.0)
    faults.crash(dead, is_host_up=False)
    fleet.run_for(10.0)

    fleet.start(late, [fleet.nodes[0]])
    known = fleet.run_for(3.0, until=lambda: status_of(fleet, late, dead) is MemberState.FAILED)

    assert known


@pytest.mark.slow
def test_node_state_spreads_only_within_its_rack_despite_packet_loss() -> None:
    fleet = joined(20)

    fleet.network.change(loss_ratio=0.1)
    fleet.run_for(20.0)

    observer = fleet.nodes[0]
    view = view_of(fleet, observer)
    ages = {member.name: member.state_age_seconds for member in view.members}
    peers = [ages[node.introduction.name] for node in fleet.nodes[1:10]]
    assert max(age for age in peers if age is not None) <= 2.0
    assert None not in peers
    assert {ages[node.introduction.name] for node in fleet.nodes[10:]} == {None}


def test_a_rack_is_summarised_by_its_live_node_of_lowest_id() -> None:
    fleet = joined(20)
    first, second = sorted(fleet.nodes[10:], key=lambda node: node.node_id)[:2]
    observer = fleet.nodes[0]

    for node in (first, second):
        fleet.ask(
            node,
            lambda core, now, node=node: core.publish_summary(node.node_id, now),  # type: ignore[misc]  # bound early
        )
    fleet.run_for(2.0)
    before = view_of(fleet, observer).racks
    faults.crash(first, is_host_up=True)
    fleet.run_for(5.0)
    after = view_of(fleet, observer).racks

    assert list(before) == ["r01"]
    assert before[second.introduction.rack].payload == first.node_id
    assert after[second.introduction.rack].payload == second.node_id
    assert second.core is not None
    assert view_of(fleet, second).is_speaker


@pytest.mark.slow
def test_same_seed_gives_same_trace_for_any_python_hash_seed() -> None:
    here = run_eventful(7)

    elsewhere = [
        subprocess.run(
            [sys.executable, "-m", "tests.support.harness.cluster.gossip_stories", "7"],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()
        for hash_seed in ("1", "2")
    ]

    assert elsewhere == [here, here]
    assert run_eventful(8) != here
