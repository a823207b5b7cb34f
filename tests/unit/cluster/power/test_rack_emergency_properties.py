"""Property tests of the emergency throttle, which lowers caps when a meter shows an overload.

For example, it never raises a cap and always ends. Also checks the bounds of a node's estimated
demand.
"""

from random import Random

from hypothesis import given
from hypothesis import strategies as some

from cluster.power.emergency import (
    HOLD_SECONDS_MIN,
    MILLION,
    EmergencyMessage,
    EmergencyThrottle,
    class_cut_ratio,
)
from tests.support.builders.rack_rows import node

messages = some.builds(
    EmergencyMessage,
    witness=some.integers(2, 5).map(node),
    stamp=some.integers(0, 6),
    cut_parts_per_million=some.integers(-10, 2 * MILLION),
)
pauses = some.floats(0.0, 30.0)
events = some.lists(
    some.tuples(pauses, some.one_of(messages, some.floats(0.0, 90_000.0), some.none())),
    max_size=25,
)


@given(events, some.integers(0, 2**32))
def test_emergency_never_raises_a_cap(
    story: list[tuple[float, EmergencyMessage | float | None]], seed: int
) -> None:
    emergency, now = EmergencyThrottle(node(1), first_stamp=0, rng=Random(seed)), 0.0

    for pause, event in story:
        now += pause
        before = emergency.view(now).cut_parts_per_million
        if isinstance(event, EmergencyMessage):
            emergency.receive(event, now)
        elif event is not None:
            emergency.handle_summed_draw(event, 0.5, 40_000, now, budget_watts=20_000)
        else:
            emergency.advance(now)
        after = emergency.view(now).cut_parts_per_million

        assert 0 <= after <= MILLION
        assert after >= before or event is None
        assert 0 <= emergency.throttle_watts(2000, 1) <= 2000
        assert (after > 0) <= (emergency.deadline() is not None)


@given(some.lists(messages, max_size=12))
def test_duplicate_emergency_messages_are_idempotent(received: list[EmergencyMessage]) -> None:
    emergency = EmergencyThrottle(node(1), first_stamp=0, rng=Random(1))
    for message in received:
        emergency.receive(message, 0.0)
    due = emergency.deadline()

    for message in received:
        assert emergency.receive(message, 1.0) == []

    assert emergency.deadline() == due


@given(events)
def test_one_false_observer_throttles_at_most_half(
    story: list[tuple[float, EmergencyMessage | float | None]],
) -> None:
    emergency, now = EmergencyThrottle(node(1), first_stamp=0, rng=Random(1)), 0.0

    for pause, event in story:
        now += pause
        if isinstance(event, EmergencyMessage) and event.witness == node(2):
            emergency.receive(event, now)

    assert emergency.view(now).cut_parts_per_million <= MILLION // 2


@given(events, some.integers(0, 2**32))
def test_every_throttle_is_eventually_released(
    story: list[tuple[float, EmergencyMessage | float | None]], seed: int
) -> None:
    emergency, now = EmergencyThrottle(node(1), first_stamp=0, rng=Random(seed)), 0.0
    for pause, event in story:
        now += pause
        if isinstance(event, EmergencyMessage):
            emergency.receive(event, now)
    ended_at = now

    for _ in range(30):
        due = emergency.deadline()
        if due is None:
            break
        now = max(now, due)
        emergency.advance(now)

    assert emergency.view(now).cut_parts_per_million == 0
    assert now == ended_at or now - ended_at >= HOLD_SECONDS_MIN - sum(pause for pause, _ in story)


@given(some.floats(0.0, 1.0), some.lists(some.integers(0, 50_000), min_size=4, max_size=4))
def test_class_throttles_sum_to_the_total(cut_ratio: float, watts_by_class: list[int]) -> None:
    ratios = [class_cut_ratio(cut_ratio, priority, watts_by_class) for priority in range(4)]

    given_watts = sum(watts * ratio for watts, ratio in zip(watts_by_class, ratios, strict=True))
    assert given_watts >= cut_ratio * sum(watts_by_class) * (1 - 1e-9) - 1e-6
    assert given_watts <= cut_ratio * sum(watts_by_class) * (1 + 1e-9) + 1e-6
    assert ratios == sorted(ratios)
