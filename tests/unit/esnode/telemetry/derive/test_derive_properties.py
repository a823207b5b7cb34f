"""Invariants of the derived metrics, for any behaviour of the sensors."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.telemetry.derive.counters import Integral, WrappingEnergy, suppress_small_decrease
from esnode.telemetry.derive.host import busy_ratio
from esnode.telemetry.derive.power import EnergyPrice
from esnode.telemetry.metrics import METRICS, MetricsView
from esnode.telemetry.pipeline import PipelineSettings, TelemetryPipeline
from tests.support.builders.expositions import Series, expected_samples
from tests.support.examples import examples
from tests.support.harness.hardware.node_stories import STEPS, Step, Story

RANGE = 262_143_328_850
PRICE = EnergyPrice(
    price_per_kilowatt_hour=0.3, currency="EUR", carbon_grams_per_kilowatt_hour=400.0
)
COUNTERS = tuple(metric for metric in METRICS if metric.kind == "counter")

SOURCE_OF = {
    "esnode_cpu_seconds_total": "cpu",
    "esnode_gpu_energy_joules_total": "gpu",
    "esnode_app_tokens_total": "app",
}
"""The metrics that may restart from zero when their hardware or server does, each with that source.

The agent accumulates all other counters itself, so they never fall.
"""

BEGINS_WITHIN = {
    "esnode_cpu_rapl_energy_joules_total": 0.0,
    "esnode_node_energy_joules_total": 0.0,
    "esnode_energy_cost_total": 8.0 / 3600 * 0.3,
    "esnode_carbon_grams_total": 8.0 / 3600 * 400,
    "esnode_gpu_throttle_seconds_total": 1.0,
}
"""The highest first value of each counter that the agent accumulates, per second that it has run.

Energy from before the agent's start must not count. A generated node draws at most 8 kW.
"""


@settings(max_examples=examples(80), deadline=None)
@given(st.lists(STEPS, min_size=2, max_size=40))
def test_derived_counters_are_monotonic_and_start_near_zero(
    steps: list[Step],
) -> None:
    agent, story = TelemetryPipeline(PipelineSettings()), Story()
    began = story.now
    last: dict[Series, float] = {}

    for step in steps:
        reading = story.live(step)
        agent.settings = replace(agent.settings, price=PRICE if step.is_priced else EnergyPrice())
        for series in [s for s in last if SOURCE_OF.get(s[0]) in story.reset]:
            del last[series]
        snapshot = agent.tick(reading, now=story.now).snapshot

        for series, value in expected_samples(MetricsView(snapshot=snapshot), COUNTERS):
            if series in last:
                assert value >= last[series], series
            elif series[0] in BEGINS_WITHIN:
                assert value <= BEGINS_WITHIN[series[0]] * (story.now - began), series
            last[series] = value


@settings(max_examples=examples(80), deadline=None)
@given(st.lists(STEPS, min_size=2, max_size=40))
def test_no_more_energy_is_counted_than_was_used(steps: list[Step]) -> None:
    agent, story = TelemetryPipeline(PipelineSettings()), Story()
    began = story.now

    for step in steps:
        power = agent.tick(story.live(step), now=story.now).snapshot.power

        for zone in power.zones:
            assert zone.energy_joules_total <= story.zone_joules + 1.0
        assert (power.node_energy_joules_total or 0.0) <= 8000.0 * (story.now - began)


@given(
    st.integers(0, RANGE - 1),
    st.lists(st.tuples(st.floats(0.1, 60.0), st.floats(0.0, 900.0)), min_size=1, max_size=50),
)
def test_a_counter_that_wraps_is_followed_to_the_microjoule(
    start: int, steps: list[tuple[float, float]]
) -> None:
    energy = WrappingEnergy(ceiling_watts=5000.0)
    at, used = 0.0, 0
    energy.add(start, RANGE, at)

    for seconds, watts in steps:
        at += seconds
        used += int(watts * seconds * 1e6)
        energy.add((start + used) % RANGE, RANGE, at)

    assert energy.total_joules == pytest.approx(used / 1e6, rel=1e-9, abs=1e-6)


@given(st.lists(st.tuples(st.floats(0.1, 60.0), st.none() | st.floats(0.0, 1e4)), max_size=50))
def test_integral_is_the_sum_of_increments_and_never_decreases(
    steps: list[tuple[float, float | None]],
) -> None:
    integral = Integral()
    at, added = 0.0, 0.0

    for seconds, value in steps:
        at += seconds
        step = integral.add(value, at, gap_seconds=30.0)
        assert step >= 0.0
        added += step

    assert (integral.total or 0.0) == pytest.approx(added)


@given(st.floats(0.1, 29.0), st.floats(0.0, 1e4), st.floats(0.0, 1e4), st.floats(0.01, 0.99))
def test_integral_of_a_line_is_independent_of_sampling(
    seconds: float, first: float, second: float, share: float
) -> None:
    whole, parts = Integral(), Integral()
    between = first + (second - first) * share

    for integral, samples in (
        (whole, [(0.0, first), (seconds, second)]),
        (parts, [(0.0, first), (seconds * share, between), (seconds, second)]),
    ):
        for at, value in samples:
            integral.add(value, at, gap_seconds=30.0)

    assert whole.total == pytest.approx(parts.total, abs=1e-6)


TIMES = st.tuples(*[st.floats(0.0, 1e7)] * 10)


@given(TIMES, TIMES)
def test_a_busy_share_is_a_share_or_unknown(
    before: tuple[float, ...], after: tuple[float, ...]
) -> None:
    ratio = busy_ratio(before, after)

    assert ratio is None or 0.0 <= ratio <= 1.0


@given(st.floats(0.0, 1e9), st.floats(0.0, 1e9), st.floats(0.0, 10.0))
def test_a_held_counter_steps_back_only_by_more_than_the_tolerance(
    before: float, after: float, tolerance: float
) -> None:
    kept = suppress_small_decrease(before, after, tolerance)

    assert kept in (before, after)
    assert kept >= before or before - after > tolerance
