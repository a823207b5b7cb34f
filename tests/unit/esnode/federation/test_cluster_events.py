"""A cluster event carries the time at which it happened.

A node that joins does not report old events as new, and a clean restart is not reported as a
failure.
"""

from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeId, OperatorId
from cluster.base.members import MemberState
from cluster.gossip.effects import MemberChanged
from cluster.identity.operator_records import NodeRemoved, OperatorRecord, SignedRecord
from cluster.membership.peer import OperatorRecordAccepted
from esnode.federation.events import ClusterEvents
from esnode.views.text.event_filter import MigrationFolder, event_type

PEER = NodeId(b"\x03" * 16)
START = 1_800_000_000


@pytest.fixture
def node():
    node = SimpleNamespace(now=START, incarnation=1)
    node.events = ClusterEvents(lambda: node.now, lambda _: node.incarnation)
    node.events.begin("n1", "started")
    return node


def change(node, at, before, after, reason=""):
    node.now = START + at
    effect = MemberChanged(
        node_id=PEER,
        before=before and MemberState(before),
        after=MemberState(after),
        reason=reason,
    )
    event = node.events.record_effect(effect, lambda _: "n3")
    return event and (event["before"], event["after"])


def accept(node, at, written):
    node.now = START + at
    record = OperatorRecord(
        cluster_id=b"c" * 16, sequence=2, previous=b"", signed_by=OperatorId(b"o" * 16),
        statement=NodeRemoved(node_id=PEER, serial=1), written_unix_seconds=START + written,
    )  # fmt: skip
    effect = OperatorRecordAccepted(record=SignedRecord(record=record, payload=b"", signature=b""))
    return node.events.record_effect(effect, lambda _: "n3", lambda _: "ada")


def test_joining_node_does_not_replay_old_records(node):
    assert accept(node, at=1, written=-1800) is None


def test_late_record_has_its_own_time_and_names(node):
    event = accept(node, at=900, written=300)

    assert event["unix_seconds"] == START + 300
    assert event["reason"] == "record 2 by operator 'ada': node n3 was removed"


def test_joining_node_does_not_replay_an_old_failure(node):
    change(node, 1, None, "alive")

    assert change(node, 1, "alive", "suspect") is None
    assert change(node, 9, "suspect", "failed") is None
    assert change(node, 20, "failed", "alive", "restarted") == ("failed", "alive")
    assert change(node, 21, "alive", "suspect") == ("alive", "suspect")


def test_clean_restart_is_not_a_failure(node):
    node.events.record_stop(PEER, "n3")

    assert change(node, 2, "alive", "suspect") is None
    assert change(node, 9, "suspect", "failed") is None
    assert change(node, 20, "failed", "alive", "restarted") == ("stopped", "alive")


def test_crash_after_an_unnoticed_restart_is_a_failure(node):
    node.events.record_stop(PEER, "n3")
    node.incarnation = 2

    assert change(node, 5, "alive", "suspect") == ("alive", "suspect")


@pytest.mark.parametrize(
    ("steps", "shown"),
    [
        ("moving,stopping,queued again,moving,came,started,moved,stopping", "moved,stopping"),
        ("moving,stopping,queued again,not moved,started", "not moved,started"),
        ("submitted,moving,came,moved,started", "submitted,moved,started"),
        ("came,started", "came,started"),
    ],
)
def test_migration_is_one_line(steps, shown):
    events = [{"kind": "job", "step": step, "jobs": ["a", "id"]} for step in steps.split(",")]
    kept = list(filter(MigrationFolder(events).is_shown, events))

    assert [event["step"] for event in kept] == shown.split(",")
    assert [event_type(event) for event in kept].count("migration") == 1
