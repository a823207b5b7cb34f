"""Tests the keys and selectors of time series in the metrics history."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.base.inputs.errors import BadValue
from esnode.insights.history.series import parse_selectors, series_key, split_key


@settings(derandomize=True, deadline=None)
@given(st.dictionaries(st.sampled_from("abc"), st.text('an\\"{},= \n\r\u2028é*')))
def test_any_key_splits_back_and_selects_itself(labels):
    key = series_key("m", labels)
    assert split_key(key) == ("m", labels)
    assert [selector.matches(key) for selector in parse_selectors(f"{key}, x")] == [True, False]


@pytest.mark.parametrize(
    ("text", "is_match"),
    [
        ("gpu_up", True),
        ("esnode_gpu*", True),
        ("gpu_up { uuid = GPU-1 }", True),
        ("gpu", False),
        ("*{uuid=x}", False),
    ],
)
def test_selector_spellings_match_the_series(text, is_match):
    assert parse_selectors(text)[0].matches('esnode_gpu_up{uuid="GPU-1"}') is is_match


@pytest.mark.parametrize(
    "text", ["a*b", "a{", 'a{x=~"y"}', "a{x=1,x=2}", "a b", "a;--", "a," * 3000], ids=len
)
def test_invalid_selectors_are_rejected(text):
    with pytest.raises(BadValue):
        parse_selectors(text)
