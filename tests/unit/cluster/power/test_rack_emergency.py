"""If a meter shows that a rack is above its budget, the nodes lower their caps at once.

Tests the size of that emergency throttle, and how it spreads to the other nodes.
"""

from random import Random

import pytest

from cluster.power.emergency import (
    ALONE_SECONDS_MAX,
    HOLD_SECONDS_MAX,
    HOLD_SECONDS_MIN,
    MEASUREMENT_AGE_SECONDS_MAX,
    MILLION,
    REPEAT_SECONDS,
    WITNESS_SECONDS,
    BroadcastEmergency,
    CutChanged,
    EmergencyMessage,
    EmergencyThrottle,
    UnconfirmedOverload,
    class_cut_ratio,
)
from tests.support.builders.rack_rows import node

ME, OTHER, THIRD = node(1), node(2), node(3)
BUDGET_TOTAL_WATTS = 40_000
DYNAMIC_WATTS = 20_000
NOW = 100.0


def new() -> EmergencyThrottle:
    return EmergencyThrottle(ME, first_stamp=0, rng=Random(7))


def message(cut_parts: int, *, stamp: int = 1, witness: int = 2) -> EmergencyMessage:
    return EmergencyMessage(witness=node(witness), stamp=stamp, cut_parts_per_million=cut_parts)


def measure(
    emergency: EmergencyThrottle, watts: float | None, now: float = NOW, *, age_seconds: float = 0.0
) -> list[int]:
    """Report a measured draw to the emergency throttle.

    Return the power reductions that it broadcasts, in parts per million.
    """
    effects = emergency.handle_summed_draw(
        watts, age_seconds, BUDGET_TOTAL_WATTS, now, budget_watts=DYNAMIC_WATTS
    )
    return [
        effect.message.cut_parts_per_million
        for effect in effects
        if isinstance(effect, BroadcastEmergency)
    ]


def cut(emergency: EmergencyThrottle, now: float = NOW) -> int:
    return emergency.view(now).cut_parts_per_million


@pytest.mark.parametrize(
    ("watts", "age_seconds"),
    [
        pytest.param(39_800.0, 0.0, id="just not too much"),
        pytest.param(None, 0.0, id="not known"),
        pytest.param(99_000.0, MEASUREMENT_AGE_SECONDS_MAX + 0.1, id="long ago"),
    ],
)
def test_no_emergency_without_measured_overdraw(watts: float | None, age_seconds: float) -> None:
    emergency = new()

    assert measure(emergency, watts, age_seconds=age_seconds) == []

    assert cut(emergency) == 0
    assert emergency.throttle_watts(2000, 1) == 0
    assert emergency.deadline() is None


def test_overdraw_throttles_by_excess_plus_margin_and_is_broadcast() -> None:
    emergency = new()

    effects = emergency.handle_summed_draw(
        41_800.0, 0.0, BUDGET_TOTAL_WATTS, NOW, budget_watts=DYNAMIC_WATTS
    )

    # 2000 W of 20 000 W, times 1.15.
    assert effects == [
        BroadcastEmergency(
            message=EmergencyMessage(witness=ME, stamp=1, cut_parts_per_million=115_000)
        ),
        CutChanged(cut_parts_per_million=115_000, reason="the rack draws 41800 W of 40000 W"),
    ]
    assert emergency.throttle_watts(2000, 1) == 230


def test_peers_apply_the_broadcast_throttle() -> None:
    emergency = new()

    effects = emergency.receive(message(115_000), NOW)

    assert effects == [
        CutChanged(
            cut_parts_per_million=115_000,
            reason=f"{OTHER.short} measured the rack over budget",
            witness=OTHER,
        )
    ]
    assert emergency.throttle_watts(2000, 1) == 230


@pytest.mark.parametrize(
    "later",
    [
        pytest.param(message(115_000), id="the same again"),
        pytest.param(message(400_000), id="the same stamp with another cut"),
        pytest.param(message(400_000, stamp=0), id="an older stamp"),
        pytest.param(message(115_000, stamp=2), id="a newer one of the same"),
        pytest.param(message(90_000, witness=3), id="another witness of the same excess"),
        pytest.param(message(400_000, witness=1), id="a word of our own, come back"),
        pytest.param(message(0, stamp=2), id="no cut"),
        pytest.param(message(-5, stamp=2), id="less than none"),
    ],
)
def test_same_overdraw_is_not_throttled_twice(later: EmergencyMessage) -> None:
    emergency = new()
    emergency.receive(message(115_000), NOW)

    assert emergency.receive(later, NOW + 0.2) == []

    assert cut(emergency) == 115_000


def test_throttle_increases_while_overdraw_persists() -> None:
    emergency = new()
    measure(emergency, 41_800.0)

    assert measure(emergency, 40_800.0, NOW + 1) == [172_500]

    assert cut(emergency) == 172_500


@pytest.mark.parametrize(
    ("after_seconds", "age_seconds", "expected"),
    [
        pytest.param(REPEAT_SECONDS - 0.1, 0.0, [], id="too soon"),
        pytest.param(1.0, 0.9, [], id="taken before the cut could show"),
        pytest.param(1.0, 0.4, [230_000], id="taken after it"),
    ],
)
def test_measurement_older_than_the_throttle_is_ignored(
    after_seconds: float, age_seconds: float, expected: list[int]
) -> None:
    emergency = new()
    measure(emergency, 41_800.0)

    again = measure(emergency, 41_800.0, NOW + after_seconds, age_seconds=age_seconds)

    assert again == expected


def test_second_observer_adds_to_the_existing_throttle() -> None:
    emergency = new()
    emergency.receive(message(200_000), NOW)

    assert measure(emergency, 41_800.0, NOW + 1) == [315_000]


def test_single_observer_can_throttle_at_most_half() -> None:
    emergency = new()

    emergency.receive(message(900_000), NOW)
    emergency.receive(message(1_000_000, stamp=2), NOW + 1)

    assert cut(emergency, NOW + 1) == 500_000


@pytest.mark.parametrize(
    ("after_seconds", "expected"),
    [
        pytest.param(WITNESS_SECONDS, 700_000, id="both at one time"),
        pytest.param(WITNESS_SECONDS + 0.1, 500_000, id="one of them long ago"),
    ],
)
def test_two_observers_can_throttle_beyond_half(after_seconds: float, expected: int) -> None:
    emergency = new()
    emergency.receive(message(900_000), NOW)

    emergency.receive(message(700_000, witness=3), NOW + after_seconds)

    assert cut(emergency, NOW + after_seconds) == expected
    assert emergency.view(NOW + after_seconds).witnesses == (
        (OTHER, THIRD) if expected > 500_000 else (THIRD,)
    )


def test_throttle_is_clamped_to_the_available_watts() -> None:
    emergency = new()
    emergency.receive(message(9 * MILLION), NOW)
    emergency.receive(message(9 * MILLION, witness=3), NOW)

    assert emergency.throttle_watts(2000, 1) == 2000
    assert emergency.throttle_watts(-5, 1) == 0


def test_zero_dynamic_budget_broadcasts_a_full_throttle() -> None:
    effects = new().handle_summed_draw(41_800.0, 0.0, BUDGET_TOTAL_WATTS, NOW, budget_watts=0)

    assert isinstance(effects[0], BroadcastEmergency)
    assert effects[0].message.cut_parts_per_million == MILLION


def test_throttle_is_held_then_released_gradually() -> None:
    emergency = new()
    emergency.receive(message(100_000), NOW)
    steps, held = [], []

    now = NOW
    while (due := emergency.deadline()) is not None:
        assert emergency.advance(due - 0.01) == []
        held.append(due - now)
        now = due
        [effect] = emergency.advance(now)
        assert isinstance(effect, CutChanged)
        steps.append(effect.cut_parts_per_million)

    assert steps == [70_000, 49_000, 34_300, 24_010, 16_807, 11_764, 8_234, 0]
    assert HOLD_SECONDS_MIN <= held[0] <= HOLD_SECONDS_MAX
    assert all(5.0 <= seconds <= 10.0 for seconds in held[1:])
    assert emergency.advance(now + 100) == []


def test_repeated_overdraw_extends_the_hold() -> None:
    emergency = new()
    emergency.receive(message(100_000), NOW)

    emergency.receive(message(100_000, stamp=2), NOW + 50)

    due = emergency.deadline()
    assert due is not None
    assert due >= NOW + 50 + HOLD_SECONDS_MIN
    assert cut(emergency, NOW + 50) == 100_000


def test_report_renews_only_the_depth_that_it_asks_for() -> None:
    emergency = new()
    emergency.receive(message(100_000), NOW)

    cuts = []
    for second in range(1, 200):
        emergency.receive(message(50_000, stamp=1 + second), NOW + second)
        emergency.advance(NOW + second)
        cuts.append(cut(emergency))

    assert set(cuts[: int(HOLD_SECONDS_MIN) - 1]) == {100_000}
    assert min(cuts) == cuts[110] == 50_000


def demand_cuts(
    emergency: EmergencyThrottle, seconds: range, *, witness: int = 2
) -> list[UnconfirmedOverload]:
    """Let one peer request a 50% emergency power reduction every second.

    Return the warnings that this node raises because no other source confirms the overload.
    """
    disputed: list[UnconfirmedOverload] = []
    for second in seconds:
        now = NOW + second
        while (due := emergency.deadline()) is not None and due <= now:
            emergency.advance(due)
        effects = emergency.receive(message(500_000, stamp=second + 1, witness=witness), now)
        disputed += [effect for effect in effects if isinstance(effect, UnconfirmedOverload)]
    return disputed


@pytest.mark.parametrize(
    "every_seconds",
    [pytest.param(1, id="each second"), pytest.param(75, id="as seldom as holds the cut")],
)
def test_single_observer_throttle_eventually_decays(every_seconds: int) -> None:
    emergency = new()

    disputed = demand_cuts(emergency, range(0, 1000, every_seconds))

    assert len(disputed) == 1
    assert "unconfirmed reports" in disputed[0].line
    assert cut(emergency) < 500_000


def test_two_observers_sustain_the_throttle_while_overdraw_lasts() -> None:
    emergency = new()
    disputed: list[UnconfirmedOverload] = []
    for second in range(2 * int(ALONE_SECONDS_MAX)):
        disputed += demand_cuts(emergency, range(second, second + 1), witness=2)
        disputed += demand_cuts(emergency, range(second, second + 1), witness=3)

    assert disputed == []
    assert cut(emergency) == 500_000


def test_distrusted_observer_is_trusted_again_after_a_pause() -> None:
    emergency = new()
    demand_cuts(emergency, range(500))

    demand_cuts(emergency, range(2000, 2001))
    alone = cut(emergency)

    assert alone == 500_000


@pytest.mark.parametrize(
    ("cut_ratio", "watts_by_class", "expected"),
    [
        pytest.param(0.1, [], [0.1, 0.1, 0.1, 0.1], id="nothing is known"),
        pytest.param(0.1, [0, 9000, 0, 0], [0.05, 0.1, 0.2, 0.4], id="all of one class"),
        pytest.param(0.1, [0, 8000, 0, 1000], [0.0375, 0.075, 0.15, 0.3], id="two classes"),
        pytest.param(0.4, [0, 8000, 0, 1000], [0.1625, 0.325, 0.65, 1.0], id="one emptied"),
        pytest.param(1.0, [1000, 1000, 1000, 1000], [1.0, 1.0, 1.0, 1.0], id="all emptied"),
        pytest.param(0.5, [1000, 0, 0, 0], [0.5, 1.0, 1.0, 1.0], id="nobody but the first"),
        pytest.param(0.1, [1, 1, 1, 1, 1], [0.1] * 4, id="classes of another version"),
    ],
)
def test_lower_priorities_are_throttled_more_and_total_matches(
    cut_ratio: float, watts_by_class: list[int], expected: list[float]
) -> None:
    ratios = [class_cut_ratio(cut_ratio, priority, watts_by_class) for priority in range(4)]

    assert ratios == pytest.approx(expected)


def test_out_of_range_priority_uses_the_nearest_class() -> None:
    watts_by_class = (1000, 1000, 1000, 1000)

    assert class_cut_ratio(0.1, 9, watts_by_class) == class_cut_ratio(0.1, 3, watts_by_class)
    assert class_cut_ratio(0.1, -1, watts_by_class) == class_cut_ratio(0.1, 0, watts_by_class)
