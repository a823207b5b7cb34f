"""The estimate of a node's draw behind late, averaged and noisy meters."""

import random
from math import exp
from statistics import fmean

import pytest

from esnode.drivers.simulated.sensors import SimulatedMeter, parse_sensors
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from esnode.power.measure.node_estimate.estimator import DevicesDraw, DrawEstimator
from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.views.text.power.node_meter import describe_peak_gain, describe_timing

RESERVE_WATTS = 2600
IDLE, BUSY = 900, 5500
METERS = (
    "ideal",
    "period=10",
    "lag=2",
    "mean=60",
    "noise=0.17",
    "realistic",
    "period=60,mean=60,lag=5",
    "period=300,mean=300",
)


class Node:
    """A node with one device that stands for eight H100s, and 1,500 W of other load."""

    def __init__(self, sensors, *, has_unread_cpu=False):
        self.meter = SimulatedMeter(parse_sensors(sensors), random.Random(1))
        self.other_watts, self.now, self.meter_ratio = 1500, 0.0, 1.0
        self.limit_watts = 5600
        self.average_watts = None
        """If set, the GPUs report a lagging average of one second, as NVML does."""
        self._ripple = random.Random(2)
        self._ranges = [
            LimitRange(device="gpu", kind="gpu", minimum_watts=1600, maximum_watts=5600)
        ]
        if has_unread_cpu:
            self._ranges.append(
                LimitRange(device="cpu", kind="cpu", minimum_watts=100, maximum_watts=350)
            )
        self.start_agent()

    def start_agent(self):
        self.devices = PowerDevices(settle_seconds=2.0, rest_watts=RESERVE_WATTS)
        self.devices.record_discovery(self._ranges)
        self.devices.record_poll(
            [EnforcedLimit(device="gpu", enforced_watts=5600, requested_watts=5600)], self.now
        )
        self.estimator = NodeDemandEstimator()
        self.reserves = []

    def run(self, seconds, gpu_watts):
        """Return the error of the reported draw at each second, relative to the true draw."""
        errors = []
        for _ in range(seconds):
            self.now += 1
            watts = gpu_watts + self._ripple.uniform(-10, 10)
            true = (watts + self.other_watts) / 0.92
            shown = self.meter_ratio * self.meter.read(true, self.now)
            if self.average_watts is not None:
                watts = self.average_watts = watts + (self.average_watts - watts) * exp(-1)
            self.estimator.record_snapshot(
                snapshot(watts, shown, self.limit_watts),
                self.devices,
                is_settled=False,
                now=self.now,
            )
            self.reserves.append(self.devices.chassis.rest_watts)
            errors.append(self.estimator.draw.watts / true - 1)
        return errors

    def run_jobs(self, count):
        for number in range(count):
            self.run(30 + 7 * number, BUSY)
            self.run(20 + 3 * number, IDLE)

    def describe(self):
        return self.estimator.tracker.describe_meter(self.devices, self.now)


def snapshot(gpu_watts, meter_watts, limit_watts=5600):
    """Return a telemetry snapshot with these watts.

    As in real telemetry, an estimate replaces a meter that shows less than the GPUs draw.
    """
    reading = GpuReading(
        identity=GpuIdentity(uuid="gpu", index=0, name="H100", vendor="nvidia"),
        power_instant_watts=gpu_watts,
        power_limit_min_watts=1600,
        power_limit_max_watts=5600,
        power_limit_enforced_watts=limit_watts,
    )
    meter = NodePower(power_watts=meter_watts, source="dcmi", is_estimated=False, age_seconds=0)
    model = NodePower(power_watts=gpu_watts + 500, source="model", is_estimated=True, age_seconds=0)
    is_below = meter_watts < gpu_watts
    return Snapshot(
        taken_at_seconds=0.0,
        sequence=1,
        gpus=(GpuState(uuid="gpu", is_up=True, reading=reading, age_seconds=0.0),),
        power=PowerState(node=model, lagging=meter) if is_below else PowerState(node=meter),
    )


@pytest.mark.parametrize("sensors", METERS)
def test_pause_between_jobs_does_not_raise_the_reserve(sensors):
    node = Node(sensors)

    node.run(350, BUSY)
    node.run_jobs(2)

    assert max(node.reserves) == RESERVE_WATTS


@pytest.mark.parametrize("sensors", METERS)
def test_restart_just_after_a_job_does_not_raise_the_reserve(sensors):
    node = Node(sensors)
    node.run(5, BUSY)
    node.run(1, IDLE)

    node.start_agent()
    node.run(350, IDLE)

    assert max(node.reserves) == RESERVE_WATTS


@pytest.mark.parametrize("seconds", [2, 30])
def test_step_that_averaging_gpus_show_late_does_not_raise_the_reserve(seconds):
    node = Node("ideal")
    node.run_jobs(3)
    node.other_watts, node.average_watts = RESERVE_WATTS - 100, IDLE
    node.run(100, IDLE)

    node.run(seconds, BUSY)
    node.run(30, IDLE)

    assert max(node.reserves) == RESERVE_WATTS


def test_throttled_gpus_that_stop_just_after_a_raise_do_not_raise_the_reserve():
    history = DrawHistory()
    for second, (watts, limit) in enumerate([(307, 307), (307, 307), (314, 358), (177, 358)]):
        history.add(watts, second, limit)

    assert history.peak_watts(0) == 358


def test_raised_limit_of_idle_gpus_hides_no_other_load():
    history = DrawHistory()
    for second, limit in enumerate([307, 307, 700, 700]):
        history.add(70, second, limit)

    assert history.peak_watts(0) == 70


def test_constant_meter_is_followed_after_a_job_ends_in_the_first_seconds():
    node = Node("ideal")

    for gpu_watts, meter_watts in [(4120, 5055), (1820, 2755), *[(IDLE, 2755)] * 8]:
        node.now += 1
        readings = snapshot(gpu_watts, meter_watts)
        node.estimator.record_snapshot(readings, node.devices, is_settled=False, now=node.now)

    assert node.estimator.draw.watts == pytest.approx(2755, rel=0.05)


def test_first_reading_that_outlasts_a_short_job_is_reported():
    node = Node("period=300")
    node.run(1, IDLE)
    node.start_agent()

    node.run(4, 2000)
    errors = node.run(30, IDLE)

    assert errors[-10:] == pytest.approx([0] * 10, abs=0.02)


def test_repeated_reading_is_compared_with_the_draw_before_it_first_appeared():
    estimator = DrawEstimator()
    for second in range(110):  # the meter seems prompt, until it keeps one value after a job
        watts = BUSY if second % 33 > 20 else IDLE
        shown = 3600 if second >= 99 else 1.1 * watts + 2000 + second % 2
        meter = NodePower(power_watts=shown, source="dcmi", is_estimated=False, age_seconds=0)
        estimator.record_devices(DevicesDraw(watts=watts, limit_watts=BUSY), second)
        estimator.record_meter(meter, second)

    assert estimator.evidence.devices_watts == BUSY


def test_real_excess_raises_the_reserve_while_capped_gpus_pause_often():
    node = Node("ideal")
    node.limit_watts = 3800
    for busy_seconds, idle_seconds in [(9, 5), (11, 6), (13, 7), (3, 1), (3, 1), (3, 1)]:
        node.run(busy_seconds, 3790)
        node.run(idle_seconds, IDLE)

    node.other_watts = 3400
    for _ in range(5):
        node.run(3, 3790)
        node.run(1, IDLE)

    assert 3000 < node.reserves[-1] < 3400 * 1.12


@pytest.mark.parametrize(
    ("sensors", "seconds"), [("ideal", 4), ("realistic", 35), ("mean=60", 65), ("noise=0.17", 120)]
)
def test_real_excess_raises_the_reserve_to_about_its_size(sensors, seconds):
    node = Node(sensors)
    node.run_jobs(3)
    node.run(100, 3800)

    node.other_watts = 3400
    node.run(seconds, 3800)

    assert 3000 < node.reserves[-1] < 3400 * 1.12


@pytest.mark.parametrize("sensors", [sensors for sensors in METERS if "noise" not in sensors])
def test_meter_above_a_low_reserve_is_shown_and_later_counts(sensors):
    node = Node(sensors)
    node.other_watts = 3100
    true_watts = (IDLE + node.other_watts) / 0.92

    assert node.run(5, IDLE)[-1] < -0.1
    assert node.estimator.tracker.unconfirmed_watts == pytest.approx(true_watts, rel=0.04)

    assert abs(node.run(420, IDLE)[-1]) < 0.02


@pytest.mark.parametrize("sensors", [sensors for sensors in METERS if "noise" not in sensors])
def test_low_reserve_is_shown_until_it_is_raised(sensors):
    node = Node(sensors)
    node.other_watts = 3100
    node.run(5, IDLE)
    # A meter that averages five minutes needs a second reading to rule out an earlier load.
    deadline_seconds = 660 if sensors == "period=300,mean=300" else 425

    while node.reserves[-1] == RESERVE_WATTS:
        assert node.estimator.tracker.unconfirmed_watts is not None
        assert node.now < deadline_seconds
        node.run(1, IDLE)

    assert node.estimator.tracker.unconfirmed_watts is None


@pytest.mark.parametrize("sensors", ["lag=2", "realistic", "realistic,mean=60"])
def test_late_meter_is_not_taken_for_a_low_reserve_when_the_first_load_ends(sensors):
    node = Node(sensors)
    node.run(40, BUSY)

    for _ in range(120):
        node.run(1, IDLE)
        assert node.estimator.tracker.unconfirmed_watts is None


@pytest.mark.parametrize("sensors", ["lag=2", "realistic", "realistic,mean=60"])
def test_fit_that_overshoots_after_the_first_rise_is_not_taken_for_a_low_reserve(sensors):
    node = Node(sensors)
    node.other_watts = RESERVE_WATTS - 100
    node.run(30, IDLE)

    for _ in range(120):
        node.run(1, BUSY)
        assert node.estimator.tracker.unconfirmed_watts is None


@pytest.mark.parametrize("busy_seconds", [40, 400])
@pytest.mark.parametrize(
    "sensors", ["lag=60,mean=60", "mean=300", "period=120", "period=300,mean=300"]
)
def test_meter_that_is_minutes_late_is_not_taken_for_a_low_reserve(sensors, busy_seconds):
    node = Node(sensors)
    node.run(busy_seconds, BUSY)

    for _ in range(400):
        node.run(1, IDLE)
        assert node.estimator.tracker.unconfirmed_watts is None


def test_low_reserve_stays_shown_while_a_late_meter_catches_up_with_a_rise():
    node = Node("period=60,mean=60,lag=5")
    node.other_watts = 3100
    node.run(20, IDLE)

    for _ in range(30):
        node.run(1, BUSY)
        assert node.estimator.draw.is_estimated


@pytest.mark.parametrize("sensors", METERS)
def test_meter_within_the_reserve_is_not_called_unconfirmed(sensors):
    node = Node(sensors)
    node.run(60, IDLE)
    node.run_jobs(2)

    assert node.estimator.tracker.unconfirmed_watts is None


@pytest.mark.parametrize("sensors", ["ideal", "lag=2", "realistic", "mean=60"])
def test_reported_draw_follows_the_gpus_at_once(sensors):
    node = Node(sensors)
    node.run_jobs(3)

    errors = node.run(20, BUSY) + node.run(20, IDLE)

    assert max(map(abs, errors)) < 0.04
    assert not node.estimator.draw.is_estimated


def test_noise_averages_out_and_feedback_errs_upwards():
    node = Node("noise=0.17")
    node.run_jobs(2)

    errors = node.run(200, BUSY)

    assert abs(fmean(errors)) < 0.025
    assert node.estimator.tracker.feedback_watts >= node.estimator.draw.watts


@pytest.mark.parametrize("step_second", [7, 12, 27, 44])
@pytest.mark.parametrize("levels", [(140, 1373), (1373, 140)])
def test_constant_meter_is_followed_after_a_first_step_with_a_flat_slope(levels, step_second):
    before, after = levels
    estimator = DrawEstimator()
    for now in range(200):
        if now % 5 == 0:  # the default collection interval
            read_seconds = now
            watts = before if now < step_second else after
            average = watts + (before - watts) * exp(min(0, step_second - now - 0.5))
            true_watts = 640 + 1.06 * watts
        age = now - read_seconds
        devices = DevicesDraw(watts=average, age_seconds=age, range_watts=(400, 1400))
        estimator.record_devices(devices, now)
        meter = NodePower(power_watts=true_watts, source="bmc", age_seconds=age, is_estimated=False)
        estimator.record_meter(meter, now)
        estimate = estimator.estimate(now)
        assert now < step_second + 10 or estimate.high_watts > 0.97 * true_watts

    assert estimate.watts == pytest.approx(true_watts, rel=0.035)
    assert estimate.high_watts < 1.06 * true_watts


def test_repeated_value_counts_once():
    polled, refreshed = Node("period=20,noise=0.17"), Node("noise=0.17")

    for node in (polled, refreshed):
        node.run(100, 3000)

    errors = [
        node.estimator.tracker.meter.estimator.fit.predict(3000, node.now)[1]
        for node in (polled, refreshed)
    ]
    assert errors[0] > 2 * errors[1]


@pytest.mark.parametrize(
    ("sensors", "period", "delay"), [("ideal", 1, 0), ("realistic", 10, 7), ("mean=60", 1, 30)]
)
def test_period_and_delay_are_learned(sensors, period, delay):
    node = Node(sensors)

    node.run_jobs(4)

    meter = node.describe()
    assert meter["period_seconds"] == period
    assert meter["delay_seconds"] == pytest.approx(delay, abs=2)
    assert meter["unused_reserve_watts"] == pytest.approx(1100 / 0.92, rel=0.25)
    assert f"a new reading every {period} s" in describe_timing(meter)
    assert describe_peak_gain(meter).startswith("a peak would gain: at full load")


def test_delay_is_unknown_under_a_steady_load():
    node = Node("realistic")

    node.run(120, BUSY)

    assert node.describe()["delay_seconds"] is None
    assert "unknown" in describe_peak_gain(node.describe())


def test_meter_of_part_of_the_node_is_not_used_under_load():
    node = Node("noise=0.01")
    node.meter_ratio = 0.5

    node.run_jobs(2)
    node.run(10, BUSY)

    tracker = node.estimator.tracker
    assert (tracker.feedback_source, tracker.feedback_watts) == ("reserve", tracker.bound_watts)
    assert "less than the devices" in describe_timing(node.describe())
    assert "would not gain" in describe_peak_gain(node.describe())


def test_cpu_without_a_reading_counts_as_other_load():
    node = Node("ideal", has_unread_cpu=True)
    node.other_watts = RESERVE_WATTS + 300  # within the CPU's limit

    node.run_jobs(2)

    assert node.estimator.tracker.feedback_watts is not None
    assert max(node.reserves) == RESERVE_WATTS


def test_distrusted_late_meter_reports_no_draw_that_the_devices_rule_out():
    node = Node("realistic")
    node.run(25, IDLE)
    node.run(1, BUSY)
    node.start_agent()  # its first readings are below the GPUs' draw
    node.run(30, BUSY)

    node.run(3, IDLE)

    assert "less than the devices" in node.describe()["problem"]
    assert node.estimator.draw.watts <= node.devices.efficiency.wall_watts(910 + RESERVE_WATTS)
    assert node.estimator.draw.is_estimated


@pytest.mark.parametrize("seed", range(12))
def test_prompt_meter_that_leads_each_step_is_followed_afterwards(seed):
    node, chance, watts = Node("noise=0.005"), random.Random(seed), 3000
    steps = [(watts, 20)]
    steps += [(chance.choice([IDLE, 2600, BUSY]), chance.choice([3, 5, 30])) for _ in range(8)]

    for target, seconds in steps:
        for second in range(seconds):
            node.now += 1
            before, watts = watts, watts + (target - watts) * chance.choice([1, 0.6])
            inlet_watts = (1.15 * watts + node.other_watts) / 0.92
            # GPUs report the mean of the last second.
            readings = snapshot((before + watts) / 2, node.meter.read(inlet_watts, node.now))
            node.estimator.record_snapshot(readings, node.devices, is_settled=False, now=node.now)

            assert second < 8 or node.estimator.draw.watts == pytest.approx(inlet_watts, rel=0.05)


@pytest.mark.parametrize(
    "levels", [(BUSY, 1600, BUSY, 1650), (BUSY, BUSY, BUSY, 1650), (IDLE, BUSY, 1600, BUSY)]
)
def test_steady_meter_wins_after_steps_in_the_first_seconds(levels):
    """The estimate of a node's draw converges on a steady meter reading, despite an unsteady start.

    A starting agent lowers the GPU limits, raises them, and lowers them again, and the GPUs'
    reported draw lags behind.
    """
    for chance in map(random.Random, range(12)):
        node, average = Node("ideal"), levels[0]
        steps = [chance.uniform(0, 3), chance.uniform(4, 6), chance.uniform(6, 30)]
        for tenth in range(int(10 * steps[-1]) + 300):
            now = tenth / 10
            watts = levels[sum(now > step for step in steps)]
            average, true = watts + (average - watts) * exp(-0.1), (watts + 2400) / 0.94
            if tenth % 10 == 0:
                node.estimator.record_snapshot(
                    snapshot(average, true), node.devices, is_settled=False, now=now
                )
                if now > steps[-1] + 12:
                    assert node.estimator.draw.watts == pytest.approx(true, rel=0.05)


@pytest.mark.parametrize(
    "sensors", ["period=5,mean=120", "period=30,mean=60,lag=5", "period=10,mean=300"]
)
def test_feedback_behind_a_long_mean_is_close_above_the_draw(sensors):
    node, ratios = Node(sensors), []
    for second in range(150):
        watts = 560 if second < 8 else 3500
        true = 1450 + 1.25 * watts
        readings = snapshot(watts, node.meter.read(true, second))
        node.estimator.record_snapshot(readings, node.devices, is_settled=False, now=second)
        ratios.append(node.estimator.tracker.feedback_watts / true)

    assert min(ratios[10:]) > 0.99
    assert fmean(ratios[60:]) < 1.035


@pytest.mark.parametrize("step_second", [1, 2, 4])
def test_rise_right_after_the_start_is_not_underestimated(step_second):
    node = Node("ideal")
    for second in range(30):
        watts = IDLE if second < step_second else BUSY
        node.estimator.record_snapshot(
            snapshot(watts, watts + 1500), node.devices, is_settled=False, now=second
        )

    assert node.estimator.draw.watts >= 0.98 * (BUSY + 1500)
    assert not node.estimator.tracker.meter.verdict.problem


@pytest.mark.parametrize(
    ("sensors", "seconds"),
    [("period=5,mean=120", 25), ("period=10,mean=300", 100), ("period=30,mean=200,lag=5", 60)],
)
def test_rise_before_the_start_does_not_lower_the_feedback(sensors, seconds):
    node = Node(f"{sensors},noise=0.01")
    node.run(1, IDLE)
    node.run(seconds, 4000)
    node.start_agent()

    ratios = []
    for _ in range(720):
        (error,) = node.run(1, 4000)
        if feedback := node.estimator.tracker.feedback_watts:
            ratios.append(feedback * 0.92 / (4000 + node.other_watts))

    assert min(ratios) > 0.97
    assert ratios[-1] < 1.03
    assert abs(error) < 0.03
