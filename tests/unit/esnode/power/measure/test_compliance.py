"""The agent checks from a device's draw whether it obeys its power limit, even while that limit
changes.
"""

import random

import pytest

from esnode.power.measure.compliance import WAIT_SECONDS, ComplianceMonitor

SETTLE_SECONDS = 2.0


def play(
    limits: list[tuple[float, int | None]],
    draws: list[tuple[float, float]],
    until: float,
) -> tuple[ComplianceMonitor, list[str]]:
    """Feed these limits and draws of a 700 W GPU, as (time, watts), to the check that GPUs obey
    limits.

    Return that check's state and its warnings.
    """
    monitor, lines = ComplianceMonitor(SETTLE_SECONDS), []
    monitor.record_limit("gpu0", 700, -100.0)
    events = sorted([(at, 0, watts) for at, watts in limits] + [(at, 1, w) for at, w in draws])
    for at, is_draw, watts in events:
        if at > until:
            break
        if is_draw:
            lines += monitor.record_draws({"gpu0": (watts, 0.0)}, at)
        else:
            monitor.record_limit("gpu0", watts, at)
    return monitor, lines


def each(seconds: float, watts: float, since: float, until: float) -> list[tuple[float, float]]:
    return [
        (since + seconds * number, watts) for number in range(1 + int((until - since) / seconds))
    ]


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        pytest.param([(0.0, 350)], 600, id="one limit"),
        pytest.param([(0.0, 350), (0.6, 370)], 600, id="a little more meanwhile"),
        pytest.param([(0.0, 350), (0.6, 370), (1.9, 340)], 600, id="it moves all the time"),
        pytest.param([(0.0, 350), (0.6, 700)], None, id="allowed again"),
        pytest.param([(0.0, 350), (0.6, 700), (0.8, 350)], None, id="allowed in between"),
        pytest.param([(0.0, 350), (0.6, None), (0.8, 350)], None, id="unknown in between"),
    ],
)
def test_changing_limit_does_not_reset_the_noncompliance_timer(limits, expected):
    monitor, _ = play(limits, each(0.2, 600.0, -1.0, 2.0), 2.0)

    assert monitor.drawn_watts("gpu0", 2.0) == expected


def test_reading_before_a_small_limit_change_still_counts():
    monitor, _ = play([(0.0, 350), (1.9, 370)], [(1.8, 600.0)], 2.0)

    assert monitor.drawn_watts("gpu0", 2.0) == 600
    assert monitor.drawn_watts("gpu0", 2.1 + WAIT_SECONDS) is None


def test_device_following_falling_limits_is_compliant():
    limits = [(0.5 * step, 700 - 20 * step) for step in range(1, 16)]
    draws = [(at + 1.9, float(watts)) for at, watts in limits]  # late, but within the settling time

    for until in (at for at, _ in draws):
        monitor, lines = play(limits, draws, until)
        assert monitor.drawn_watts("gpu0", until) is None
        assert lines == []


def test_noncompliant_device_is_reported_once_across_limit_changes():
    limits = [(float(second), 350 + second % 7) for second in range(600)]

    _, lines = play(limits, each(0.2, 600.0, 0.1, 600.0), 600.0)

    assert len(lines) == 1
    assert lines[0].startswith("gpu0: draws 600 W, ")


@pytest.mark.parametrize(
    ("between", "expected"),
    [
        pytest.param((10.0, 700, 600.0), 1, id="a higher limit lets it be"),
        pytest.param((10.0, 350, 340.0), 2, id="it kept it for some time"),
    ],
)
def test_device_is_reported_again_after_a_compliant_period(between, expected):
    at, watts, draw = between
    limits = [(0.0, 350), (at, watts), (20.0, 350)]
    draws = [
        *each(0.2, 600.0, 0.1, 9.9),
        *each(0.2, draw, 10.1, 19.9),
        *each(0.2, 600.0, 20.1, 30.0),
    ]

    _, lines = play(limits, draws, 30.0)

    assert len(lines) == expected


def test_reading_older_than_the_limit_is_ignored():
    monitor, _ = play([(0.0, 350)], [(-0.1, 340.0)], 1.0)
    assert not monitor.is_measured("gpu0")

    monitor.record_draws({"gpu0": (340.0, 0.0)}, 1.0)

    assert monitor.is_measured("gpu0")


@pytest.mark.parametrize(
    ("cycle", "alarms"), [((395, 428, 431, 370, 376), 0), ((390, 600, 390, 600), 1)]
)
def test_a_settled_limit_is_judged_by_the_mean_draw(cycle, alarms):
    draws = [(600 + 0.2 * step, watts) for step, watts in enumerate(cycle * 5)]

    monitor, lines = play([(0.0, 400)], draws, 602.5)

    assert len(lines) == alarms
    assert (monitor.drawn_watts("gpu0", 602.5) is not None) == bool(alarms)


@pytest.mark.parametrize("poll_seconds", [0.2, 1.0])
@pytest.mark.parametrize(("mean_watts", "has_alarm"), [(382, False), (396, False), (460, True)])
def test_ripple_raises_an_alarm_only_with_an_excessive_mean(poll_seconds, mean_watts, has_alarm):
    rng = random.Random(1)
    draws = [(poll_seconds * step, mean_watts * rng.uniform(0.85, 1.15)) for step in range(3000)]

    assert bool(play([(0.0, 400)], draws, 3000)[1]) == has_alarm


@pytest.mark.parametrize(("average_watts", "has_alarm"), [(390, False), (560, True)])
def test_driver_average_overrides_readings_that_hit_bursts(average_watts, has_alarm):
    monitor, _ = play([(0.0, 400)], [], 0)
    for now in range(10, 20):
        monitor.record_driver_mean("gpu0", average_watts, now)
        monitor.record_draws({"gpu0": (570, 0.0)}, now)

    assert bool(monitor.alarms) == has_alarm
