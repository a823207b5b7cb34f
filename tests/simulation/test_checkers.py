"""Each invariant checker of the simulation detects a deliberate violation."""

from collections.abc import Callable

import pytest

from cluster.base.members import MemberState
from cluster.base.signatures import KeyedHashKeyring
from cluster.gossip.effects import MemberChanged, Send
from cluster.gossip.messages import Address, StatementKind, Version
from simulations import faults
from simulations.checkers import MembershipChecker
from simulations.fleet import Fleet
from simulations.forgery import datagram, forged, member_record, statement
from simulations.node import Node


class AcceptAllVerifier:
    """A verifier that accepts every signature, which breaks the node that uses it."""

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        return True


def watched(count: int = 6, *, is_trusting: bool = False) -> tuple[Fleet, MembershipChecker]:
    fleet = Fleet(count, rack_size=3)
    if is_trusting:
        fleet.verifier = AcceptAllVerifier()
    checkers = MembershipChecker(fleet)
    fleet.begin_old()
    fleet.run_for(2.0)
    assert checkers.violations == []
    return fleet, checkers


def said(checkers: MembershipChecker) -> str:
    return "; ".join(f"{one.node}: {one.what}" for one in checkers.violations)


def test_a_datagram_that_is_too_large_is_noticed() -> None:
    fleet, checkers = watched()

    fleet.do(fleet.nodes[1], [Send(to=fleet.nodes[2].address, datagram=bytes(1401))])

    assert "n001: sent 1401 bytes in one datagram to 10.0.0.2:7947" in said(checkers)


def test_checker_flags_only_healthy_members_marked_failed() -> None:
    fleet, checkers = watched()
    observer, well, ill = fleet.nodes[1:4]
    checkers.excuse(ill)

    for subject in (well, ill):
        change = MemberChanged(
            node_id=subject.node_id,
            before=MemberState.SUSPECT,
            after=MemberState.FAILED,
            reason="a whim",
        )
        fleet.do(observer, [change])

    assert said(checkers) == "n001: marked healthy, reachable node n002 as failed: a whim"


def test_checker_allows_failing_a_partitioned_node() -> None:
    fleet, checkers = watched()

    faults.cut_off(fleet, [fleet.nodes[2]])
    fleet.run_for(20.0)

    assert fleet.nodes[1].knows_of(fleet.nodes[2].node_id) is MemberState.FAILED
    assert checkers.violations == []


def raised_by_another(victim: Node, liar: Node) -> bytes:
    lie = member_record(victim, Version(epoch=9, sequence=9), signer=liar.signer)
    return datagram([forged(lie, victim.node_id)], liar.node_id)


def moved_by_another(victim: Node, liar: Node) -> bytes:
    elsewhere = (Address("10.6.6.6:7947"),)
    # The victim has signed this version. Only the address is false.
    version = Version(epoch=1, sequence=2)
    member_record(victim, version)
    lie = member_record(victim, version, addresses=elsewhere, signer=liar.signer)
    return datagram([forged(lie, victim.node_id)], liar.node_id)


def state_by_another(victim: Node, liar: Node) -> bytes:
    lie = statement(StatementKind.STATE, Version(epoch=1, sequence=999), (b"0 W",), liar.signer)
    return datagram([forged(lie, victim.node_id)], liar.node_id)


@pytest.mark.parametrize(
    ("make_lie", "complaint"),
    [
        pytest.param(raised_by_another, "whose key signed at most", id="a-raised-version"),
        pytest.param(moved_by_another, "which its key never signed", id="a-false-address"),
        pytest.param(state_by_another, "that its key never signed", id="a-false-state"),
    ],
)
def test_checker_flags_false_member_state(
    make_lie: Callable[[Node, Node], bytes], complaint: str
) -> None:
    fleet, checkers = watched(is_trusting=True)
    observer, victim, liar = fleet.nodes[3:6]

    fleet.inject(observer, make_lie(victim, liar))
    fleet.run_for(1.5)

    assert complaint in said(checkers)


def test_a_removed_member_that_is_still_shown_is_noticed() -> None:
    fleet, checkers = watched()
    observer, removed = fleet.nodes[1:3]

    for notify in fleet.hooks.removed:
        notify(observer, removed.node_id)
    fleet.run_for(0.9)
    early = list(checkers.violations)
    fleet.run_for(0.2)

    assert early == []
    assert said(checkers) == "n001: lists removed node n002 as alive"


def peers(count: int = 5) -> tuple[Fleet, MembershipChecker]:
    fleet = Fleet(count, has_records=True)
    checkers = MembershipChecker(fleet)
    fleet.begin_old(fleet.nodes[:-2])
    fleet.run_for(2.0)
    assert checkers.violations == []
    return fleet, checkers


def test_checker_flags_invite_overuse() -> None:
    fleet, checkers = peers()
    assert fleet.office is not None
    invite = fleet.office.invite(fleet.nodes[0].introduction.rack, uses=2)
    # The certificate allows two uses but the checker expects one, so correct nodes now violate it.
    fleet.office.uses[invite.serial] = 1

    for node in fleet.nodes[-2:]:
        fleet.enrol(node, invite)
        fleet.start(node, fleet.nodes[:1])
    fleet.run_for(3.0)

    assert "n000: admitted 2 nodes on an invite for 1" in said(checkers)


def test_checker_flags_admission_without_approval() -> None:
    fleet, checkers = peers()
    assert fleet.office is not None
    invite = fleet.office.invite(fleet.nodes[0].introduction.rack)
    fleet.office.unapproved[invite.serial] = None

    fleet.enrol(fleet.nodes[-1], invite)
    fleet.start(fleet.nodes[-1], fleet.nodes[:1])
    fleet.run_for(2.0)

    assert "n000: admitted n004 without operator approval" in said(checkers)


def test_checker_flags_a_listed_unadmitted_node() -> None:
    fleet, checkers = peers()
    stranger = fleet.nodes[-1]

    checkers.bar(stranger)
    fleet.start(stranger, fleet.nodes[:1])
    fleet.run_for(2.0)

    assert "n000: lists barred node n004: joined" in said(checkers)
    checkers.unbar(stranger)
    before = checkers.violations_total
    checkers.check_all()
    assert checkers.violations_total == before


def test_witness_records_signed_statements_by_signer() -> None:
    fleet = Fleet(2)
    node, other = fleet.nodes
    keyring = KeyedHashKeyring()
    stranger = keyring.new_signer(fleet.world.chance("stranger").randbytes)

    member_record(node, Version(epoch=1, sequence=4))
    member_record(other, Version(epoch=7, sequence=1), signer=stranger)

    assert fleet.witness.newest(node.node_id) == Version(epoch=1, sequence=4)
    assert fleet.witness.newest(other.node_id) is None
