"""Tests operator keys with limited rights, and the temporary power limits that they sign.

A key can be restricted to certain commands, certain racks and a period of time.
"""

import random

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, NodeName, OperatorId
from cluster.identity.chains import validate_operator
from cluster.identity.enrolment import add_operator
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.limit_records import (
    LIMITS_PER_KEY_MAX,
    LimitAdded,
    LimitCancelled,
    Period,
    decode_limit_command,
    encode_limit_command,
)
from cluster.identity.operator_records import (
    CertificateRevoked,
    NameForgotten,
    NodeRevoked,
    OpaqueCommand,
    OperatorAdded,
    OperatorRecord,
    log_root,
    sign_record,
)
from cluster.identity.permissions import OperatorRole, Permissions
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.node.factory import make_roster
from cluster.node.state_store import ClusterStateStore
from esnode.sdk.base.log import VerifiedLog, renewed_cancellations
from tests.support.builders.identities import DAY, NOW, Lab

NODE = NodeId(bytes(16))


class Cluster:
    def __init__(self):
        self.lab = Lab()
        self.node = self.lab.join(self.lab.invite(), "gpu-01")
        self.roster = make_roster(self.node, ())

    def key(self, role, racks=(), **options):
        permissions = Permissions(role=OperatorRole(role), racks=racks)
        keys = add_operator(
            self.lab.keys, NodeName(role), now_unix_seconds=NOW, permissions=permissions,
            random_bytes=self.lab.random_bytes, **options,
        )  # fmt: skip
        added = OperatorAdded(
            certificate_der=keys.certificate.der, is_restricted=permissions.is_restricted
        )
        self.roster.learn([self.chained(self.lab.keys, added)])
        return keys

    def sign(self, keys, statement, sequence=0, previous=b"", at=NOW):
        record = OperatorRecord(
            cluster_id=self.lab.keys.authority.cluster_id, sequence=sequence, previous=previous,
            statement=statement, signed_by=OperatorId.of_public_key(keys.signer.public_key),
            written_unix_seconds=at,
        )  # fmt: skip
        return sign_record(record, keys.signer)

    def chained(self, keys, statement):
        records = self.roster.log.records
        previous = records[-1].hash if records else log_root(self.lab.keys.authority.cluster_id)
        return self.sign(keys, statement, len(records) + 1, previous)

    def limit(self, keys, rack="r01", start=NOW, seconds=60):
        terms = LimitAdded(rack_watts=((rack, 5000),), periods=(Period(start, seconds),))
        return self.sign(keys, encode_limit_command(terms))

    def cancel(self, keys, limit, at=NOW):
        end = decode_limit_command(limit.record.statement).end_unix_seconds
        command = LimitCancelled(limit_hash=limit.hash, planned_end_unix_seconds=end)
        return self.sign(keys, encode_limit_command(command), at=at)

    def rule(self, record):
        refused = self.roster.validate_record(record)
        self.roster.learn([record])
        stored = (*self.roster.log.records, *self.roster.limit_log.records)
        assert (record in stored) == (refused is None)
        return refused and refused.rule


def budget(rack):
    return OpaqueCommand(kind="power-budget", body=encode_document((f"rack:{rack}", 9000, ())))


STATEMENTS = {
    "own budget": budget("r01"),
    "other budget": budget("r02"),
    "drain": OpaqueCommand(kind="work-drain", body=encode_document((1,))),
    "forget": NameForgotten(name=NodeName("gpu-09"), node_id=NODE),
    "revoke": NodeRevoked(node_id=NODE),
}


@pytest.mark.parametrize(
    ("role", "racks", "allowed"),
    [
        ("curtail", (), set()),
        ("operator", ("r01",), {"own budget"}),
        ("operator", (), STATEMENTS.keys() - {"revoke"}),
        ("admin", (), set(STATEMENTS)),
    ],
)
def test_role_and_scope_decide_which_log_records_an_agent_accepts(role, racks, allowed):
    cluster = Cluster()
    keys = cluster.key(role, racks)
    rules = {name: cluster.rule(cluster.chained(keys, one)) for name, one in STATEMENTS.items()}
    assert rules == {name: None if name in allowed else ValidationRule.ROLES for name in rules}


def test_restricted_certificate_never_passes_as_a_full_one():
    cluster = Cluster()
    keys, authority = cluster.key("curtail"), cluster.lab.keys
    as_admin = cluster.chained(authority, OperatorAdded(certificate_der=keys.certificate.der))
    assert cluster.rule(as_admin) is ValidationRule.KIND
    result = validate_operator(keys.certificate, authority.authority, Ed25519Verifier())
    assert isinstance(result, ValidationFailure)


def test_limit_must_be_within_the_racks_and_lifetime_of_its_key():
    cluster = Cluster()
    keys = cluster.key("curtail", ("r01",), ttl_seconds=DAY)
    assert cluster.rule(cluster.limit(keys, "r02")) is ValidationRule.ROLES
    assert cluster.rule(cluster.limit(keys, seconds=DAY + 1)) is ValidationRule.LIFETIME
    assert cluster.rule(cluster.limit(keys, seconds=DAY)) is None
    assert not cluster.roster.log.forks


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("role", "racks", "is_cancelled"),
    [("own", (), True), ("curtail", (), False), ("operator", ("r02",), False), ("admin", (), True)],
)
def test_cancellation_needs_permission_in_either_order(order, role, racks, is_cancelled):
    cluster = Cluster()
    owner = cluster.key("curtail")
    limit = cluster.limit(owner)
    cancel = cluster.cancel(owner if role == "own" else cluster.key(role, racks), limit)
    for record in (limit, cancel)[::order]:
        cluster.roster.learn([record])
    (result,) = cluster.roster.limit_log.limits
    assert (result.cancelled_unix_seconds is not None) == is_cancelled


def test_revoking_a_key_lifts_its_limits():
    cluster = Cluster()
    keys = cluster.key("curtail")
    cluster.roster.learn([cluster.limit(keys)])
    revocation = CertificateRevoked(serial=keys.operator.serial)
    cluster.roster.learn([cluster.chained(cluster.lab.keys, revocation)])
    assert cluster.roster.limit_log.limits == ()
    assert len(cluster.roster.operator_records()) == len(cluster.roster.log.records)


@pytest.mark.parametrize("order", [1, -1])
def test_cancellation_outlasts_the_revocation_of_its_key(order):
    cluster = Cluster()
    keys, authority, roster = cluster.key("operator"), cluster.lab.keys, cluster.roster
    limit = cluster.limit(authority, seconds=30 * DAY)
    roster.learn([limit, cluster.cancel(keys, limit, at=NOW + 10)])
    log = VerifiedLog(signed=(), log=roster.log, waiting=0, limit_log=roster.limit_log)
    renewed = renewed_cancellations(log, authority, keys.operator.serial, NOW + DAY)
    revocation = cluster.chained(authority, CertificateRevoked(serial=keys.operator.serial))
    for record in (*renewed, revocation)[::order]:
        roster.learn([record])
    assert [one.is_pending(NOW + DAY) for one in roster.limit_log.limits] == [False]


def test_later_cancellation_is_stored_beside_one_by_another_key(tmp_path):
    cluster, store = Cluster(), ClusterStateStore(tmp_path)
    store.begin(NODE)
    limit = cluster.limit(cluster.lab.keys)
    later = cluster.cancel(cluster.lab.keys, limit, at=NOW + 5)
    store.persist_records([limit, cluster.cancel(cluster.key("operator"), limit), later])
    assert later in ClusterStateStore(tmp_path).begin(NODE).records


def test_cancelled_limits_neither_block_a_new_limit_nor_return():
    cluster = Cluster()
    keys, count = cluster.key("curtail"), LIMITS_PER_KEY_MAX
    distant = [cluster.limit(keys, start=NOW + 300 * DAY + n) for n in range(count)]
    cluster.roster.learn([*distant, *(cluster.cancel(keys, limit) for limit in distant)])
    urgent = cluster.limit(keys, seconds=3600)
    assert cluster.rule(urgent) is None

    short = [cluster.limit(keys, start=NOW + n) for n in range(2 * count)]
    cluster.roster.learn([*short, *(cluster.cancel(keys, limit, at=NOW + 1) for limit in short)])
    cluster.roster.learn(distant)  # from a node that was down
    limit_log = cluster.roster.limit_log
    assert [one.hash for one in limit_log.limits if one.is_pending(NOW + 2)] == [urgent.hash]
    assert len(limit_log.records) <= 3 * count


def test_expired_limits_do_not_accumulate_in_memory_on_disk_or_in_a_join(tmp_path):
    cluster, store = Cluster(), ClusterStateStore(tmp_path)
    store.begin(NODE)
    keys = cluster.key("curtail")
    limits = [cluster.limit(keys, start=NOW + 100 * n) for n in range(LIMITS_PER_KEY_MAX + 20)]
    for limit in limits:
        store.persist_records(cluster.roster.learn([limit]).membership_records)

    newest = set(limits[-LIMITS_PER_KEY_MAX:])
    assert set(cluster.roster.limit_log.records) == newest
    assert set(ClusterStateStore(tmp_path).begin(NODE).records) == newest
    assert len(cluster.roster.operator_records()) == 1 + LIMITS_PER_KEY_MAX
    assert cluster.roster.learn(limits[:20]).records == ()


def test_damaged_limit_is_decoded_or_refused_as_malformed():
    chance, refusals = random.Random(1), 0
    terms = LimitAdded(rack_watts=(("r01", 5000),), periods=(Period(NOW, 60, 3),), reason="grid")
    statement = encode_limit_command(terms)
    assert decode_limit_command(statement) == terms
    for _ in range(2000):
        body = bytearray(statement.body)
        body[chance.randrange(len(body))] = chance.randrange(256)
        try:
            decode_limit_command(OpaqueCommand(kind=statement.kind, body=bytes(body)))
        except Malformed:
            refusals += 1
    assert 0 < refusals < 2000
