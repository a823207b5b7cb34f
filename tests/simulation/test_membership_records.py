"""In a simulated cluster, every node learns of joins, certificate renewals and removals."""

import random

import pytest

from cluster.base.errors import Malformed
from cluster.base.members import MemberState
from cluster.identity.admission import SignedAdmission
from cluster.identity.keyring import Ed25519Signer
from cluster.identity.operator_records import NodeApproved, NodeRemoved, NodeRevoked
from cluster.membership.records import Chain
from simulations import faults
from simulations.authority import SimulatedAuthority
from simulations.fleet import Fleet, Keys
from simulations.node import Node
from simulations.observations import AllSee, status_of
from tests.support.harness.slow_cases import seeds


def members_of(node: Node) -> list[str]:
    return sorted(one.name for one in node.peer.roster.identities().values())


def names(nodes: list[Node]) -> list[str]:
    return [node.name for node in nodes]


def together(count: int = 6) -> Fleet:
    fleet = Fleet(count, has_records=True)
    fleet.start_all()
    assert fleet.run_for(5.0, until=AllSee(fleet, fleet.nodes))
    fleet.run_for(2.0)
    return fleet


def test_founder_and_admitted_nodes_form_a_cluster() -> None:
    fleet = together()

    admissions = [one for one in fleet.nodes[3].records if isinstance(one, SignedAdmission)]

    assert [members_of(node) for node in fleet.nodes] == [names(fleet.nodes)] * 6
    assert {one.record.name for one in admissions} == set(names(fleet.nodes))
    assert all(node.effect_log.alarms == [] for node in fleet.nodes)


def test_nodes_without_a_founder_form_no_cluster() -> None:
    fleet = Fleet(4, has_records=True)
    _, *others = fleet.nodes

    for node in others:
        fleet.start(node, others[:1])
    fleet.run_for(10.0)

    assert [members_of(node) for node in others] == [[]] * 3
    assert all(node.statuses == {} for node in others)


@pytest.mark.parametrize("seed", seeds(1, slow_count=2))
def test_renewed_certificate_reaches_peers_that_gossip_already_knows(seed: int) -> None:
    fleet = Fleet(3, has_records=True, seed=seed)
    fleet.start_all()
    fleet.run_for(5.0)
    first, second, renewed = fleet.nodes
    words = first.peer.gossip.statements_about((first.node_id, second.node_id))
    assert fleet.office is not None

    fleet.enrol(renewed, fleet.office.invite(renewed.introduction.rack))
    faults.restart(fleet, renewed)
    fleet.ask(renewed, lambda _, now: renewed.peer.gossip.trust((), None, now, words=words))
    fleet.run_for(2.0)

    assert first.peer.roster.identity_of(renewed.node_id) == renewed.identity


def test_restart_uses_persisted_membership_records() -> None:
    fleet = together()
    node = fleet.nodes[4]

    faults.restart(fleet, node)

    assert members_of(node) == names(fleet.nodes)
    assert fleet.run_for(3.0, until=AllSee(fleet, fleet.nodes))


def test_member_that_lost_its_state_needs_no_new_invite() -> None:
    fleet = together()
    node = fleet.nodes[4]

    faults.crash(node, is_host_up=True)
    faults.reset_disk(node)
    fleet.start(node, fleet.nodes[:1])
    before = members_of(node)
    back = fleet.run_for(5.0, until=AllSee(fleet, fleet.nodes))

    assert before == []
    assert back
    assert members_of(node) == names(fleet.nodes)


def test_preformed_fleet_starts_with_all_nodes_admitted() -> None:
    fleet = Fleet(6, rack_size=3, has_records=True)

    fleet.begin_old()
    fleet.run_for(3.0)

    assert [members_of(node) for node in fleet.nodes] == [names(fleet.nodes)] * 6
    assert AllSee(fleet, fleet.nodes)()
    assert all(node.effect_log.changes == [] for node in fleet.nodes)


@pytest.mark.parametrize("is_key_revoked", [True, False], ids=["revoked", "removed"])
def test_removed_node_is_notified_and_stops(is_key_revoked: bool) -> None:
    fleet = together()
    bad, others = fleet.nodes[4], [node for node in fleet.nodes if node.number != 4]
    statement = (
        NodeRevoked(node_id=bad.node_id)
        if is_key_revoked
        else NodeRemoved(node_id=bad.node_id, serial=bad.identity.serial)
    )

    fleet.order(others[2], statement)
    fleet.run_for(2.0)

    assert {status_of(fleet, node, bad) for node in others} == {MemberState.REMOVED}
    assert bad.withdrawn is not None
    assert not bad.is_running
    assert [len(node.effect_log.records) for node in others] == [1, 2, 2, 2, 2]


def test_removal_survives_a_full_cluster_restart() -> None:
    fleet = together()
    bad, others = fleet.nodes[4], [node for node in fleet.nodes if node.number != 4]
    removed: list[str] = []
    fleet.order(others[2], NodeRevoked(node_id=bad.node_id))
    fleet.run_for(2.0)
    fleet.hooks.removed.append(lambda node, _: removed.append(node.name))

    for node in others:
        faults.crash(node, is_host_up=True)
    for node in others:
        fleet.start(node, others[:1])
    fleet.start(bad, others[:1])
    fleet.run_for(5.0)

    assert set(removed) == set(names(fleet.nodes))
    assert AllSee(fleet, others)()
    assert {node.knows_of(bad.node_id) for node in others} <= {None, MemberState.REMOVED}


def test_pending_node_joins_after_operator_approval() -> None:
    fleet = Fleet(4, has_records=True)
    members, late = fleet.nodes[:3], fleet.nodes[3]
    assert fleet.office is not None
    invite = fleet.office.invite(late.introduction.rack, needs_approval=True)
    fleet.begin_old(members)
    fleet.enrol(late, invite)

    fleet.start(late, members[:1])
    fleet.run_for(5.0)
    before = [members_of(node) for node in members]
    fleet.order(members[1], NodeApproved(node_id=late.node_id, invite_serial=invite.serial))
    came = fleet.run_for(5.0, until=AllSee(fleet, fleet.nodes))

    assert before == [names(members)] * 3
    assert late.effect_log.refusals[0] == "n003: is waiting for an operator's approval"
    assert came


def test_membership_sync_waits_out_a_partition_or_silent_peer() -> None:
    fleet = Fleet(4, has_records=True)
    members, late = fleet.nodes[:3], fleet.nodes[3]
    fleet.begin_old(members)
    faults.cut_off(fleet, [late])

    fleet.start(late, members)
    fleet.run_for(12.0)
    before = members_of(late)
    fleet.network.heal()
    came = fleet.run_for(10.0, until=AllSee(fleet, fleet.nodes))

    assert before == []
    assert came


def test_verifier_accepts_simulated_and_real_keys() -> None:
    keys, chance = Keys(), random.Random(1)
    hashed, real = keys.new_signer(chance.randbytes), Ed25519Signer.generate(chance.randbytes)

    outcomes = [
        keys.verify(public_key=holder.public_key, signature=signer.sign(b"word"), message=b"word")
        for holder in (hashed, real)
        for signer in (hashed, real)
    ]

    assert outcomes == [True, False, False, True]


def test_certificates_not_issued_by_the_simulation_are_rejected() -> None:
    office = SimulatedAuthority(random.Random(1).randbytes)

    with pytest.raises(Malformed, match="not certificates of this cluster"):
        office.validate_chain(Chain(node_der=b"node", issuer_der=b"invite"))
