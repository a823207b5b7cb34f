"""Messages about invites format times as the standard library does."""

from hypothesis import given
from hypothesis import strategies as st

from cluster.identity.admission_rules import utc
from esnode.base.times import utc_text


@given(st.integers(0, 2**37))
def test_invite_time_matches_the_standard_library(unix_seconds):
    assert utc(unix_seconds) == utc_text(unix_seconds)
