"""A calibration's load does not count as the demand of the work after it."""

import pytest

from esnode.power.forecast.uncapped_draw import UncappedDraws
from tests.unit.esnode.power.forecast.test_one_speed import snapshot, with_reading


def idle():
    return with_reading(snapshot(70, 700), utilization_ratio=0.0)


def test_load_is_forgotten_although_the_next_job_shows_the_same_processes():
    draws = UncappedDraws()
    draws.observe(snapshot(690, 700))

    draws.forget_when_idle()
    for later in (snapshot(690, 700), idle(), snapshot(565, 410)):
        draws.observe(later)

    assert draws.ratio("gpu") is None


def test_later_job_keeps_its_draw_through_a_pause():
    draws = UncappedDraws()
    draws.observe(snapshot(690, 700))

    draws.forget_when_idle()
    for later in (idle(), snapshot(565, 700), idle(), snapshot(565, 410)):
        draws.observe(later)

    assert draws.ratio("gpu") == pytest.approx(565 / 700)
