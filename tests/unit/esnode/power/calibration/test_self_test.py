"""The hardware self-test checks a machine's GPUs and power meter.

Each check must pass on a healthy machine, and fail on one with the matching defect.
"""

import dataclasses
import random
import tomllib
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

import msgspec
import pytest
import trio
import yaml
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from cluster.base.structs import replace
from esnode.base.inputs.errors import BadValue
from esnode.cli.power.calibrated_settings import settings_of, snippets
from esnode.cli.power.self_test_load import parse_step
from esnode.config.edit import set_keys
from esnode.config.speed_curve import curve_points
from esnode.jobs.placement.rules.job_curve import job_curve
from esnode.model.interpolation import interpolate
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.power import IpmiReading
from esnode.model.speed_curves import DEFAULT, MEASURED
from esnode.power.calibration.checks import CHECKS, evaluate, measured_curve
from esnode.power.calibration.self_test import SelfTest
from esnode.power.forecast.model import DemandStep, GpuDemand, NodeDemand, predict
from esnode.power.measure.device_draws import DeviceLoad
from tests.support.fakes.calibrated_machines import Machine, finish

LINEAR = ((0, 0), (1, 1))


@dataclass
class Node(Machine):
    """A simulated machine that runs whichever load the hardware self-test requests."""

    gpus: int = 1
    rest: int = 400
    settle: float = 0.3
    meter_lag: float = 0.0
    hold_seconds: float = 2.0
    site_limit: int = 700
    poll_seconds: float = 0.06
    pin_stall_seconds: float = 0.0
    poll_cost: float = 0.0
    write_cost: float = 0.0
    step_noise: float = 0.0
    pulse_ratio: float = 0.9
    memory_watts: int = 0
    has_flag: bool = True
    curve: tuple = DEFAULT
    sync_seconds: float = 0.01
    prints_steps: bool = True
    gpu_poll_seconds: float = 0.01
    bmc_seconds: float | None = None
    clock_curve: tuple = ((0.2, 0.25), (0.43, 0.46), (1, 1))  # a B300 has 46% at 43% of its draw
    module_limit: int | None = None
    module_slope: float = 1.0
    has_module_sensor: bool = True
    is_load_built_in: bool = False
    has_partial_sensor: bool = False
    polled_at = 0.0

    def __post_init__(self):
        super().__post_init__()
        load = DeviceLoad(draw_watts=700, is_capped=None, clock_max_hertz=2e9)
        self.devices.record_loads(dict.fromkeys(self.names, load), 0)

    def snapshot(self):
        if self.latest is not (new := super().snapshot()):
            watts = 900 - self.module_slope * (700 - self.draw(new.sequence // 10 * 10))
            scopes = (("module", watts),) * self.has_module_sensor
            gpu = replace(new.gpus[0], detail=GpuDetail(uuid="GPU-0", scope_power_watts=scopes))
            bmc = IpmiReading(total_call_seconds=self.bmc_seconds)
            self.latest = replace(new, gpus=(gpu,), ipmi=bmc)
        return self.latest

    async def set_limits(self, limits):
        await super().set_limits({gpu: min(w, self.site_limit) for gpu, w in limits.items()})

    def draw(self, at):
        watts, mode = super().draw(at), self.test.mode
        if mode == "memory":
            return max(watts, self.memory_watts)
        if mode.startswith("pulse") and self.has_partial_sensor:  # its mean is 85% of the limit
            return watts * random.Random(int(10 * at)).choice((0.37, 1.33))
        return watts * (self.pulse_ratio if mode.startswith("pulse") else 1)

    async def read(self, device=""):
        if device:
            await trio.sleep(self.gpu_poll_seconds if device == self.names[-1] else 0.01)
            return [one for one in await super().read() if one.device == device]
        if self.test.mode == "pin" and self.pin_stall_seconds > 0:
            self.pin_stall_seconds -= 1
            await trio.sleep(1)  # the setter's deadline
            return []
        await trio.sleep(self.poll_seconds)
        self.polled_at = trio.current_time()
        more = {"module": "m", "module_watts": self.module_limit} if self.module_limit else {}
        more["clock_megahertz"] = 2000 * interpolate(self.clock_curve, self.limits[-1][1] / 700)
        return [replace(one, is_held_back=self.has_flag, **more) for one in await super().read()]

    async def load(self):
        while True:
            await trio.sleep(2 if self.test.mode == "full" else 0.25)
            now, (written_at, limit), mode = trio.current_time(), self.limits[-1], self.test.mode
            cost = self.poll_cost * (now - self.polled_at < 0.2)
            cost += self.write_cost * (now - written_at < 0.4)
            cost += self.chance.uniform(0, self.step_noise)
            if self.prints_steps:
                self.test.record_load(mode, [(1 + cost) / interpolate(self.curve, limit / 700)])
            elif mode in ("exit", "disk"):
                self.test.record_load(mode, [])

    def check(self):
        self.test = test = SelfTest(
            self,
            set_limits=self.set_limits,
            snapshot=self.snapshot,
            clock=trio.current_time,
            hold_seconds=self.hold_seconds,
            sync=partial(trio.sleep, self.sync_seconds),
        )

        test._is_quick = False  # short steps, but the whole full load

        async def run():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.load)
                result = await finish(test, await test.run())
                await test.run_phases(result.measured.settle_seconds)
                nursery.cancel_scope.cancel()
            return result

        self.result = trio.run(run, clock=MockClock(autojump_threshold=0))
        test.readings.is_load_built_in = self.is_load_built_in
        checks = evaluate(test.readings, self.result)
        assert all(bool(one["remedy"]) == (one["result"] == "fails") for one in checks)
        return {one["check"]: one["result"] for one in checks if one["result"] != "holds"}


DEFECTS = [
    ("access", {"accepts_limits": False, "prints_steps": False}),
    ("calls", {"poll_seconds": 0.16}),
    ("gpu_calls", {"gpus": 2, "gpu_poll_seconds": 0.06, "prints_steps": False}),
    ("bmc_calls", {"bmc_seconds": 3.5, "prints_steps": False}),
    ("clocks", {"clock_curve": ((0, 0.5), (1, 0.5))}),
    ("clocks", {"clock_curve": ((0, 0.8), (1, 1)), "prints_steps": False}),
    ("clocks", {"clock_curve": ((0, 0.1), (1, 0.45))}),
    ("meter", {"stuck_watts": 1200, "hold_seconds": 6}),
    ("meter", {"meter_ratio": 0.4}),
    ("module", {"module_limit": 800, "prints_steps": False}),
    ("module", {"module_limit": 1000, "module_slope": 0.5, "prints_steps": False}),
    ("stalls", {"pin_stall_seconds": 3}),
    ("overhead", {"poll_cost": 0.03}),
    ("overhead", {"write_cost": 0.03}),
    ("settling", {"settle": 2.3, "hold_seconds": 6, "prints_steps": False}),
    ("settling", {"least_draw": 290}),
    ("settling", {"memory_watts": 290}),
    ("pulses", {"pulse_ratio": 1.15}),
    ("throttling", {"has_flag": False}),
    ("speed", {"curve": LINEAR}),
    ("reserve", {"rest": 900}),
    ("disk", {"sync_seconds": 1.2}),
]


def test_an_upper_bound_from_a_slow_meter_does_not_fail_the_reserve():
    node = Node(rest=900)
    assert node.check()["reserve"] == "fails"

    def verdict(**fields):
        result = dataclasses.replace(node.result, **fields)
        checks = evaluate(node.test.readings, result)
        return next(check["result"] for check in checks if check["check"] == "reserve")

    assert verdict(is_upper_bound=True) == "not measured"
    assert verdict(metered_rest_watts=100) == "holds"
    assert verdict(metered_rest_watts=900) == "fails"


def test_sound_machine_passes_every_check():
    assert Node(settle=0.9, bmc_seconds=1.0, module_limit=1000).check() == {}
    assert {name for name, _ in DEFECTS} == set(CHECKS)


@pytest.mark.parametrize(
    "trait",
    [
        *({"curve": curve} for curve in MEASURED.values()),
        {"least_draw": 240},
        {"memory_watts": 260},
        {"has_partial_sensor": True, "hold_seconds": 20},
    ],
)
def test_healthy_variants_pass_every_check(trait):
    assert Node(**trait).check() == {}


@pytest.mark.parametrize(("name", "defect"), DEFECTS)
def test_defect_fails_its_check_and_no_other(name, defect):
    assert [key for key, result in Node(**defect).check().items() if result == "fails"] == [name]


@pytest.mark.parametrize(
    ("gap", "names"),
    [
        (
            {"prints_steps": False, "has_meter": False},
            ["overhead", "pulses", "speed", "meter", "reserve"],
        ),
        ({"curve": LINEAR, "is_load_built_in": True}, ["speed"]),
        ({"curve": ((0, 1), (1, 1))}, ["speed"]),
        ({"poll_cost": -0.2}, ["overhead"]),
        ({"pulse_ratio": 0.2}, ["pulses"]),
        ({"step_noise": 0.08}, ["overhead"]),
        ({"site_limit": 400}, ["speed", "clocks", "reserve"]),
        (
            {"site_limit": 400, "clock_curve": ((0, 0.25), (1, 0.25))},
            ["speed", "clocks", "reserve"],
        ),
        ({"module_limit": 1000, "has_module_sensor": False}, ["module"]),
    ],
)
def test_missing_evidence_is_not_measured(gap, names):
    assert Node(**gap).check() == dict.fromkeys(names, "not measured")


def test_capped_run_warns_and_can_only_raise_the_reserve():
    node = Node(site_limit=400, prints_steps=False)
    node.check()
    result = msgspec.to_builtins(node.result)

    assert "capped at 400 W of 700 W" in result["warnings"][0]
    assert "site" not in snippets(settings_of(result, 500), 700)
    assert "power_rest_watts" not in settings_of(result, 500)
    assert settings_of(result, 300)["power_rest_watts"] > 400
    assert settings_of(result, 500, settle_seconds=9.0)["power_settle"] == "9.0s"


def test_snippets_are_valid_and_the_measured_curve_replaces_the_assumed_one(tmp_path):
    node = Node(curve=LINEAR)
    node.check()
    curve = measured_curve(node.test.readings, node.result)
    settings = settings_of(msgspec.to_builtins(node.result), 500, curve)
    texts = snippets(settings, 700)
    set_keys(tmp_path / "esnode.toml", {key: str(value) for key, value in settings.items()})

    assert len(settings) == 3
    assert tomllib.loads(texts["toml"]) == settings
    assert yaml.safe_load(texts["ansible"]) == {"esnode_config": settings}
    assert tomllib.loads(yaml.safe_load(texts["helm"])["config"]["extra"]) == settings
    site = curve_points(settings["power_speed_curve"])
    assert job_curve("mixed", 0.8, site).work_ratio(0.56) == pytest.approx(0.7, abs=0.02)
    gpus = (GpuDemand(lowest_watts=200, highest_watts=700, steps=[DemandStep(700, 700)]),)
    demand = NodeDemand(
        floor_watts=200, lowest_watts=200, highest_watts=700, gpus=gpus, speed_curve=site
    )
    assert predict([demand], 290).speed_ratio == pytest.approx(0.7, abs=0.02)


@given(st.lists(st.tuples(*[st.sampled_from(["0", ".3", "0.6", "1", "2", "nan", "", "x"])] * 2)))
def test_speed_curve_is_rejected_or_rises_to_full_speed(pairs):
    try:
        points = curve_points(",".join(map(":".join, pairs)))
    except BadValue:
        return
    assert all(0 <= a[0] < b[0] <= 1 and 0 <= a[1] <= b[1] <= 1 for a, b in pairwise(points))


@given(st.floats(1e-9, 1e5), st.binary(max_size=8))
def test_step_line_round_trips_and_other_output_gives_no_invalid_time(seconds, other):
    assert parse_step(b"step %.6g pin\r\n" % seconds) == (pytest.approx(seconds, 1e-5), "pin")
    assert 0 < (parse_step(b"step " + other) or (1,))[0] <= 1e6


def test_gpu_that_needs_twice_its_lowest_limit_is_measured_from_that_draw():
    """These are the figures of a Vera Rubin tray."""
    node = Node(highest=2300, site_limit=2300, least_draw=414, demand=2300, rest=1400)
    node.clock_curve = tuple((ratio * 2300 / 700, clock) for ratio, clock in node.clock_curve)

    results = node.check()

    assert node.result.gpus[0].verdict == "obeyed"
    assert node.result.measured.floor_watts >= (414 + 1400) / 0.92
    assert "fails" not in results.values(), results
