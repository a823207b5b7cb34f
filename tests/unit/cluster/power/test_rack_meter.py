"""A rack's total draw is the sum of its nodes' reports.

A node that does not report is listed as missing, and not counted as zero. An impossibly high
reading is rejected.
"""

import pytest

from cluster.power.meter import MeterReading, NodeDraw, check_plausible, sum_of_nodes


def _draw(watts: float | None, age_seconds: float | None = 0.5, **rest: bool) -> NodeDraw:
    return NodeDraw(watts=watts, age_seconds=age_seconds, **rest)


def test_rack_draw_includes_configured_unmetered_load() -> None:
    reading = sum_of_nodes([_draw(1000.0), _draw(500.0, 2.0)], static_watts=300)

    assert (reading.watts, reading.age_seconds, reading.missing_count) == (1800.0, 2.0, 0)
    assert reading.is_usable


@pytest.mark.parametrize(
    "silent",
    [
        pytest.param(_draw(None), id="it does not know"),
        pytest.param(_draw(700.0, None), id="of no known age"),
        pytest.param(_draw(700.0, 6.0), id="too old"),
    ],
)
def test_nonreporting_node_is_missing_not_zero(silent: NodeDraw) -> None:
    reading = sum_of_nodes([_draw(1000.0), silent], static_watts=0)

    assert (reading.watts, reading.missing_count) == (1000.0, 1)


def test_rack_draw_is_unknown_without_reports() -> None:
    reading = sum_of_nodes([_draw(None), _draw(None)], static_watts=300)

    assert reading.watts is None
    assert not reading.is_usable


def test_estimated_draws_reduce_accuracy_proportionally() -> None:
    metered = sum_of_nodes([_draw(1000.0)], static_watts=0)
    mixed = sum_of_nodes([_draw(1000.0), _draw(1000.0, is_estimated=True)], static_watts=0)

    assert metered.accuracy_ratio == pytest.approx(0.03)
    assert mixed.accuracy_ratio == pytest.approx(0.09)


def _metered(watts: float | None) -> MeterReading:
    return MeterReading(watts=watts, age_seconds=0.2, accuracy_ratio=0.03, source="strip 1")


@pytest.mark.parametrize(
    ("watts", "is_usable"),
    [
        pytest.param(12_000.0, True, id="as can be"),
        pytest.param(17_999.0, True, id="more than all should draw, and still a meter's word"),
        pytest.param(18_001.0, False, id="more than can be"),
        pytest.param(-1.0, False, id="below nothing"),
        pytest.param(None, False, id="no answer"),
    ],
)
def test_meter_reading_above_slot_capacity_is_implausible(
    watts: float | None, is_usable: bool
) -> None:
    assert check_plausible(_metered(watts), most_watts=12_000).is_usable is is_usable
