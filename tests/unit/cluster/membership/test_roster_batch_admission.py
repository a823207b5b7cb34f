"""A batch of joining nodes is admitted with one signature."""

from dataclasses import replace

from cluster.base.ids import parse_node_name
from cluster.identity.admission import SignedAdmission
from cluster.identity.enrolment import join
from cluster.identity.refusals import ValidationRule
from cluster.membership.records import Chain, decode_membership_records
from cluster.node.factory import chain_of
from tests.support.builders.identities import NOW
from tests.support.builders.rosters import RosterBuilder, names, roster_of


def test_batch_admission_matches_sequential_admission() -> None:
    club = RosterBuilder()
    invite = club.lab.invite(uses=2)
    limited = [chain_of(club.lab.join(invite, f"n{number}")) for number in range(2, 5)]
    others = [chain_of(club.newcomer(f"n{number}")) for number in range(5, 7)]

    learned, refused = club.roster.admit([*limited, *others, others[0]], now_unix_seconds=NOW)

    assert {one: why.rule for one, why in refused.items()} == {
        limited[2]: ValidationRule.USES_SPENT
    }
    assert names(club.roster) == ["n1", "n2", "n3", "n5", "n6"]
    admissions = [one for one in learned.membership_records if isinstance(one, SignedAdmission)]
    assert [one.record.uses for one in admissions] == [1, 2, 1, 1]
    assert len({one.signature for one in admissions}) == 1


def test_key_with_two_names_in_one_batch_keeps_the_first() -> None:
    club = RosterBuilder()
    invite = club.lab.invite()

    def same_key(count: int) -> bytes:
        return b"k" * 32 if count == 32 else club.lab.random_bytes(count)

    both = [
        join(invite, parse_node_name(name), now_unix_seconds=NOW, random_bytes=same_key)
        for name in ("aa", "bb")
    ]
    club.roster.admit(map(chain_of, both), now_unix_seconds=NOW)
    reported = roster_of(club.newcomer("n9"))
    reported.learn(decode_membership_records(club.roster.records_for(())))

    assert both[0].identity.node_id == both[1].identity.node_id
    assert names(club.roster) == names(reported) == ["aa", "n1"]


def test_batch_signature_is_invalid_for_other_admissions() -> None:
    club = RosterBuilder()
    newcomers = [club.newcomer(f"n{number}") for number in range(2, 6)]
    club.roster.admit(map(chain_of, newcomers), now_unix_seconds=NOW)
    records = decode_membership_records(club.roster.records_for(()))
    first, *others = [one for one in records if isinstance(one, SignedAdmission) and one.proof]
    fresh = roster_of(newcomers[0])

    forged = [replace(first, proof=one.proof) for one in others if one.proof != first.proof]
    chains = [one for one in records if isinstance(one, Chain)]
    founding = [one for one in records if isinstance(one, SignedAdmission) and not one.proof]
    fresh.learn([*chains, *founding, *forged])

    assert forged
    assert names(fresh) == ["n1"]
    fresh.learn([first])
    assert names(fresh) == ["n1", first.record.name]
