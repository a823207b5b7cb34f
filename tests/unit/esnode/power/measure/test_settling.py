"""Tests how the agent measures the time that a GPU's draw takes to fall after its
limit is lowered.
"""

import pytest

from esnode.power.measure.settling import WATCH_SECONDS, ObservedSettleTime, SettleTimeTracker


def after(draws: list[tuple[float, float]]) -> ObservedSettleTime | None:
    """Lower a GPU to 400 W at 100 s, report these (time, watts) draws, and return the estimate."""
    settling = SettleTimeTracker()
    settling.record_limit("gpu0", 400, is_lowering=True, now=100.0)
    for at, watts in draws:
        settling.record_draws({"gpu0": (watts, 0.1)}, at + 0.1)
    return settling.observed


@pytest.mark.parametrize(
    ("draws", "expected"),
    [
        pytest.param([(100.5, 380.0)], None, id="it drew less anyway"),
        pytest.param([(100.5, 600.0)], None, id="not below yet"),
        pytest.param([(100.5, 600.0), (101.0, 410.0)], (0.5, 1.0), id="within the meter's error"),
        pytest.param([(100.0, 600.0), (100.5, 390.0)], None, id="read before the limit was taken"),
        pytest.param(
            [(101.0, 600.0), (102.0, 500.0), (103.0, 390.0), (104.0, 600.0)], (2.0, 3.0), id="late"
        ),
        pytest.param(
            [(101.0, 600.0), (101.0 + WATCH_SECONDS, 600.0)], (61.0, 61.0), id="it does not obey"
        ),
    ],
)
def test_settle_time_is_observed_from_draw_crossing_the_new_limit(
    draws: list[tuple[float, float]], expected: tuple[float, float] | None
) -> None:
    seen = after(draws)

    known = seen and (round(seen.at_least_seconds, 6), round(seen.at_most_seconds, 6))
    assert known == expected


def test_intervening_raise_discards_the_settle_observation() -> None:
    settling = SettleTimeTracker()
    settling.record_limit("gpu0", 400, is_lowering=True, now=100.0)
    settling.record_draws({"gpu0": (600.0, 0.0)}, 100.5)
    settling.record_limit("gpu0", 700, is_lowering=False, now=101.0)
    settling.record_draws({"gpu0": (390.0, 0.0)}, 102.0)

    assert settling.observed is None


def test_settle_estimate_drops_the_slowest_percent() -> None:
    settling = SettleTimeTracker()
    for number in range(100):
        began = 100.0 * number
        settling.record_limit("gpu0", 400, is_lowering=True, now=began)
        slow = 30.0 if number == 50 else 0.5
        settling.record_draws({"gpu0": (600.0, 0.0)}, began + slow)
        settling.record_draws({"gpu0": (390.0, 0.0)}, began + slow + 0.5)

    assert settling.observed == ObservedSettleTime(
        at_least_seconds=0.5, at_most_seconds=1.0, lowerings_count=100
    )
