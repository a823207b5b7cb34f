"""A node stores the cluster's members and its own incarnation number, and restores them after a
restart.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from cluster.base.durable import StorageError
from cluster.base.ids import NodeId
from cluster.gossip.effects import HighWaterMark
from cluster.gossip.messages import Address, Version
from cluster.identity.operator_records import NodeRevoked
from cluster.membership.records import decode_membership_records, encode_membership_record
from cluster.node.state_store import (
    EPOCH,
    HEADS,
    OPERATOR_LOG,
    ROSTER_LOG,
    ClusterStateStore,
    delete_cluster_state,
)
from tests.support.builders.rosters import RosterBuilder, roster_of

OWN = NodeId(b"o" * 16)
OTHER = NodeId(b"x" * 16)


def head(node_id: NodeId, epoch: int) -> HighWaterMark:
    return HighWaterMark(
        node_id=node_id,
        member=Version(epoch=epoch, sequence=3),
        state=Version(epoch=epoch, sequence=77),
    )


def test_each_restart_increments_the_epoch(tmp_path: Path) -> None:
    assert [ClusterStateStore(tmp_path).begin(OWN).epoch for _ in range(3)] == [1, 2, 3]


def test_persisted_state_is_restored(tmp_path: Path) -> None:
    club = RosterBuilder()
    club.admit(club.newcomer("n2"))
    club.roster.learn([club.introduce_operator()])
    club.roster.learn([club.say(NodeRevoked(node_id=OTHER))])
    records = decode_membership_records(club.roster.records_for(()))
    keeping = ClusterStateStore(tmp_path)
    keeping.begin(OWN)

    keeping.persist_records(records)
    keeping.persist_marks([head(OTHER, 4), head(OWN, 1)], {OTHER: Address("10.0.0.2:7947")})
    remembered = ClusterStateStore(tmp_path).begin(OWN)

    assert sorted(map(repr, remembered.records)) == sorted(map(repr, records))
    assert remembered.marks == {OTHER: head(OTHER, 4)}
    assert remembered.addresses == {OTHER: "10.0.0.2:7947"}
    assert remembered.notes == ()


def test_departure_of_a_member_is_remembered_after_restart(tmp_path: Path) -> None:
    keeping = ClusterStateStore(tmp_path)
    keeping.begin(OWN)
    gone = replace(head(OTHER, 4), has_left=True)

    keeping.persist_marks([gone], {OTHER: Address("10.0.0.2:7947")})

    assert ClusterStateStore(tmp_path).begin(OWN).marks == {OTHER: gone}


def test_lost_epoch_is_recovered_from_high_water_marks(tmp_path: Path) -> None:
    keeping = ClusterStateStore(tmp_path)
    keeping.begin(OWN)
    keeping.persist_marks([head(OWN, 41)], {})
    (tmp_path / EPOCH).write_bytes(b"\0" * 128)

    remembered = ClusterStateStore(tmp_path).begin(OWN)

    assert remembered.epoch == 42
    assert any("damaged" in note for note in remembered.notes)


def test_damaged_roster_tail_is_reported_and_the_rest_loaded(tmp_path: Path) -> None:
    club = RosterBuilder()
    club.admit(club.newcomer("n2"))
    keeping = ClusterStateStore(tmp_path)
    keeping.begin(OWN)
    keeping.persist_records(decode_membership_records(club.roster.records_for(())))
    path = tmp_path / ROSTER_LOG
    path.write_bytes(path.read_bytes()[:-5])

    remembered = ClusterStateStore(tmp_path).begin(OWN)

    assert len(remembered.records) == 3
    assert any("truncated a damaged tail" in note for note in remembered.notes)


def test_revocation_after_a_corrupt_record_survives_restart(tmp_path: Path) -> None:
    club = RosterBuilder()
    thief = club.newcomer("n2")
    club.admit(thief)
    club.roster.learn([club.introduce_operator()])
    before = club.say(NodeRevoked(node_id=OTHER))
    revoked = club.say(NodeRevoked(node_id=thief.identity.node_id))
    club.roster.learn([before, revoked])
    ClusterStateStore(tmp_path).persist_records(
        decode_membership_records(club.roster.records_for(()))
    )
    path = tmp_path / OPERATOR_LOG
    damaged = bytearray(path.read_bytes())
    damaged[damaged.index(encode_membership_record(before)) + 50] ^= 0x10
    path.write_bytes(damaged)

    ClusterStateStore(tmp_path).read_records()  # as by an agent that then fails to bind its port
    remembered = ClusterStateStore(tmp_path).begin(OWN)
    roster = roster_of(club.founder)
    roster.learn(remembered.records)
    again = ClusterStateStore(tmp_path).begin(OWN)

    assert "revoked" in roster.withdrawals()[thief.identity.node_id]
    assert remembered.has_lost_records
    assert f"{len(encode_membership_record(before)) + 8} bytes were damaged" in remembered.losses[0]
    assert "recovered automatically" in remembered.losses[0]
    assert "esnode cluster log" in remembered.losses[0]
    assert again.losses == ()
    assert set(map(encode_membership_record, again.records)) == set(
        map(encode_membership_record, remembered.records)
    )


def test_torn_record_write_is_not_reported_as_data_loss(tmp_path: Path) -> None:
    club = RosterBuilder()
    ClusterStateStore(tmp_path).persist_records([club.introduce_operator()])
    path = tmp_path / OPERATOR_LOG
    path.write_bytes(path.read_bytes()[:-5])

    remembered = ClusterStateStore(tmp_path).begin(OWN)

    assert remembered.losses == ()
    assert remembered.has_lost_records


def test_startup_fails_if_the_epoch_cannot_be_persisted(tmp_path: Path) -> None:
    (tmp_path / EPOCH).mkdir()

    with pytest.raises(StorageError, match="epoch"):
        ClusterStateStore(tmp_path).begin(OWN)


def test_state_is_reset_for_a_different_cluster(tmp_path: Path) -> None:
    keeping = ClusterStateStore(tmp_path)
    keeping.begin(OWN)
    keeping.persist_marks([head(OTHER, 4)], {})

    delete_cluster_state(tmp_path)

    assert not (tmp_path / HEADS).exists()
    assert ClusterStateStore(tmp_path).begin(OWN).epoch == 1
