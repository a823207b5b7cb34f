"""GPU power sensors that report more than the GPU can draw."""

from types import SimpleNamespace

import pytest

from esnode.drivers.limits.gpu import GpuLimits
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.limits import EnforcedLimit
from esnode.telemetry.collectors.gpu import GpuCollector

GPU = GpuIdentity(uuid="a", index=0, name="Laptop GPU", vendor="nvidia")


def driver(average, instant, highest=50):
    reading = GpuReading(
        identity=GPU, power_average_watts=average, power_instant_watts=instant,
        power_limit_min_watts=5, power_limit_max_watts=highest,
    )  # fmt: skip
    limit = EnforcedLimit(device="a", enforced_watts=40, requested_watts=40, draw_watts=instant)
    return SimpleNamespace(
        name="gpu",
        discover=lambda: SimpleNamespace(gpus=(GPU,), lost=(), absent=()),
        read=lambda _: reading,
        read_power_limit=lambda _: limit,
    )


@pytest.mark.parametrize(
    ("average", "instant", "highest", "watts"),
    [(593, None, 50, None), (593, 30, 50, 30), (4_294_967, None, None, None)],
)
def test_impossible_draw_is_unknown_with_a_reason(average, instant, highest, watts):
    reading = GpuCollector(driver(average, instant, highest)).read(GPU)
    assert reading.power_watts == watts
    assert f"reports {average} W" in reading.absent[0].reason


def test_peak_above_the_highest_limit_is_kept():
    assert GpuCollector(driver(None, 70)).read(GPU).power_watts == 70


@pytest.mark.parametrize(("reported", "watts"), [(593, None), (70, 70)])
def test_power_control_ignores_an_impossible_draw(reported, watts):
    limits = GpuLimits(driver(None, reported))
    limits.limit_range("a")
    assert limits.enforced("a").draw_watts == watts
