"""Tests how the agent computes a node's total draw, and learns the draw of parts that it cannot
cap.
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from esnode.drivers.drm import Amd, DrmDriver
from esnode.model.readings.clock_causes import slowest_gpu
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import PowerState, RaplZoneState
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.snapshot_loads import (
    device_loads,
    gpu_load,
    gpus_without_limit,
    node_draw,
)
from esnode.power.measure.supply import Efficiency
from esnode.power.measure.uncapped_estimate import UncappedLoadEstimator
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from tests.support.builders.drm_trees import write_amd
from tests.support.builders.load_snapshots import snapshot

EXACT = Efficiency(points=((0, 1.0),))


def test_node_draw_uses_the_meter_or_else_device_sum() -> None:
    rest = UncappedLoadEstimator(100)

    metered = node_draw(snapshot(500, 900), 500.0, rest, EXACT)
    modelled = node_draw(snapshot(500, None), 500.0, rest, EXACT)
    estimated = node_draw(snapshot(500, 900, is_estimated=True), 500.0, rest, EXACT)
    unknown = node_draw(snapshot(None, None), None, rest, EXACT)

    assert (metered.watts, metered.source, metered.is_estimated) == (900, "dcmi", False)
    assert (modelled.watts, modelled.source, modelled.is_estimated) == (600, "bound", True)
    assert (estimated.watts, estimated.is_estimated) == (900, True)
    assert unknown.watts is None


def test_cpu_loads_are_keyed_by_rapl_zone() -> None:
    zone = RaplZoneState(
        path="intel-rapl:0", zone="package", socket=0, power_watts=90.0, energy_joules_total=1.0
    )
    one = replace(snapshot(500, 900), power=PowerState(zones=(zone,)))

    assert device_loads(one)["intel-rapl:0"] == DeviceLoad(draw_watts=90.0, is_capped=None)


def test_demand_is_relative_to_floor_and_within_hardware_range() -> None:
    devices = PowerDevices(settle_seconds=2.0, rest_watts=100, efficiency=EXACT)
    devices.record_discovery(
        [LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=700)]
    )
    estimator = NodeDemandEstimator(priority=2)
    busy = snapshot(650, 750, reasons=("sw_power_cap",))

    estimator.record_snapshot(busy, devices, is_settled=False, now=1.0)
    wants = estimator.demand(devices, 300, now=1.0)

    assert (wants.maximum_watts, wants.minimum_watts, wants.priority) == (500, 0, 2)
    assert wants.demand_watts == 500
    assert estimator.draw.watts == 750


def test_watts_reserved_for_jobs_count_as_demand_while_idle() -> None:
    devices = PowerDevices(settle_seconds=2.0, rest_watts=100, efficiency=EXACT)
    devices.record_discovery(
        [LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=700)]
    )
    idle = snapshot(60, 160)
    wants = []
    for promised in (0, 150):
        estimator = NodeDemandEstimator(promised_watts=lambda promised=promised: promised)
        estimator.record_snapshot(idle, devices, is_settled=False, now=1.0)
        wants.append(estimator.demand(devices, 300, now=1.0))

    assert [one.minimum_watts for one in wants] == [0, 150]
    assert wants[0].demand_watts < 150
    assert wants[1].demand_watts == 150


def test_surplus_is_measured_from_when_the_cap_settled() -> None:
    devices = PowerDevices(settle_seconds=2.0, rest_watts=100, efficiency=EXACT)
    devices.record_discovery(
        [LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=700)]
    )
    devices.cap_watts = 600
    devices.record_poll([EnforcedLimit(device="gpu", enforced_watts=500, requested_watts=500)], 0.0)
    estimator = NodeDemandEstimator()
    surplus: list[int] = []

    for now in range(-10, 5):  # the GPU draws 100 W more than its limit
        over = snapshot(600, 700 + now % 2 / 10, meter_age_seconds=0.5)
        estimator.record_snapshot(over, devices, is_settled=now >= 2, now=float(now))
        surplus.append(devices.rest.surplus_watts)

    assert not any(surplus[:-2])
    assert surplus[-2] > 0


@pytest.mark.parametrize(
    ("absent", "takes_none"),
    [
        pytest.param((), False, id="nothing is said"),
        pytest.param((Absence(what="power_limit_max_watts", reason="no"),), True, id="it says so"),
        pytest.param(
            (Absence(what="power_limit_max_watts", reason="a time-out", is_passing=True),),
            False,
            id="an error of the moment",
        ),
    ],
)
def test_gpu_is_unlimitable_only_if_its_driver_says_so(
    absent: tuple[Absence, ...], takes_none: bool
) -> None:
    (gpu,) = snapshot(500, 900).gpus
    assert gpu.reading is not None
    gpu = replace(gpu, reading=replace(gpu.reading, absent=absent))

    assert gpus_without_limit(replace(snapshot(500, 900), gpus=(gpu,))) == {"gpu": takes_none}


@pytest.mark.parametrize(("limit", "draw"), [(450, 450), (700, 690)])
def test_a_cap_that_meets_the_demand_does_not_throttle(limit, draw):
    """A node whose cap equals its stated demand does not have its GPU throttled.

    That must hold although the cap sets aside 400 W for fans and CPUs, of which the meter shows
    only 100 W.
    """
    devices = PowerDevices(settle_seconds=2.0, rest_watts=400, efficiency=EXACT)
    devices.record_discovery(
        [LimitRange(device="gpu", kind="gpu", minimum_watts=200, maximum_watts=700)]
    )
    devices.record_poll(
        [EnforcedLimit(device="gpu", enforced_watts=limit, requested_watts=limit)], 0.0
    )
    busy = snapshot(draw, draw + 100, reasons=("sw_power_cap",) if draw == limit else ())
    estimator = NodeDemandEstimator()
    estimator.record_snapshot(busy, devices, is_settled=False, now=1.0)

    cap = 600 + estimator.demand(devices, 600, now=1.0).demand_watts

    assert cap - devices.chassis.rest_watts == 700


def test_graphics_clock_stands_in_for_a_missing_sm_clock(tmp_path) -> None:
    write_amd(tmp_path, 0)
    folders = {"sysfs": tmp_path / "sys", "procfs": tmp_path / "proc"}
    driver = DrmDriver(Amd(**folders), **folders)
    reading = driver.read(driver.discover().gpus[0])
    reading = replace(reading, throttle_reasons=("sw_power_cap",))

    load = gpu_load(SimpleNamespace(reading=reading, age_seconds=0.0))

    assert 0 < load.clock_hertz == reading.clock_graphics_hertz
    assert load.clock_max_hertz == reading.clock_graphics_max_hertz > 0
    assert slowest_gpu([reading]).clock_megahertz == round(load.clock_hertz / 1e6)
