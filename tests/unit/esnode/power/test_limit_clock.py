"""A jump of the wall clock never shortens an operator's temporary power limit, nor hides a
scheduled one.
"""

from types import SimpleNamespace

import pytest

from cluster.power.limit_schedule import RackLimit
from esnode.power.rack import limit_clock as _limit_clock
from esnode.power.rack.limit_clock import LimitClock

START = 1_000_000
BUDGET_WATTS, LIMIT_WATTS = 9000, 4100


def limit_from(start, seconds=1800):
    terms = SimpleNamespace(
        periods=[(start, seconds, 1)], ramp_seconds=0, end_unix_seconds=start + seconds
    )
    limit = SimpleNamespace(
        id=str(start), terms=terms, cancelled_unix_seconds=None, written_unix_seconds=0
    )
    return RackLimit(limit=limit, watts=LIMIT_WATTS)


def limited_minutes(monkeypatch, limits, step_minute, step_seconds):
    """Return the minutes in which a temporary power limit is enforced.

    They count from `START`, on the boot clock.
    """
    minute = 0

    def wall_seconds():
        return START + 60 * minute + 30 + step_seconds * (minute >= step_minute)

    monkeypatch.setattr(_limit_clock, "unix_seconds", wall_seconds)
    monkeypatch.setattr(_limit_clock, "boottime_seconds", lambda: 60.0 * minute)
    clock = LimitClock(lambda: limits)
    limited = []
    for minute in range(200):
        now, step = clock.read()
        stepped = [RackLimit(limit=one.limit, watts=one.watts, step_seconds=step) for one in limits]
        if any(one.level_watts(BUDGET_WATTS, now, now) for one in stepped if not one.is_over(now)):
            limited.append(minute)
    assert clock.read() == (wall_seconds(), 0)
    return limited


@pytest.mark.parametrize(
    ("starts", "step_minute", "step_seconds", "minutes"),
    [
        ([START], 10, 3600, [*range(30)]),
        ([START], 10, -3600, [*range(30), *range(60, 90)]),
        ([START, START + 4800], 10, 3600, [*range(50)]),
        ([START + 7200], 10, 3600, [*range(60, 90)]),
    ],
)
def test_limits_around_a_step(monkeypatch, starts, step_minute, step_seconds, minutes):
    limits = [limit_from(start) for start in starts]

    assert limited_minutes(monkeypatch, limits, step_minute, step_seconds) == minutes
