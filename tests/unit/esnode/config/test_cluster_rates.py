"""Which of a cluster's rates a node takes, and what an operator's record can set."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from esnode.config import load
from esnode.config.cluster_rates import RATE_KEYS, with_cluster_rates
from esnode.federation.rate_records import decode_rate_record, encode_rate_record

ENERGY, GPU, CURRENCY, CARBON = RATE_KEYS
IN_EUROS = {ENERGY: 0.3, GPU: 2.0, CURRENCY: "EUR", CARBON: 400.0}


@pytest.mark.parametrize(
    ("own", "cluster", "expected"),
    [
        ({}, IN_EUROS, (0.3, 2.0, "EUR", 400.0)),
        ({CARBON: 50}, IN_EUROS, (0.3, 2.0, "EUR", 50.0)),
        ({GPU: 9, CURRENCY: "EUR"}, IN_EUROS, (0.3, 9.0, "EUR", 400.0)),
        ({GPU: 9}, IN_EUROS, (None, 9.0, "USD", 400.0)),
        ({CURRENCY: "CHF"}, IN_EUROS, (None, None, "CHF", 400.0)),
        ({GPU: 0}, {ENERGY: 0.3, GPU: 2.0}, (0.3, 0.0, "USD", None)),
        ({CURRENCY: "EUR"}, {GPU: 2.0}, (None, None, "EUR", None)),
    ],
)
def test_node_keeps_its_own_rates_and_takes_no_price_in_another_currency(own, cluster, expected):
    loaded = with_cluster_rates(load(flags=own, environment={}, file=None), cluster)

    assert tuple(getattr(loaded.config, key) for key in RATE_KEYS) == expected
    assert all(loaded.origins[key].source == "flag" for key in own)


def test_record_sets_no_other_key():
    body = encode_document((1, (("control_mode", "enforce"), ("state_dir", "/x"), (GPU, "2"))))

    assert decode_rate_record(body) == {GPU: 2.0}


@pytest.mark.parametrize(
    "pair", [(GPU, "-1"), (GPU, "nan"), (GPU, "inf"), (GPU, 2), (CURRENCY, "a\x1b[2J"), (GPU,)]
)
def test_record_with_an_invalid_value_is_refused_whole(pair):
    with pytest.raises(Malformed):
        decode_rate_record(encode_document((1, ((ENERGY, "0.3"), pair))))


@given(st.dictionaries(st.sampled_from([ENERGY, GPU, CARBON]), st.none() | st.floats(0, 1e9)))
def test_record_keeps_each_number_exactly(changes):
    assert decode_rate_record(encode_rate_record(changes).body) == changes
