"""Tests two kinds of signed operator command.

One sets the lower budget that applies after a power feed fails. The other says how much of each
node's draw a circuit carries. If two commands conflict, the safer values apply.
"""

from types import SimpleNamespace

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.identity.operator_records import OpaqueCommand
from cluster.power.ledger.fallback import (
    Fallback,
    Origin,
    decode_fallback,
    encode_fallback,
    fallback_history,
    read_fallbacks,
)
from cluster.power.ledger.portions import (
    WHOLE,
    Portion,
    Portions,
    decode_portions,
    encode_portions,
    read_portions,
)

RACK = "rack:r01"
ONE, TWO = NodeId(b"1" * 16), NodeId(b"2" * 16)
HALF, THIRD = Portion.of(1, 2), Portion.of(1, 3)
STRICT = Fallback(9000, ("a", "b"))
RATING = Fallback(8000, ("a", "b"), 10_000)
ALL_CONCURRENT = SimpleNamespace(latest=list)


def log_of(*statements, decoy):
    """Return a log with these operator commands, mixed with entries that the code under test must
    skip.

    One of those entries has the content of `decoy`, but is marked as another kind of command.
    """
    skipped = (
        object(),
        OpaqueCommand(kind="other", body=decoy.body),
        OpaqueCommand(kind=decoy.kind, body=encode_document((1,))),
    )
    return [
        SimpleNamespace(hash=number, record=SimpleNamespace(statement=statement))
        for number, statement in enumerate((*skipped[:1], *statements, *skipped[1:]))
    ]


def fallback_log(*statements):
    return log_of(*statements, decoy=encode_fallback(RACK, STRICT.at_most(1)))


@pytest.mark.parametrize(
    ("concurrent", "expected"),
    [
        ([None], None),
        ([None, STRICT], STRICT),
        ([STRICT, RATING], RATING._replace(peak_watts=9000)),
    ],
)
def test_lowest_fallback_applies(concurrent, expected):
    log = fallback_log(*(encode_fallback(RACK, fallback) for fallback in concurrent))

    assert read_fallbacks(log, ALL_CONCURRENT) == {RACK: expected}


def test_history_has_each_bound_and_its_origin_since_the_last_removal():
    log = fallback_log(
        encode_fallback(RACK, STRICT),
        encode_fallback(RACK, None),
        encode_fallback(RACK, RATING, Origin.UNDO),
        encode_fallback("rack:r02", None),
        encode_fallback(RACK, STRICT, Origin.FILE),
        encode_fallback(RACK, STRICT),
    )

    assert fallback_history(log, RACK) == [(10_000, "undo"), (9000, "file"), (9000, "hand")]


def test_fallback_names_a_peak_only_above_its_watts():
    assert str(RATING) == "8,000 W with a peak of 10,000 W for feeds a, b"
    assert str(RATING.at_most(7000)) == "7,000 W for feeds a, b"


def test_largest_portions_and_only_the_common_circuits_apply():
    concurrent = (
        Portions(by_node={ONE: HALF, TWO: THIRD}, covers=("a", "b")),
        Portions(by_node={ONE: THIRD, TWO: WHOLE}, covers=("a", "b", "c")),
        Portions(covers=("a",)),
    )
    log = log_of(
        *(encode_portions(RACK, portions) for portions in concurrent),
        decoy=encode_portions(RACK, Portions()),
    )

    portions = read_portions(log, ALL_CONCURRENT)[RACK]

    assert portions == Portions(by_node={ONE: HALF, TWO: WHOLE}, covers=("a",))
    assert (portions.of(ONE), portions.of(None), portions.is_partial) == (HALF, WHOLE, True)
    assert not Portions(by_node={ONE: WHOLE}).is_partial


@pytest.mark.parametrize(
    ("decode", "fields"),
    [
        (decode_fallback, (RACK, 9000, ())),
        (decode_portions, (RACK, 2, (), ())),
        (decode_portions, (RACK, 1, (5,), ())),
        (decode_portions, (RACK, 1, ((ONE, 0),), ())),
    ],
)
def test_invalid_record_is_refused(decode, fields):
    with pytest.raises(Malformed):
        decode(encode_document(fields))
