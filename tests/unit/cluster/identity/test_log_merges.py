"""Two operators can sign commands at the same time, without seeing each other's.

Tests how nodes merge such commands, and the cost of reading a long log of commands.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.base.ids import OperatorId
from cluster.base.structs import replace
from cluster.identity.keyring import Ed25519Verifier, read_certificate
from cluster.identity.log_history import History, encode_merges, merged_heads
from cluster.identity.operator_log import read_log
from cluster.identity.operator_records import (
    CertificateRevoked,
    OpaqueCommand,
    OperatorRecord,
    sign_record,
)
from cluster.membership.record_store import RecordStore
from cluster.membership.records import SyncRequest, decode_request, encode_request
from cluster.power.declarations import Declaration, encode_declaration
from cluster.power.ledger.commands import (
    BudgetSet,
    ChangePrepared,
    GenesisCommand,
    Slot,
    encode_power_command,
)
from cluster.power.ledger.domain_config import domain_configs_of, read_domain_configs
from cluster.power.units import SHARES_TOTAL
from esnode.power.budgets.cuts import budgets_before_cuts
from esnode.sdk.base.log import verified_log_of
from tests.support.builders.identities import NOW
from tests.support.builders.rosters import RosterBuilder, roster_of
from tests.support.examples import examples

R01, R02 = "rack:r01", "rack:r02"


def power(command):
    kind, body = encode_power_command(command)
    return OpaqueCommand(kind=kind, body=body)


def budget(rack, watts, *settles):
    hashes = tuple(one.hash for one in settles)
    return power(BudgetSet(domain_id=rack, budget_watts=watts, settles=hashes))


def merge(*heads):
    return next(encode_merges([one.hash for one in heads]))


class TwoRackLog(RosterBuilder):
    def __init__(self):
        super().__init__()
        self.roster.learn([self.introduce_operator()])
        node_id = self.founder.identity.node_id
        for rack in (R01, R02):
            genesis = GenesisCommand(
                domain_id=rack, budget_watts=2000, margin_ppm=0, shares=((node_id, SHARES_TOTAL),),
                slots=(Slot(name="u1", floor_watts=100, node_id=node_id),),
            )  # fmt: skip
            self.base = self.sign(power(genesis))

    def sign(self, statement, after=None, *, by_authority=False):
        after = after or self.records[-1]
        signer = (self.lab.keys if by_authority else self.operator).signer
        record = OperatorRecord(
            cluster_id=after.record.cluster_id, sequence=after.record.sequence + 1,
            previous=after.hash, statement=statement, written_unix_seconds=NOW + len(self.records),
            signed_by=OperatorId.of_public_key(signer.public_key),
        )  # fmt: skip
        self.records.append(sign_record(record, signer))
        self.roster.learn(self.records[-1:])
        return self.records[-1]

    def budgets(self):
        configs = domain_configs_of(self.roster.log).values()
        return [(one.budget_watts, one.version.is_unanimous) for one in configs]


def test_concurrent_raises_of_different_racks_both_apply_without_an_alert():
    log = TwoRackLog()
    log.sign(budget(R01, 2200), log.base)
    log.sign(budget(R02, 2300), log.base)

    assert log.budgets() == [(2200, True), (2300, True)]
    assert log.roster.active_alarms() == ()


def test_conflicting_budgets_keep_the_lower_until_the_next_budget():
    log = TwoRackLog()
    cut = log.sign(budget(R01, 1500), log.base)
    log.sign(budget(R01, 2200), log.base)
    assert "forks" in log.roster.active_alarms()[0]

    log.sign(budget(R02, 2100, cut))
    assert log.budgets() == [(1500, False), (2100, True)]
    log.sign(budget(R01, 1800, cut))
    assert log.budgets() == [(1800, True), (2100, True)]
    assert log.roster.active_alarms() == ()


def test_concurrent_raises_cannot_exceed_a_divided_domain():
    log = TwoRackLog()
    site = Declaration(domain_id="site:main", budget_watts=4500, parts=(R01, R02))
    base = log.sign(encode_declaration(site))
    first = log.sign(budget(R01, 2500), base)
    log.sign(budget(R02, 2500), base)
    assert log.budgets() == [(2000, False), (2000, False)]

    log.sign(budget(R02, 2500, first))
    assert log.budgets() == [(2000, False), (2500, True)]


def test_raise_yields_to_a_concurrent_layout_change_but_not_to_a_later_one():
    log = TwoRackLog()
    log.sign(budget(R01, 2200), log.base)
    raised = log.sign(budget(R02, 2200))
    log.sign(power(ChangePrepared(domain_id=R01, margin_ppm=1)), log.base)
    log.sign(merge(raised))
    log.sign(power(ChangePrepared(domain_id=R02, margin_ppm=1)))

    assert log.budgets() == [(2000, False), (2200, True)]


def test_revocation_spares_only_the_branches_that_the_authority_merged():
    log = TwoRackLog()
    known = log.sign(budget(R01, 1500), log.base)
    hidden = log.sign(budget(R02, 9000), log.base)
    log.sign(merge(hidden), log.base)
    log.sign(merge(known), by_authority=True)
    log.sign(CertificateRevoked(serial=log.operator.operator.serial), by_authority=True)
    log.sign(budget(R01, 9000), known)

    assert log.budgets() == [(1500, True), (2000, True)]


def test_revocation_that_overtakes_its_predecessor_keeps_the_earlier_budgets():
    log = TwoRackLog()
    log.sign(budget(R01, 1500))
    log.sign(CertificateRevoked(serial=log.operator.operator.serial), by_authority=True)
    peer = roster_of(log.founder)

    peer.learn([*log.records[:-2], log.records[-1]])

    assert (len(domain_configs_of(peer.log)), peer.log.operators) == (2, {})


@settings(max_examples=examples(40))
@given(st.lists(st.tuples(st.integers(1, 3), st.integers(0, 6), st.booleans()), max_size=10))
def test_incremental_log_and_history_match_their_definitions(steps):
    log = TwoRackLog()
    for back, other, is_first in steps:
        heads = log.records[-other:][:1] if 0 < other < 4 else ()
        log.sign(budget(R01 if is_first else R02, 1000, *heads), log.records[-back])
        assert log.roster.log == read_log(
            log.records, log.lab.keys.authority, verifier=Ed25519Verifier(),
            read_certificate=read_certificate,
        )  # fmt: skip

    history, ancestors = History(log.records), {}
    for signed in log.records:
        parents = {signed.record.previous, *merged_heads(signed.record.statement)}
        known = ancestors[signed.hash] = parents.union(*(ancestors.get(one, ()) for one in parents))
        assert all(history.knows(signed, one) == (one.hash in known) for one in log.records)


_STEP = st.tuples(
    st.sampled_from([1, 1, 1, 1, 2, 3]),
    st.sampled_from(["budget"] * 4 + ["peak", "settle", "merge", "create", "margin", "meters"]),
    st.sampled_from([R01, R01, R02, "rack:r03", "row:a"]),
    st.integers(90, 3000),
)


@settings(max_examples=examples(100))
@given(st.lists(_STEP, min_size=6, max_size=16))
def test_configs_updated_by_each_record_equal_those_of_the_whole_log(steps):
    log = TwoRackLog()
    first = domain_configs_of(log.roster.log)[R01].genesis
    fixed = Slot(name=R02, floor_watts=500, is_static=True)
    for back, kind, key, watts in steps:
        others, slots = log.roster.log.heads[:-1], first.slots + (fixed,) * (key == "row:a")
        statements = {
            "budget": budget(key, watts),
            "peak": power(BudgetSet(domain_id=key, budget_watts=watts, peak_watts=watts + 9)),
            "settle": budget(key, watts, *others),
            "merge": merge(*others, log.base),
            "create": power(replace(first, domain_id=key, slots=slots)),
            "margin": power(ChangePrepared(domain_id=key, margin_ppm=10 * watts)),
            "meters": encode_declaration(
                Declaration(domain_id=key, budget_watts=watts, meters=("m",))
            ),
        }
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("cluster.power.ledger.domain_config._VERSIONS_MAX", 2)
            log.sign(statements[kind], log.records[-back])
            assert domain_configs_of(log.roster.log) == read_domain_configs(log.roster.log.records)
        assert budgets_before_cuts(log.roster.log) == budgets_before_cuts(replace(log.roster.log))


def test_records_beyond_the_marks_of_a_request_are_not_sent_again():
    own, peer = RecordStore(), RecordStore()
    for number in range(8000):
        for store in (own, peer) if number else (peer,):
            store.add_chain(number.to_bytes(16), b"%d" % number)
    request = SyncRequest(marks=own.summary()[1], buckets=own.buckets())
    request = decode_request(encode_request(request))

    sent = peer.about((), (*request.marks, *peer.marks_in(request.buckets)))

    assert b"0" in sent
    assert len(sent) < 20


def test_long_log_is_verified_once_and_syncs_only_the_difference(monkeypatch):
    log = TwoRackLog()
    monkeypatch.setattr("cluster.base.signatures.CACHE_MAX", 8)
    log.sign(budget(R01, 9000))
    for hour in range(1100):
        log.sign(budget(R01, 1000 + hour))
    peer = roster_of(log.founder)
    peer.learn(log.records)
    digests, marks = peer.record_store.summary()
    request = decode_request(encode_request(SyncRequest(marks=marks, digests=digests)))
    checks, verify = [], Ed25519Verifier.verify
    monkeypatch.setattr(
        Ed25519Verifier, "verify", lambda *own, **signed: checks.append(1) or verify(*own, **signed)
    )

    log.sign(budget(R01, 1500))
    assert len(checks) == len(log.roster.operator_records(request.marks, request.digests)) == 1
    log.sign(budget(R02, 1500), log.base)
    assert (
        len(log.roster.operator_records(request.marks, request.digests)) == 257
    )  # and one old block
    assert verified_log_of(log.records, log.lab.keys.authority) == log.roster.log
    assert len(checks) < 10
    versions = domain_configs_of(log.roster.log)[R01].budgets
    assert (len(versions), versions[0].watts) == (258, 8900)


def test_command_accepts_no_forged_record_before_another_signature():
    log = TwoRackLog()
    forged = [replace(log.sign(budget(R01, watts)), signature=bytes(64)) for watts in (8000, 9000)]
    last = log.sign(budget(R02, 1000), by_authority=True)

    verified = verified_log_of([*log.records[:3], *forged, last], log.lab.keys.authority)

    assert verified.records == tuple(log.records[:3])
