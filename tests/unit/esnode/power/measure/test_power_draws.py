"""Tests how the agent follows each device's power draw.

It uses the newest reading, ignores short dips, and signals when a load starts or ends.
"""

import pytest

from esnode.model.readings.limits import EnforcedLimit
from esnode.power.measure.device_draws import DeviceLoad, DrawTracker


def record_reading(
    draws: DrawTracker, watts: int | None, at: float, *, is_held_back: bool = False
) -> None:
    said = EnforcedLimit(
        device="gpu0",
        enforced_watts=700,
        requested_watts=700,
        draw_watts=watts,
        is_held_back=is_held_back,
    )
    draws.record_poll([said], at)


@pytest.mark.parametrize(
    ("pause_seconds", "expected"),
    [pytest.param(0.2, 600.0, id="of a job"), pytest.param(0.4, 100.0, id="its end")],
)
def test_short_draw_dip_is_ignored(pause_seconds: float, expected: float) -> None:
    draws = DrawTracker(2.0)
    record_reading(draws, 600, 10.0)

    record_reading(draws, 100, 10.0 + pause_seconds)

    assert draws.newest_watts(["gpu0"]) == expected


def test_snapshot_draw_is_used_without_fast_samples() -> None:
    draws = DrawTracker(2.0)
    record_reading(draws, None, 10.0)

    draws.record_loads(
        {"gpu0": DeviceLoad(draw_watts=300.0, is_capped=True, age_seconds=1.0)}, 10.5
    )

    assert draws.newest_watts(["gpu0"]) == 300.0
    assert not draws.has_changed()


def test_stale_fast_samples_fall_back_to_the_snapshot() -> None:
    draws = DrawTracker(2.0)
    record_reading(draws, 600, 10.0)

    draws.record_loads(
        {"gpu0": DeviceLoad(draw_watts=80.0, is_capped=False, age_seconds=1.0)}, 20.0
    )

    assert draws.newest_watts(["gpu0"]) == 80.0


def test_load_start_and_end_each_signal_one_change() -> None:
    draws = DrawTracker(2.0)
    changes = []
    for at, watts in ((10.0, 80), (10.2, 600), (10.4, 605), (10.6, 80), (11.2, 80), (11.4, 80)):
        record_reading(draws, watts, at)
        changes.append(draws.has_changed())

    assert changes == [True, True, False, False, True, False]


def test_throttled_device_signals_change_at_constant_draw() -> None:
    draws = DrawTracker(2.0)
    record_reading(draws, 400, 10.0)
    draws.has_changed()

    record_reading(draws, 400, 10.2, is_held_back=True)

    assert draws.has_changed()
