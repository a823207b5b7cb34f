"""The backoff after failed migrations."""

import pytest

from esnode.jobs.migration.backoff import backoff_remaining_seconds

NOW = 1_800_000_000.0


@pytest.mark.parametrize(
    ("vain_count", "ago_seconds", "left_seconds"),
    [
        pytest.param(1, 20.0, 40.0, id="a minute after the first"),
        pytest.param(1, 60.0, 0.0, id="over"),
        pytest.param(2, 0.0, 300.0, id="five times that after the second"),
        pytest.param(500, 0.0, 3600.0, id="never more than an hour"),
        pytest.param(1, -86_400.0, 0.0, id="the clock was set back"),
    ],
)
def test_backoff_grows_and_expires(
    vain_count: int, ago_seconds: float, left_seconds: float
) -> None:
    assert backoff_remaining_seconds(vain_count, NOW - ago_seconds, NOW) == left_seconds
