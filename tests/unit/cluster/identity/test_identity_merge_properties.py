"""Nodes agree on the cluster's members and on the operators' commands.

Neither the order in which they receive the signed statements, nor receiving one twice, changes the
result.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.base.ids import ClusterId, KeyId, NodeId, NodeName, OperatorId, RackId
from cluster.identity.admission import AdmissionRecord, Admissions, SignedAdmission
from cluster.identity.admission_rules import AdmissionResults, evaluate_admissions
from cluster.identity.certificates import ValidityPeriod
from cluster.identity.chains import IssuingRights
from cluster.identity.extensions import CertificateKind, CertificateTerms
from cluster.identity.operator_log import merge_records
from cluster.identity.operator_records import (
    NodeRevoked,
    OperatorRecord,
    SignedRecord,
    encode_record,
    log_root,
)
from tests.support.examples import examples

CLUSTER = ClusterId(b"c" * 16)
RACK = RackId("r01")
NODES = [NodeId(bytes([number]) * 16) for number in range(1, 7)]
FOUNDING, LIMITED, OPEN = 1, 2, 3
END = 20


def rights(serial: int, uses: int | None, *, may_found: bool = False) -> IssuingRights:
    return IssuingRights(
        kind=CertificateKind.INVITE,
        key_id=KeyId(bytes([serial]) * 16),
        serial=serial,
        racks=(RACK,),
        terms=CertificateTerms(
            kind=CertificateKind.INVITE,
            admit_until_unix_seconds=END,
            uses=uses,
            may_found=may_found,
        ),
        window=ValidityPeriod(begin_unix_seconds=0, end_unix_seconds=1000),
    )


INVITES = {
    FOUNDING: rights(FOUNDING, 1, may_found=True),
    LIMITED: rights(LIMITED, 2),
    OPEN: rights(OPEN, None),
}


@st.composite
def admissions(draw: st.DrawFn) -> SignedAdmission:
    node_id = draw(st.sampled_from(NODES))
    record = AdmissionRecord(
        cluster_id=CLUSTER,
        invite_serial=draw(st.sampled_from((FOUNDING, LIMITED, OPEN))),
        node_id=node_id,
        name=NodeName(f"gpu-{node_id[0]}"),
        rack=RACK,
        roles=(),
        uses=draw(st.integers(1, 3)),
        admitted_by=draw(st.sampled_from(NODES)),
        admitted_unix_seconds=draw(st.integers(0, END + 2)),
    )
    # Signatures are verified before merging, so any bytes will do here.
    return SignedAdmission(record=record, signature=draw(st.binary(min_size=1, max_size=1)) * 64)


SETS = st.lists(admissions(), max_size=12)


@settings(max_examples=examples(300), deadline=None)
@given(one=SETS, two=SETS, three=SETS)
def test_admission_merge_is_order_independent_and_idempotent(
    one: list[SignedAdmission], two: list[SignedAdmission], three: list[SignedAdmission]
) -> None:
    a, b, c = (Admissions().merge(records) for records in (one, two, three))

    assert a.merge(b.records) == b.merge(a.records)
    assert a.merge(b.records).merge(c.records) == a.merge(b.merge(c.records).records)
    assert a.merge(a.records) == a
    assert Admissions().merge(reversed(one)) == a


@settings(max_examples=examples(300), deadline=None)
@given(records=SETS, approved=st.frozensets(st.tuples(st.sampled_from(NODES), st.just(LIMITED))))
def test_accepted_admissions_respect_invite_limits(
    records: list[SignedAdmission], approved: frozenset[tuple[NodeId, int]]
) -> None:
    merged = Admissions().merge(records)

    settlement = evaluate_admissions(merged, invites=INVITES, approved=approved)

    _check_uses(settlement, approved)
    standing = {one.record.node_id for one in settlement.valid}
    for one in settlement.valid:
        record = one.record
        is_approved = (record.node_id, record.invite_serial) in approved
        assert record.admitted_unix_seconds <= END or is_approved
        assert record.admitted_by in standing or is_approved
    # Every record is accepted, is flagged, or duplicates an accepted one.
    flagged = [one.admission for one in settlement.flagged]
    for admission in merged.records:
        pair = (admission.record.node_id, admission.record.invite_serial)
        assert (pair in settlement.pairs) != (admission in flagged)


def _check_uses(settlement: AdmissionResults, approved: frozenset[tuple[NodeId, int]]) -> None:
    for serial, limit in ((FOUNDING, 1), (LIMITED, 2)):
        counted = [pair for pair in settlement.pairs if pair[1] == serial and pair not in approved]
        assert len(counted) <= limit
        assert settlement.uses.get(serial, 0) == len(counted)


@settings(max_examples=examples(200), deadline=None)
@given(records=SETS, word=st.tuples(st.sampled_from(NODES), st.just(LIMITED)))
def test_approval_never_invalidates_another_admission(
    records: list[SignedAdmission], word: tuple[NodeId, int]
) -> None:
    merged = Admissions().merge(records)

    before = evaluate_admissions(merged, invites=INVITES)
    after = evaluate_admissions(merged, invites=INVITES, approved=frozenset({word}))

    if {pair for pair in after.pairs if pair not in before.pairs} <= {word}:
        assert before.pairs <= after.pairs


@st.composite
def operator_records(draw: st.DrawFn) -> SignedRecord:
    record = OperatorRecord(
        cluster_id=CLUSTER,
        sequence=draw(st.integers(1, 3)),
        previous=log_root(CLUSTER),
        statement=NodeRevoked(node_id=draw(st.sampled_from(NODES))),
        signed_by=OperatorId(b"o" * 16),
        written_unix_seconds=draw(st.integers(0, 2)),
    )
    signature = draw(st.binary(min_size=1, max_size=1)) * 64
    return SignedRecord(record=record, payload=encode_record(record), signature=signature)


LOGS = st.lists(operator_records(), max_size=8)


@settings(max_examples=examples(200), deadline=None)
@given(one=LOGS, two=LOGS, three=LOGS)
def test_operator_record_merge_is_order_independent_and_idempotent(
    one: list[SignedRecord], two: list[SignedRecord], three: list[SignedRecord]
) -> None:
    assert merge_records(one, two) == merge_records(two, one)
    assert merge_records(merge_records(one, two), three) == merge_records(
        one, merge_records(two, three)
    )
    assert merge_records(one, one) == merge_records(one)
