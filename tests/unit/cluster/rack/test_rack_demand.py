"""Tests how a node estimates the watts that it would use, from its present draw and its cap."""

from dataclasses import replace

import pytest

from cluster._aliases._retired.demand import (
    FOLLOW_SECONDS,
    HOLD_SECONDS,
    DemandEstimate,
    DemandTracker,
    PowerSample,
    is_at_cap,
)

IDLE = PowerSample(
    draw_watts=3000.0, cap_watts=6000.0, is_capped=False, floor_watts=2000, maximum_watts=4000
)
"""A node that draws 1 kW more than its minimum, and far less than its cap."""
NEAR_CAP = replace(IDLE, draw_watts=3000.0, cap_watts=3000.0, is_capped=None)
HELD_BACK = replace(NEAR_CAP, is_capped=True, room_watts=1500.0)


def drawing(draw_watts: float) -> PowerSample:
    return replace(IDLE, draw_watts=draw_watts)


def demands(*steps: tuple[float, PowerSample], is_any_short: bool = False) -> list[int]:
    demand = DemandTracker()
    return [demand.read(load, now, is_any_short=is_any_short).demand_watts for now, load in steps]


def test_demand_is_the_draw_above_the_floor_with_head_room() -> None:
    assert demands((0.0, IDLE)) == [1050]


def test_draw_below_the_floor_gives_zero_demand() -> None:
    assert demands((0.0, drawing(1500.0))) == [0]


def test_demand_rises_with_the_draw_at_once() -> None:
    assert demands((0.0, IDLE), (0.1, drawing(5000.0))) == [1050, 3150]


def test_demand_is_never_above_what_the_hardware_can_draw() -> None:
    assert demands((0.0, drawing(9000.0))) == [4000]


def test_unknown_draw_gives_maximum_demand_marked_estimated() -> None:
    demand = DemandTracker()

    unknown = demand.read(replace(IDLE, draw_watts=None), 0.0, is_any_short=False)
    known = demand.read(IDLE, 1.0, is_any_short=False)

    assert unknown == DemandEstimate(demand_watts=4000, is_estimated=True)
    assert known == DemandEstimate(demand_watts=1050, is_estimated=False)


def test_throttled_devices_add_their_potential_draw_to_demand() -> None:
    more = replace(HELD_BACK, draw_watts=4000.0, cap_watts=4000.0, room_watts=500.0)

    asked = demands((0.0, IDLE), (0.1, HELD_BACK), (1.0, HELD_BACK), (2.0, more))

    assert asked == [1050, 1050 + 1500, 1050 + 1500, 2100 + 500]


def test_demand_near_the_cap_grows_in_rate_limited_steps() -> None:
    asked = demands(*((float(second), NEAR_CAP) for second in range(8)))

    # The demand rises by a quarter each second, but by no more than a fifth of the range.
    assert asked == [1313, 1641, 2051, 2564, 3205, 4000, 4000, 4000]


def test_node_with_zero_allocation_has_nonzero_demand() -> None:
    load = replace(IDLE, draw_watts=2000.0, cap_watts=2000.0, is_capped=None)

    assert demands((0.0, load), (1.0, load)) == [40, 80]


def test_demand_growth_rate_is_independent_of_sampling_rate() -> None:
    asked = demands(*((tenth / 10, NEAR_CAP) for tenth in range(11)))

    assert asked[0] == 1313
    assert asked[10] == 1313 + 800


def test_demand_decays_gradually_after_a_hold_time() -> None:
    busy, quiet = drawing(5000.0), drawing(3000.0)

    felt = demands(
        (0.0, busy),
        (1.0, quiet),
        (HOLD_SECONDS, quiet),
        (HOLD_SECONDS + 1.0, quiet),
        (HOLD_SECONDS + 2.0, quiet),
        (HOLD_SECONDS + 60.0, quiet),
    )

    # 1050 + 2100 * exp(-1 / 3), and the same again.
    assert felt == [3150, 3150, 3150, 2555, 2129, 1050]


def test_new_peak_restarts_the_hold_time() -> None:
    busy, quiet = drawing(5000.0), drawing(3000.0)

    felt = demands((0.0, busy), (9.0, quiet), (9.5, busy), (19.0, quiet), (19.6, quiet))

    assert felt == [3150, 3150, 3150, 3150, 2770]


def test_hold_time_is_skipped_while_a_peer_is_short_of_power() -> None:
    felt = demands((0.0, drawing(5000.0)), (0.1, IDLE), is_any_short=True)

    assert felt == [3150, 1050]


def test_raised_cap_gets_a_grace_period_even_during_shortage() -> None:
    raised = replace(HELD_BACK, is_capped=False, room_watts=0.0, cap_watts=4500.0)

    felt = demands(
        (0.0, HELD_BACK),
        (1.0, raised),
        (1.0 + FOLLOW_SECONDS, raised),
        (1.1 + FOLLOW_SECONDS, raised),
        is_any_short=True,
    )

    assert felt == [2550, 2550, 2550, 1050]


def test_lower_hardware_maximum_reduces_demand_immediately() -> None:
    smaller = replace(drawing(3000.0), maximum_watts=2000)

    assert demands((0.0, drawing(5000.0)), (1.0, smaller)) == [3150, 2000]


@pytest.mark.parametrize(
    ("draw_watts", "cap_watts", "is_capped", "expected"),
    [
        pytest.param(2100.0, 6000.0, True, True, id="the hardware says so"),
        pytest.param(3899.0, 4000.0, False, False, id="below 95 % of what is above the floor"),
        pytest.param(3900.0, 4000.0, False, True, id="95 % of what is above the floor"),
        pytest.param(1999.0, 2050.0, False, False, id="it idles below the floor"),
        pytest.param(1999.0, 2050.0, None, True, id="the same, and nobody says why"),
        pytest.param(1900.0, 2050.0, None, False, id="below 95 % of the whole cap"),
        pytest.param(None, 4000.0, None, False, id="no draw is known"),
        pytest.param(None, 4000.0, True, True, id="no draw is known, but the hardware speaks"),
        pytest.param(3900.0, None, None, False, id="nothing holds it"),
    ],
)
def test_a_node_is_at_its_cap_by_its_hardware_or_by_its_draw(
    draw_watts: float | None, cap_watts: float | None, is_capped: bool | None, expected: bool
) -> None:
    load = replace(IDLE, draw_watts=draw_watts, cap_watts=cap_watts, is_capped=is_capped)

    assert is_at_cap(load) is expected
