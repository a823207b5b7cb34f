"""Tests how a node divides its cap among GPUs whose jobs compute, pause and end.

A job keeps its watts through a pause. The GPUs of one synchronous job get limits that make them
equally fast.
"""

import pytest

from cluster.base.structs import replace
from esnode.model.readings.clock_causes import slowest_gpu
from esnode.model.readings.gpu import SW_POWER_CAP, GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuJob, GpuJobs, GpuState, Snapshot
from esnode.power.measure.demand.serving_reserve import ReserveRequest
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.plan.split import split

GPUS = ("g0", "g1", "g2", "g3")
EQUAL_WATTS, IDLE_WATTS = 380, 125


class CappedNode:
    """Four GPUs under a fixed cap. A throttled GPU's clock is proportional to its limit."""

    def __init__(self, gang="", jobs="aaaa"):
        self.devices = PowerDevices(settle_seconds=1, rest_watts=0)
        self.devices.record_discovery(
            LimitRange(device=gpu, kind="gpu", minimum_watts=200, maximum_watts=700) for gpu in GPUS
        )
        self.estimator, self.now = NodeDemandEstimator(), 0.0
        self.estimator.power_class = lambda: (1, gang)
        self.limits, self.overrides = [EQUAL_WATTS] * 4, {}
        owners = zip(GPUS, jobs, strict=True)
        self._jobs = GpuJobs(jobs=tuple(GpuJob(uuid=g, kind="slurm", job_id=j) for g, j in owners))

    def reading(self, index, demand_watts):
        limit = self.limits[index]
        reading = GpuReading(
            identity=GpuIdentity(uuid=GPUS[index], index=index, name="H100", vendor="nvidia"),
            power_instant_watts=min(demand_watts, limit),
            throttle_reasons=(SW_POWER_CAP,) * (demand_watts > limit),
            clock_sm_hertz=2e9 * min(1, limit / demand_watts),
            clock_sm_max_hertz=2e9,
            processes=(process("python"),),
        )
        return replace(reading, **self.overrides.get(index, {}))

    def run(self, *demand_watts, seconds=40):
        for _ in range(seconds):
            self.now += 1
            limits = zip(GPUS, self.limits, strict=True)
            polls = [
                EnforcedLimit(device=g, enforced_watts=w, requested_watts=w) for g, w in limits
            ]
            self.devices.draws.record_poll(polls, self.now)
            gpus = tuple(
                GpuState(uuid=GPUS[at], is_up=True, reading=self.reading(at, watts))
                for at, watts in enumerate(demand_watts)
            )
            snapshot = Snapshot(taken_at_seconds=0, sequence=0, gpus=gpus, gpu_jobs=self._jobs)
            self.estimator.record_snapshot(snapshot, self.devices, is_settled=True, now=self.now)
            chassis = self.devices.chassis
            cap = chassis.inlet_watts(4 * EQUAL_WATTS + chassis.rest_watts)
            self.limits = [one.watts for one in split(cap, self.devices.parts(), chassis)]
        return self.limits

    @property
    def need_watts(self):
        return self.estimator.demand(self.devices, 870, now=self.now).need_watts


def process(name):
    return GpuProcess(pid=1, kind="compute", name=name, memory_used_bytes=None)


def about(*watts):
    return pytest.approx(watts * (4 // len(watts)), abs=4)


def test_gang_gets_limits_that_equalize_its_clocks():
    assert CappedNode("job").run(630, 665, 665, 700) == about(360, 380, 380, 400)


def test_undeclared_job_keeps_equal_limits():
    assert CappedNode().run(630, 665, 665, 700) == about(EQUAL_WATTS)


@pytest.mark.parametrize(
    "reason", ["sw_thermal_slowdown", "hw_power_brake_slowdown", "applications_clocks_setting"]
)
def test_gpu_that_power_cannot_speed_up_gets_no_extra_watts(reason):
    node = CappedNode("job")
    node.overrides[0] = {"clock_sm_hertz": 5e8, "throttle_reasons": (SW_POWER_CAP, reason)}

    assert node.run(665, 665, 665, 665) == about(EQUAL_WATTS)


def test_unexplained_low_clock_shifts_a_bounded_part():
    node = CappedNode("job")
    node.overrides[0] = {"clock_sm_hertz": 5e8}

    assert EQUAL_WATTS < node.run(665, 665, 665, 665, seconds=90)[0] <= 1.15 * EQUAL_WATTS


@pytest.mark.parametrize(
    "overrides",
    [
        {key: {"clock_sm_hertz": None} for key in range(4)},
        {key: {"processes": (process("ray::WorkerDict"),)} for key in range(4)},
        {0: {"identity": GpuIdentity(uuid="g0", index=0, name="H200", vendor="nvidia")}},
    ],
    ids=["no clock", "several roles", "mixed models"],
)
def test_gang_whose_clocks_cannot_be_compared_keeps_equal_limits(overrides):
    node = CappedNode("job")
    node.overrides = overrides

    assert node.run(630, 665, 665, 700) == about(EQUAL_WATTS)
    assert node.need_watts is None


def test_unthrottled_rank_keeps_its_draw_with_headroom():
    first, *others = CappedNode("job").run(290, 665, 665, 665, seconds=50)

    assert 295 <= first <= 320
    assert min(others) >= 400


def test_job_keeps_its_watts_through_a_pause_and_releases_them_later():
    node = CappedNode(jobs="aabb")
    node.run(665, 665, 665, 665)

    assert node.run(IDLE_WATTS, IDLE_WATTS, 665, 665, seconds=295) == about(EQUAL_WATTS)
    assert node.run(IDLE_WATTS, IDLE_WATTS, 665, 665, seconds=8)[0] < 280


def test_ended_job_releases_its_watts_at_once():
    node = CappedNode(jobs="aabb")
    node.run(665, 665, 665, 665)
    node.overrides = {key: {"processes": ()} for key in (0, 1)}

    assert node.run(IDLE_WATTS, IDLE_WATTS, 665, 665, seconds=1) == about(200, 200, 560, 560)


def test_gang_shifts_nothing_from_another_job_on_its_node():
    node = CappedNode("job", jobs="aabb")
    node.estimator.gpu_gangs = lambda: {"g0": "job", "g1": "job"}

    assert node.run(630, 700, 500, 550) == about(360, 400, 380, 380)
    assert node.need_watts is None


def test_server_beside_a_gang_keeps_its_reserve():
    node = CappedNode("job")
    node.devices.draws.set_reserves({"g0": ReserveRequest(reason="test", watts=350)})

    assert node.run(IDLE_WATTS, 665, 665, 665, seconds=50) == about(350, 390, 390, 390)
    assert node.need_watts is None


@pytest.mark.parametrize(
    ("reasons", "cause"),
    [
        ((SW_POWER_CAP,), "power"),
        ((SW_POWER_CAP, "hw_slowdown", "hw_thermal_slowdown"), "heat"),
        (("hw_slowdown", "hw_power_brake_slowdown"), "brake"),
    ],
)
def test_slowest_gpu_is_the_throttled_one_with_the_lowest_clock(reasons, cause):
    node = CappedNode()
    node.overrides[0] = {"clock_sm_hertz": 3e8, "throttle_reasons": ("gpu_idle",)}
    node.overrides[2] = {"clock_sm_hertz": 9e8, "throttle_reasons": reasons}

    assert slowest_gpu(node.reading(index, 665) for index in range(4)) == (2, 900, cause)


def test_job_without_a_reserve_releases_its_watts_after_a_few_seconds():
    node = CappedNode(jobs="abcd")
    node.devices.draws.set_short_holds({"g0"})
    node.run(665, 665, 665, 665)

    assert node.run(IDLE_WATTS, IDLE_WATTS, 665, 665, seconds=4) == about(EQUAL_WATTS)
    assert node.run(IDLE_WATTS, IDLE_WATTS, 665, 665, seconds=3) == about(200, 440, 440, 440)


@pytest.mark.parametrize("visible", [None, (), (process("nvidia-cuda-mps"),)])
def test_hidden_process_keeps_its_watts_until_it_frees_its_memory(visible):
    node = CappedNode()
    node.overrides[0] = {"processes": visible, "memory_used_bytes": 20 << 30}
    node.run(665, 665, 665, 665)

    assert node.run(IDLE_WATTS, 665, 665, 665, seconds=100) == about(EQUAL_WATTS)
    node.overrides[0]["memory_used_bytes"] = 500 << 20
    assert node.run(IDLE_WATTS, 665, 665, 665, seconds=1)[0] == 200


def test_gpu_without_processes_or_memory_readings_releases_its_watts_within_seconds():
    node = CappedNode()
    node.overrides[0] = {"processes": None}
    node.run(665, 665, 665, 665)

    assert node.run(IDLE_WATTS, 665, 665, 665, seconds=7)[0] == 200


def test_new_process_gets_an_equal_limit_and_does_not_inherit_the_last_demand():
    node = CappedNode()
    node.run(665, 665, 665, 665, seconds=60)
    node.overrides[0] = {"processes": (replace(process("python"), pid=2),)}

    assert node.run(IDLE_WATTS, 665, 665, 665, seconds=40) == about(EQUAL_WATTS)
    assert node.run(IDLE_WATTS, 665, 665, 665, seconds=10)[0] == 200


def test_paused_node_does_not_count_as_throttled():
    node = CappedNode()
    node.run(665, 665, 665, 665)
    assert node.devices.draws.is_throttled

    node.run(*[IDLE_WATTS] * 4, seconds=20)
    assert not node.devices.draws.is_throttled
