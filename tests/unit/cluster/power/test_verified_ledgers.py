"""A node that restarts while its peers are silent cannot ask them whether its disk is an old copy.

It may then raise its cap only if it has other proof that its stored share of the budget is current.
"""

import random

import pytest

from cluster.base.structs import replace
from cluster.power.actuator import Actuator
from cluster.power.rack_power import RackPower
from tests.support.harness.power import stepped_ledgers as ledger_bench
from tests.support.harness.power.stepped_ledgers import DOMAIN_ID, NOW, A, B, founded_log, opened

STATE = opened(A, founded_log()).ledger.state


def started(verified):
    power = RackPower(
        own_id=A,
        rack_domain_id=DOMAIN_ID,
        ledgers={DOMAIN_ID: STATE},
        may_open=False,
        actuator=Actuator(maximum_watts=1000, is_gate_open=False, now=NOW),
        signer=ledger_bench.SIGNERS[0],
        verifier=ledger_bench.KEYS,
        public_key_of=ledger_bench.PUBLIC_KEYS.get,
        rng=random.Random(1),
    )
    power.continue_from(verified)
    power.start(NOW)
    power.handle_poll(0, NOW)
    return power


def test_unchanged_ledger_raises_the_cap_and_is_passed_on():
    power = started([STATE])

    assert power._target_watts(NOW) == 500
    assert power.verified_ledgers() == [STATE]


@pytest.mark.parametrize("verified", [[], [replace(STATE, out_sequences={B: 1})]])
def test_unverified_or_restored_ledger_keeps_the_first_cap(verified):
    power = started(verified)

    assert power._target_watts(NOW) == 0
    assert power.verified_ledgers() == []


def test_restored_memory_ends_the_trust():
    power = started([STATE])

    power.recheck_rollback(NOW)
    power.handle_write_result(0, NOW)

    assert power._target_watts(NOW) == 0
    assert power.verified_ledgers() == []


def test_disputed_ledger_is_not_passed_on():
    power = started([STATE])

    power._domains[DOMAIN_ID].ledger._rollback_detector.check_credit(B, 1)

    assert power._target_watts(NOW) == 0
    assert power.verified_ledgers() == []
