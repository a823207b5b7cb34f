"""Each rule of the thermal policy, on scripted temperature readings."""

import pytest

from esnode.control.cooling.policy import ThermalDecision, ThermalPolicy
from esnode.model.readings.thermal_severity import ThermalLevel, ThermalSample, worst_of

GPU = "GPU-a"


def thermal_sample(at: float, margin: float | None = 20.0, **more: object) -> ThermalSample:
    values: dict[str, object] = {
        "minimum_watts": 200,
        "maximum_watts": 700,
        "draw_watts": 700.0,
        "margin_celsius": margin,
        "is_slowed_by_heat": False,
        **more,
    }
    return ThermalSample(gpu=GPU, at_seconds=at, **values)  # type: ignore[arg-type]  # by name


class PolicyBench:
    """Runs the thermal policy for one GPU, on a clock that the test advances."""

    def __init__(self) -> None:
        self.care = ThermalPolicy()
        self.now = 0.0

    def report_margin(
        self, margin: float | None, seconds: float = 1.0, **more: object
    ) -> ThermalDecision:
        """Report this thermal margin once a second for `seconds`, and return the last decision."""
        until = self.now + seconds
        while self.now < until:
            self.now += 1.0
            (care,) = self.care.update([thermal_sample(self.now, margin, **more)], self.now)
        return care

    def wait(self, seconds: float) -> ThermalDecision:
        """Advance the clock without a reading, and return the decision."""
        self.now += seconds
        (care,) = self.care.update([], self.now)
        return care


@pytest.mark.parametrize(
    ("seen", "level"),
    [
        pytest.param(thermal_sample(0.0, 8.5), ThermalLevel.OK, id="margin-enough"),
        pytest.param(thermal_sample(0.0, 8.0), ThermalLevel.WARM, id="margin-8"),
        pytest.param(thermal_sample(0.0, 4.0), ThermalLevel.HOT, id="margin-4"),
        pytest.param(thermal_sample(0.0, 2.0), ThermalLevel.SEVERE, id="margin-2"),
        pytest.param(thermal_sample(0.0, 0.0), ThermalLevel.CRITICAL, id="margin-0"),
        pytest.param(thermal_sample(0.0, -3.0), ThermalLevel.CRITICAL, id="margin-below-0"),
        pytest.param(
            thermal_sample(0.0, 20.0, core_celsius=99.0, slowdown_celsius=89.0),
            ThermalLevel.OK,
            id="margin-first",
        ),
        pytest.param(
            thermal_sample(0.0, None, core_celsius=83.0, slowdown_celsius=89.0),
            ThermalLevel.HOT,
            id="slowdown",
        ),
        pytest.param(
            thermal_sample(0.0, None, core_celsius=83.0, shutdown_celsius=95.0),
            ThermalLevel.HOT,
            id="shutdown",
        ),
        pytest.param(
            thermal_sample(0.0, None, core_celsius=79.9), ThermalLevel.OK, id="fixed-79.9"
        ),
        pytest.param(
            thermal_sample(0.0, None, core_celsius=80.0), ThermalLevel.WARM, id="fixed-80"
        ),
        pytest.param(thermal_sample(0.0, None, core_celsius=85.0), ThermalLevel.HOT, id="fixed-85"),
        pytest.param(
            thermal_sample(0.0, None, core_celsius=90.0), ThermalLevel.CRITICAL, id="fixed-90"
        ),
        pytest.param(thermal_sample(0.0, 20.0, memory_celsius=92.0), ThermalLevel.HOT, id="memory"),
        pytest.param(
            thermal_sample(0.0, 20.0, inlet_celsius=60.0), ThermalLevel.WARM, id="inlet-never-more"
        ),
    ],
)
def test_worst_sensor_sets_the_thermal_level(seen: ThermalSample, level: ThermalLevel) -> None:
    worst = worst_of(seen.temperatures)

    assert worst is not None
    assert worst.level is level


def test_single_hot_reading_changes_nothing() -> None:
    life = PolicyBench()
    life.report_margin(20.0, 5.0)

    care = life.report_margin(1.0)

    assert care.state_name == "ok"
    assert care.ceiling_watts is None
    assert care.accepts_jobs


def test_three_of_four_hot_readings_trigger_the_level() -> None:
    life = PolicyBench()
    life.report_margin(20.0, 5.0)
    life.report_margin(7.0, 2.0)
    life.report_margin(9.0)

    care = life.report_margin(7.0)

    assert care.state_name == "warm"
    assert not care.accepts_jobs
    assert care.ceiling_watts is None


def test_sparse_readings_trigger_the_level_after_ten_seconds() -> None:
    care = ThermalPolicy()
    care.update([thermal_sample(0.0, 3.0)], 0.0)

    (after,) = care.update([thermal_sample(10.0, 3.0)], 10.0)

    assert after.state_name == "hot"


def test_repeated_sample_does_not_count_twice() -> None:
    care = ThermalPolicy()
    for now in (0.0, 1.0, 2.0, 3.0):
        (after,) = care.update([thermal_sample(0.0, 1.0)], now)

    assert after.state_name == "ok"


def test_hot_gpu_is_stepped_down_from_its_draw_to_the_minimum_limit() -> None:
    life = PolicyBench()

    first = life.report_margin(3.0, 3.0, draw_watts=600.0)
    second = life.report_margin(3.0, 10.0, draw_watts=565.0)
    last = life.report_margin(3.0, 300.0, draw_watts=200.0)

    assert first.ceiling_watts == 600 - 35
    assert second.ceiling_watts == 565 - 35
    assert last.ceiling_watts == 200
    assert not last.must_drain


def test_severe_cuts_a_fifth_at_once_and_drains() -> None:
    life = PolicyBench()

    care = life.report_margin(1.0, 3.0)

    assert care.state_name == "hot"
    assert care.ceiling_watts == 700 - 140
    assert care.must_drain
    assert not care.must_stop


def test_critical_level_stops_preemptible_jobs_only_while_critical() -> None:
    life = PolicyBench()

    at_worst = life.report_margin(-1.0, 3.0)
    cooler = life.report_margin(10.0)

    assert at_worst.state_name == "critical"
    assert at_worst.must_stop
    assert not cooler.must_stop
    assert cooler.must_drain


def test_hardware_throttling_cuts_power_at_once_and_marks_degraded() -> None:
    life = PolicyBench()
    life.report_margin(20.0, 5.0)

    care = life.report_margin(20.0, is_slowed_by_heat=True)

    assert care.ceiling_watts == 560
    assert care.must_drain
    assert care.is_degraded
    assert not life.report_margin(20.0, 130.0).is_degraded


def test_hardware_throttling_counts_without_a_temperature() -> None:
    life = PolicyBench()

    care = life.report_margin(None, is_slowed_by_heat=True)

    assert care.state_name == "unknown"
    assert care.ceiling_watts == 560
    assert care.is_degraded


def test_level_clears_after_two_minutes_five_degrees_below_threshold() -> None:
    life = PolicyBench()
    life.report_margin(7.0, 3.0)

    near = life.report_margin(12.0, 300.0)
    not_yet = life.report_margin(13.5, 119.0)
    after = life.report_margin(13.5, 3.0)

    assert near.state_name == "warm"
    assert not_yet.state_name == "warm"
    assert after.state_name == "ok"
    assert not after.accepts_jobs, "on trial"
    assert life.report_margin(13.5, 60.0).accepts_jobs


def test_power_limit_recovers_two_percent_each_half_minute() -> None:
    life = PolicyBench()
    low = life.report_margin(3.0, 3.0, draw_watts=600.0).ceiling_watts
    assert low == 565

    held = life.report_margin(20.0, 120.0)
    first = life.report_margin(20.0, 62.0)
    later = life.report_margin(20.0, 30.0)
    last = life.report_margin(20.0, 600.0)

    assert held.ceiling_watts == 565
    assert first.ceiling_watts == 565 + 14
    assert later.ceiling_watts == 565 + 28
    assert last.ceiling_watts is None


def test_flap_penalty_doubles_up_to_half_an_hour_then_resets() -> None:
    life = PolicyBench()
    waits = []
    for _ in range(7):
        life.report_margin(7.0, 3.0)
        life.report_margin(20.0, 121.0)
        began = life.now
        while not life.report_margin(20.0).accepts_jobs:
            pass
        waits.append(round((life.now - began) / 10) * 10)

    life.report_margin(20.0, 7200.0)
    life.report_margin(7.0, 3.0)
    life.report_margin(20.0, 125.0)
    is_taking_after_a_minute = life.report_margin(20.0, 60.0).accepts_jobs

    assert waits == [60, 120, 240, 480, 960, 1800, 1800]
    assert is_taking_after_a_minute


def test_stale_readings_freeze_the_thermal_state() -> None:
    life = PolicyBench()
    held = life.report_margin(3.0, 3.0)

    care = life.wait(3600.0)

    assert care.state_name == "unknown"
    assert care.ceiling_watts == held.ceiling_watts
    assert not care.accepts_jobs
    assert "no temperature reading for 3600 s" in care.details[0]


def test_unobserved_time_does_not_count_as_cool() -> None:
    life = PolicyBench()
    life.report_margin(7.0, 3.0)
    life.report_margin(20.0, 1.0)
    life.wait(600.0)

    care = life.report_margin(20.0, 2.0)

    assert care.state_name == "warm"


def test_gpu_without_temperature_is_unknown_and_not_limited() -> None:
    life = PolicyBench()

    care = life.report_margin(None, 30.0)

    assert care.state_name == "unknown"
    assert care.accepts_jobs
    assert care.ceiling_watts is None


def test_gpu_without_settable_limit_is_drained_with_a_reason() -> None:
    life = PolicyBench()

    care = life.report_margin(1.0, 3.0, minimum_watts=None, maximum_watts=None)

    assert care.ceiling_watts is None
    assert care.must_drain
    assert "power limits are not supported" in care.details


def test_thermal_state_resumes_after_restart() -> None:
    before = PolicyBench()
    held = before.report_margin(1.0, 3.0)
    kept = before.care.saved_states(before.now)

    after = PolicyBench()
    after.care.restore(kept, 0.0)

    assert after.wait(0.0).ceiling_watts == held.ceiling_watts
    assert not after.report_margin(20.0, 3.0).accepts_jobs
    assert after.report_margin(20.0, 110.0).ceiling_watts == held.ceiling_watts
    assert after.report_margin(20.0, 2000.0).ceiling_watts is None


def test_idle_gpu_keeps_its_limit_while_cooling() -> None:
    life = PolicyBench()
    life.report_margin(20.0, 5.0, draw_watts=69.0)

    idle = life.report_margin(2.0, 120.0, draw_watts=69.0)

    assert (idle.state_name, idle.ceiling_watts) == ("hot", None)


def test_hot_job_drawing_below_the_minimum_limit_must_migrate() -> None:
    life = PolicyBench()
    first = life.report_margin(1.0, 5.0, draw_watts=300.0)
    assert first.ceiling_watts is not None
    assert first.ceiling_watts > 150

    last = life.report_margin(1.0, 70.0, draw_watts=150.0)

    assert last.must_evict
    assert (first.is_limiting_exhausted, last.is_limiting_exhausted) == (False, True)


def test_excluded_gpu_has_a_short_reason() -> None:
    life = PolicyBench()

    said = [
        life.report_margin(margin, seconds).exclusion_reason
        for margin, seconds in ((20.0, 5.0), (0.0, 5.0), (20.0, 5.0), (20.0, 125.0))
    ]

    assert said[:3] == ["", "thermal state is critical", "cooling down, was critical"]
    assert said[3].startswith("recently overheated, excluded for another ")
    assert life.wait(20.0).exclusion_reason == "temperature unknown"
