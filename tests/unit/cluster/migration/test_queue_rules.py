"""Tests the signed commands with which an operator sets per-user limits on jobs, and exceptions to
them.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.migration.queue_rules import (
    LIMIT_RANGES,
    QueueChange,
    QueueRules,
    UserLimits,
    decode_queue_change,
    encode_queue_change,
)

LIMITS = {
    name: st.none() | st.integers(allowed[0], allowed[-1]) for name, allowed in LIMIT_RANGES.items()
}


def test_exception_overrides_only_the_limits_that_it_names():
    rules = QueueRules().after(QueueChange(limits={"gpu_count": 4, "run_seconds": 60}))
    rules = rules.after(QueueChange(user="ada", limits={"run_seconds": None}))
    rules = rules.after(QueueChange(limits={"gpu_count": 2}, is_fair=False))

    assert rules.limits_of("ada") == UserLimits(gpu_count=2)
    assert rules.limits_of("bob") == UserLimits(gpu_count=2, run_seconds=60)
    reset = rules.after(QueueChange(user="ada", is_reset=True))
    assert (reset.limits_of("ada"), reset.is_fair) == (rules.limits_of("bob"), False)


@given(st.fixed_dictionaries({}, optional=LIMITS), st.booleans(), st.none() | st.booleans())
def test_change_survives_the_log(limits, is_reset, is_fair):
    change = QueueChange(user="ada", limits=limits, is_reset=is_reset, is_fair=is_fair)

    assert decode_queue_change(encode_queue_change(change)) == change


def test_limit_of_a_later_version_is_ignored():
    body = encode_document((1, "", (("gpu_count", 1), ("watts", 5)), False, None, "more"))

    assert decode_queue_change(body).limits == {"gpu_count": 1}


@pytest.mark.parametrize(
    "fields",
    [
        (2, "", (), False, None),
        (1, "a\n", (), False, None),
        (1, "", (("priority", 10),), False, None),
        (1, "", (("gpu_count", True),), False, None),
    ],
)
def test_unreadable_record_is_refused(fields):
    with pytest.raises(Malformed):
        decode_queue_change(encode_document(fields))
