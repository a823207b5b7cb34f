import pytest

from esnode.power.measure.supply import Efficiency
from esnode.power.measure.uncapped_estimate import UncappedLoadEstimator

FLAT = Efficiency(points=((0, 0.8),))


def record_reading(
    rest: UncappedLoadEstimator,
    now: float,
    *,
    draw: float,
    devices: float | None,
    cap: int | None = None,
) -> None:
    rest.observe(draw_watts=draw, devices_watts=devices, cap_watts=cap, efficiency=FLAT, now=now)


def test_data_sheet_value_is_the_initial_estimate() -> None:
    assert UncappedLoadEstimator(2000).watts == 2000


def test_observed_peak_applies_at_once_with_margin() -> None:
    rest = UncappedLoadEstimator(1000)

    record_reading(rest, 0.0, draw=5000.0, devices=1999.0)

    # 5,000 W at the inlet mean less than 4,001 W of load, of which the devices draw 1,999 W.
    assert rest.watts == 2103  # 2002 * 1.05, rounded up


def test_learned_peak_decays_slowly() -> None:
    rest = UncappedLoadEstimator(1000)
    record_reading(rest, 0.0, draw=5000.0, devices=2000.0)
    worst = rest.watts

    for second in range(1, 61):
        record_reading(rest, float(second), draw=3750.0, devices=2000.0)

    # After one minute of the ten, a tenth of the 1,000 W and of their margin has decayed.
    assert worst - rest.watts == pytest.approx(100, abs=6)


def test_unknown_device_draw_does_not_update_the_estimate() -> None:
    rest = UncappedLoadEstimator(1000)

    record_reading(rest, 0.0, draw=5000.0, devices=None)

    assert rest.watts == 1000


def test_an_excess_over_the_cap_is_added_each_second_until_the_cap_holds() -> None:
    rest = UncappedLoadEstimator(1000)

    for second in range(4):
        record_reading(rest, float(second), draw=4100.0, devices=None, cap=4000)

    assert rest.surplus_watts == 300
    assert rest.watts == 1300


def test_excess_is_not_integrated_over_sampling_gaps() -> None:
    rest = UncappedLoadEstimator(1000)
    record_reading(rest, 0.0, draw=4100.0, devices=None, cap=4000)

    record_reading(rest, 3600.0, draw=4100.0, devices=None, cap=4000)

    assert rest.surplus_watts == 200


def test_the_surplus_never_exceeds_the_cap() -> None:
    rest = UncappedLoadEstimator(1000)

    for second in range(100):
        record_reading(rest, float(second), draw=9000.0, devices=None, cap=4000)

    assert rest.surplus_watts == 4000


def test_surplus_decays_while_the_cap_holds() -> None:
    rest = UncappedLoadEstimator(1000)
    for second in range(4):
        record_reading(rest, float(second), draw=4100.0, devices=None, cap=4000)

    for second in range(4, 54):
        record_reading(rest, float(second), draw=3900.0, devices=None, cap=4000)
    after_50_seconds = rest.surplus_watts
    for second in range(54, 1000):
        record_reading(rest, float(second), draw=3900.0, devices=None, cap=4000)

    assert after_50_seconds == 111  # 300 / e, rounded up
    assert rest.surplus_watts == 0


def test_zero_elapsed_time_changes_nothing() -> None:
    rest = UncappedLoadEstimator(1000)
    record_reading(rest, 5.0, draw=4100.0, devices=None, cap=4000)

    record_reading(rest, 5.0, draw=4100.0, devices=None, cap=4000)
    record_reading(rest, 4.0, draw=4100.0, devices=None, cap=4000)

    assert rest.watts == 1000
