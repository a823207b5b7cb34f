"""Stored data expires by its true age, even if the wall clock is wrong or jumps."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.expiry_clock import ExpiryClock
from esnode.base.expiry_file import StoredExpiryClock

NOW, RETENTION = 1_800_000_000, 1000
ERRORS = st.sampled_from([0, 90, -90, 86_400, 10**8, -NOW])


@given(st.lists(st.tuples(st.integers(0, 50), ERRORS), max_size=150))
def test_recent_data_never_expires_and_old_data_does(ticks):
    clock, now, written = ExpiryClock(), 0, []
    for seconds, error in ticks:
        now += seconds
        clock.advance(now, NOW + now + error)
        written.append((now, NOW + now + error))
        recent = [stamp for at, stamp in written if at >= now - RETENTION]
        assert clock.cutoff_unix_seconds(RETENTION) <= min(recent)
    for later in (now, now + RETENTION):
        clock.advance(later, NOW + later)
    assert clock.cutoff_unix_seconds(RETENTION) == NOW + now


def test_running_time_accumulates_across_restarts(tmp_path):
    for start in (NOW, NOW + 10**8):
        clock = StoredExpiryClock(tmp_path / "clock.json")
        clock.advance(0, start)
        clock.advance(600, start + 600)
    assert clock.cutoff_unix_seconds(RETENTION) == NOW + 200


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b'{"periods": 3}', b'{"running_seconds": 1e999}']
)
def test_damaged_file_resumes_at_the_newest_entry(tmp_path, content):
    (tmp_path / "clock.json").write_bytes(content)
    clock = StoredExpiryClock(tmp_path / "clock.json", newest_unix_seconds=NOW)
    clock.advance(0, NOW + 10**8)
    assert clock.cutoff_unix_seconds(RETENTION) == NOW - RETENTION
