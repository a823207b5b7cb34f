"""Tests the roster, which is a node's list of the cluster's members.

The node computes it from the certificates and signed statements that it has received.
"""

import itertools

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import OperatorId, parse_node_name
from cluster.identity.enrolment import add_operator
from cluster.identity.operator_records import (
    CertificateRevoked,
    NameForgotten,
    NodeApproved,
    NodeRemoved,
    NodeRevoked,
    OperatorAdded,
)
from cluster.identity.refusals import ValidationRule
from cluster.membership.records import Chain, decode_membership_records, encode_wanted, read_wanted
from tests.support.builders.identities import DAY, HOUR, NOW
from tests.support.builders.rosters import RosterBuilder, names, roster_of, send_records, welcome


def test_only_the_founder_can_admit_itself() -> None:
    club = RosterBuilder()
    other = roster_of(club.newcomer("n2"))

    other.admit_founder(now_unix_seconds=NOW)

    assert club.roster.is_local_node_admitted
    assert not other.is_local_node_admitted


def test_joining_node_is_countersigned_and_learns_of_its_admission() -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2")
    mine = roster_of(keys)

    learned, refused = welcome(club.roster, keys)
    send_records(mine, club.roster)

    assert refused is None
    assert [one.name for one in learned.introduced] == ["n2"]
    assert mine.is_local_node_admitted
    assert names(mine) == ["n1", "n2"]


def test_rejoin_creates_no_second_admission() -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2", uses=1)
    club.admit(keys)
    before = club.roster.marks()

    club.admit(keys)

    assert club.roster.marks() == before


def test_third_member_learns_a_new_node_with_its_admission_chain() -> None:
    club = RosterBuilder()
    second, third = club.newcomer("n2"), club.newcomer("n3")
    club.admit(second)
    admitting = roster_of(second)
    send_records(admitting, club.roster)
    _, refused = welcome(admitting, third)
    assert refused is None
    fresh = roster_of(club.newcomer("n4"))

    fresh.learn(decode_membership_records(admitting.records_for((third.identity.node_id,))))

    assert "n3" in names(fresh)


@pytest.mark.slow
def test_roster_is_independent_of_record_order() -> None:
    club = RosterBuilder()
    for name in ("n2", "n3"):
        club.admit(club.newcomer(name))
    records = decode_membership_records(club.roster.records_for(()))
    outcomes = set()
    for order in itertools.permutations(records[:5]):
        roster = roster_of(club.newcomer("n9"))
        for paper in (*order, *records[5:]):
            roster.learn([paper])
        outcomes.add(tuple(names(roster)))

    assert outcomes == {("n1", "n2", "n3")}


@pytest.mark.parametrize(
    ("options", "later_seconds", "rule"),
    [
        pytest.param({"ttl_seconds": HOUR}, 2 * HOUR, ValidationRule.ADMISSION_ENDED, id="ended"),
        pytest.param({"needs_approval": True}, 0, ValidationRule.AWAITS_APPROVAL, id="waits"),
    ],
)
def test_node_not_allowed_by_its_invite_is_not_admitted(
    options: dict[str, object], later_seconds: int, rule: ValidationRule
) -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2", **options)

    _, refused = welcome(club.roster, keys, NOW + later_seconds)

    assert refused is not None
    assert refused.rule is rule
    assert names(club.roster) == ["n1"]


def test_invite_admits_only_up_to_its_use_limit() -> None:
    club = RosterBuilder()
    invite = club.lab.invite(uses=2)
    members = [club.lab.join(invite, f"n{number}") for number in range(2, 5)]

    outcomes = [welcome(club.roster, keys)[1] for keys in members]

    assert outcomes[:2] == [None, None]
    assert outcomes[2] is not None
    assert outcomes[2].rule is ValidationRule.USES_SPENT


def test_operator_approval_admits_a_pending_node() -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2", needs_approval=True)
    welcome(club.roster, keys)
    club.roster.learn([club.introduce_operator()])
    approval = NodeApproved(
        node_id=keys.identity.node_id, invite_serial=keys.identity.rights.serial
    )

    club.roster.learn([club.say(approval)])
    club.admit(keys)

    assert names(club.roster) == ["n1", "n2"]


@pytest.mark.parametrize("kind", ["revoked", "removed", "certificate"])
def test_removed_node_is_excluded_with_a_reason(kind: str) -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2")
    club.admit(keys)
    mine = roster_of(keys)
    send_records(mine, club.roster)
    identity = keys.identity
    statement = {
        "revoked": NodeRevoked(node_id=identity.node_id, note="lost"),
        "removed": NodeRemoved(node_id=identity.node_id, serial=identity.serial),
        "certificate": CertificateRevoked(serial=identity.serial),
    }[kind]
    club.roster.learn([club.introduce_operator()])

    learned = club.roster.learn([club.say(statement)])

    assert [node_id for node_id, _ in learned.excluded] == [identity.node_id]
    assert names(club.roster) == ["n1"]
    _, refused = welcome(club.roster, keys)
    assert refused is not None
    assert refused.rule in (ValidationRule.REVOKED, ValidationRule.REMOVED)
    reported = mine.learn(decode_membership_records(club.roster.operator_records()))
    assert identity.node_id in dict(reported.excluded)


def test_a_removed_node_returns_with_a_new_certificate_and_a_revoked_one_does_not() -> None:
    from cluster.identity.enrolment import renew

    for statement, returns in ((NodeRemoved, True), (NodeRevoked, False)):
        club = RosterBuilder()
        keys = club.newcomer("n2")
        club.admit(keys)
        club.roster.learn([club.introduce_operator()])
        identity = keys.identity
        said = (
            NodeRemoved(node_id=identity.node_id, serial=identity.serial)
            if statement is NodeRemoved
            else NodeRevoked(node_id=identity.node_id)
        )
        club.roster.learn([club.say(said)])
        renewed = renew(
            keys,
            club.lab.invite(),
            now_unix_seconds=NOW + DAY,
            random_bytes=club.lab.random_bytes,
        )

        learned, refused = welcome(club.roster, renewed)

        assert (refused is None) is returns
        assert bool(learned.readmitted) is returns


def test_a_node_may_be_revoked_before_anybody_has_seen_its_certificate() -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2")
    club.roster.learn([club.introduce_operator()])

    learned = club.roster.learn([club.say(NodeRevoked(node_id=keys.identity.node_id))])

    assert [node_id for node_id, _ in learned.excluded] == [keys.identity.node_id]
    _, refused = welcome(club.roster, keys)
    assert refused is not None


def test_record_from_unknown_operator_is_ignored() -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2")
    club.admit(keys)
    # The log has not introduced the operator ada.
    forged = club.say(NodeRevoked(node_id=keys.identity.node_id))

    refused = club.roster.validate_record(forged)
    club.roster.learn([forged])

    assert refused is not None
    assert refused.rule is ValidationRule.UNKNOWN_OPERATOR
    assert names(club.roster) == ["n1", "n2"]


def test_new_node_reads_the_log_past_a_void_revocation() -> None:
    """The log of operator commands contains a revocation that is not valid.

    A newly joined node still applies the commands after it, as the existing members do.
    """
    club = RosterBuilder()
    bob = add_operator(
        club.lab.keys,
        parse_node_name("bob"),
        now_unix_seconds=NOW,
        random_bytes=club.lab.random_bytes,
    )
    keys = club.newcomer("n2", needs_approval=True)
    welcome(club.roster, keys)
    identity = keys.identity
    said = (
        club.introduce_operator(),
        club.say(CertificateRevoked(serial=bob.operator.serial)),
        club.say(NodeApproved(node_id=identity.node_id, invite_serial=identity.rights.serial)),
        club.say(OperatorAdded(certificate_der=bob.certificate.der), signer=club.lab.keys.signer,
                 operator_id=OperatorId(club.lab.keys.authority.cluster_id)),
    )  # fmt: skip
    for record in said:
        club.roster.learn([record])
    club.admit(keys)
    late = roster_of(club.newcomer("n3"))

    send_records(late, club.roster)

    assert names(late) == names(club.roster) == ["n1", "n2"]
    assert late.log == club.roster.log
    assert late.log.waiting == ()


def test_renewed_certificate_replaces_the_previous_one() -> None:
    from cluster.identity.enrolment import renew

    club = RosterBuilder()
    keys = club.newcomer("n2")
    club.admit(keys)
    renewed = renew(
        keys, club.lab.invite(), now_unix_seconds=NOW + DAY, random_bytes=club.lab.random_bytes
    )

    club.admit(renewed)

    held = club.roster.identity_of(keys.identity.node_id)
    assert held is not None
    assert held.serial == renewed.identity.serial


def test_duplicate_node_name_is_reported_until_an_operator_resolves_it() -> None:
    club = RosterBuilder()
    first, second = club.newcomer("n2"), club.newcomer("n2")
    club.admit(first, NOW)
    club.admit(second, NOW + 1)
    club.roster.learn([club.introduce_operator()])
    shared = club.roster.admission_results.shared_names()
    assert shared == {"n2": (first.identity.node_id, second.identity.node_id)}

    said = NameForgotten(name=first.identity.name, node_id=first.identity.node_id)
    club.roster.learn([club.say(said)])

    assert club.roster.admission_results.shared_names(club.roster.log.forgotten) == {}


def test_malformed_records_are_skipped_and_the_rest_imported() -> None:
    club = RosterBuilder()
    keys = club.newcomer("n2")
    club.admit(keys)
    parts = (b"junk", b"", *club.roster.records_for(()), b"\x93\x01\xa5chain\xc4\x01x")

    fresh = roster_of(club.newcomer("n3"))
    fresh.learn(decode_membership_records(parts))

    assert names(fresh) == ["n1", "n2"]
    with pytest.raises(Malformed):
        fresh.admit([Chain(node_der=b"x", issuer_der=b"y")], now_unix_seconds=NOW)


def test_chain_of_another_cluster_is_rejected() -> None:
    club, other = RosterBuilder(seed=1), RosterBuilder(seed=2)
    stranger = other.newcomer("n2")

    _, refused = welcome(club.roster, stranger)

    assert refused is not None
    assert names(club.roster) == ["n1"]


def test_sync_responder_requests_the_records_it_lacks() -> None:
    club = RosterBuilder()
    members = [club.newcomer(f"n{number}") for number in range(2, 90)]
    for keys in members:
        club.admit(keys)
    poor = roster_of(club.newcomer("x1"))

    lacking = poor.record_store.lacking(club.roster.marks())
    wanted = read_wanted([b"junk", encode_wanted(lacking)])
    poor.learn(decode_membership_records(club.roster.record_store.by_marks(wanted)))

    assert names(poor) == names(club.roster)
    assert poor.record_store.lacking(club.roster.marks()) == ()
    assert read_wanted(club.roster.records_for(())) == ()


def test_invite_overuse_during_partition_is_revoked_after_merge() -> None:
    club = RosterBuilder()
    second = club.newcomer("n2")
    club.admit(second)
    other_side = roster_of(second)
    send_records(other_side, club.roster)
    invite = club.lab.invite(uses=1)
    early, late = club.lab.join(invite, "n3"), club.lab.join(invite, "n4")
    club.admit(early, NOW)
    _, refused = welcome(other_side, late, NOW + 1)
    assert refused is None
    assert "n4" in names(other_side)

    learned = other_side.learn(decode_membership_records(club.roster.records_for(())))
    send_records(club.roster, other_side)

    assert [node_id for node_id, _ in learned.excluded] == [late.identity.node_id]
    assert names(other_side) == names(club.roster) == ["n1", "n2", "n3"]
    approval = NodeApproved(
        node_id=late.identity.node_id, invite_serial=late.identity.rights.serial
    )
    records = [club.introduce_operator(), club.say(approval)]
    again = [other_side.learn([record]) for record in records]
    assert [one.name for one in again[1].readmitted] == ["n4"]
    assert "n4" in names(other_side)
