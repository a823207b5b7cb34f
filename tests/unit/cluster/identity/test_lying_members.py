"""A malicious member signs false statements that it has admitted other nodes.

These must not use up invites, block real nodes, or change another member's name or rack.
"""

from dataclasses import replace

import pytest

from cluster.base.ids import NodeId, NodeName, RackId
from cluster.identity.admission import AdmissionRecord, SignedAdmission, sign_admission
from cluster.identity.enrolment import NodeKeys, renew
from cluster.identity.operator_records import NodeRevoked
from cluster.membership import admission_store
from cluster.node.factory import chain_of
from tests.support.builders.identities import NOW, R01, R02
from tests.support.builders.rosters import RosterBuilder, roster_of, send_records


def forged_admission(liar: NodeKeys, about: NodeKeys, **changes: object) -> SignedAdmission:
    """Return a false statement, signed by `liar`, that it has admitted the node `about` to the
    cluster.

    `changes` overrides the statement's fields.
    """
    record = AdmissionRecord(
        cluster_id=liar.authority.cluster_id,
        invite_serial=about.identity.rights.serial,
        node_id=about.identity.node_id,
        name=about.identity.name,
        rack=about.identity.rack,
        roles=about.identity.roles,
        uses=1,
        admitted_by=liar.identity.node_id,
        admitted_unix_seconds=NOW + 1,
    )
    return sign_admission(replace(record, **changes), liar.signer)  # type: ignore[arg-type]


@pytest.fixture
def club() -> RosterBuilder:
    return RosterBuilder()


@pytest.fixture
def liar(club: RosterBuilder) -> NodeKeys:
    keys = club.newcomer("liar")
    club.admit(keys)
    return keys


def invented(number: int) -> dict[str, object]:
    return {"node_id": NodeId(number.to_bytes(16)), "name": NodeName(f"x{number}")}


def test_fake_admissions_do_not_consume_invite_uses(club: RosterBuilder, liar: NodeKeys) -> None:
    honest = club.newcomer("n2", uses=2)
    club.admit(honest, now=NOW + 60)

    club.roster.learn([forged_admission(liar, honest, **invented(number)) for number in range(9)])

    assert club.roster.identity_of(honest.identity.node_id) is not None
    assert club.roster.active_alarms() == ()


def test_fake_admissions_are_not_stored(club: RosterBuilder, liar: NodeKeys) -> None:
    marks = club.roster.marks()

    for batch in range(30):
        lies = [
            forged_admission(liar, liar, **invented(batch * 100 + number)) for number in range(100)
        ]
        assert club.roster.learn(lies).membership_records == ()

    assert club.roster.marks() == marks


def test_admissions_per_member_and_node_are_bounded(club: RosterBuilder, liar: NodeKeys) -> None:
    honest = club.newcomer("n2")
    club.admit(honest)
    before = len(club.roster.marks())

    for later in range(50):
        club.roster.learn([forged_admission(liar, honest, admitted_unix_seconds=NOW + 100 - later)])

    assert len(club.roster.marks()) == before + admission_store.SAME_MAX


def test_pending_admission_flood_does_not_block_a_valid_node(
    club: RosterBuilder, liar: NodeKeys
) -> None:
    other = roster_of(liar)
    other.learn([forged_admission(liar, liar, **invented(number)) for number in range(3000)])

    send_records(other, club.roster)

    assert other.is_local_node_admitted


@pytest.mark.parametrize(
    ("name", "rack"),
    [pytest.param("n9", R01, id="another-name"), pytest.param("n2", R02, id="another-rack")],
)
def test_member_cannot_change_another_members_name_or_rack(
    club: RosterBuilder, liar: NodeKeys, name: str, rack: RackId
) -> None:
    honest = club.newcomer("n2")
    club.admit(honest)
    invite = club.lab.invite(rack)
    renamed = replace(honest, identity=replace(honest.identity, name=NodeName(name)))
    made = renew(renamed, invite, now_unix_seconds=NOW + 60, random_bytes=club.lab.random_bytes)

    club.roster.learn([chain_of(made), forged_admission(liar, made)])

    held = club.roster.identity_of(honest.identity.node_id)
    assert held is not None
    assert (held.name, held.rack) == ("n2", R01)


def test_certificates_of_one_node_by_one_invite_are_bounded(club: RosterBuilder) -> None:
    invite = club.lab.invite()
    keys = club.lab.join(invite, "n2")
    club.admit(keys)

    for later in range(40):
        again = renew(
            keys, invite, now_unix_seconds=NOW + later, random_bytes=club.lab.random_bytes
        )
        club.roster.learn([chain_of(again)])
    fresh = renew(
        keys, club.lab.invite(), now_unix_seconds=NOW + 90, random_bytes=club.lab.random_bytes
    )
    club.admit(fresh)

    assert len(club.roster.marks()) < 30
    held = club.roster.identity_of(keys.identity.node_id)
    assert held is not None
    assert held.serial == fresh.identity.serial


def test_batch_and_incremental_log_import_agree(club: RosterBuilder) -> None:
    records = [club.introduce_operator()]
    records += [club.say(NodeRevoked(node_id=NodeId(bytes([n]) * 16))) for n in range(1, 30)]
    slow = RosterBuilder().roster

    learned = club.roster.learn(reversed(records))
    for record in records:
        slow.learn([record])

    assert len(learned.records) == 30
    assert club.roster.log.records == slow.log.records
    assert len(club.roster.withdrawals()) == 29
