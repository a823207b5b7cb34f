"""The GPUs of a synchronous training job get different limits if some are really slower.

Noise in their clock readings must not cause such a difference.
"""

import random

import pytest

from esnode.model.readings.limits import LimitRange
from esnode.power.measure.demand.gang_balance import GangBalance
from esnode.power.measure.demand.gpu_uses import GpuUse

GPUS = [f"gpu{index}" for index in range(8)]


def shifts_after_two_minutes(clock_ratios, seed):
    balance, rng = GangBalance(), random.Random(seed)
    balance.set_uses(dict.fromkeys(GPUS, GpuUse(gang="training")))
    for second in range(120):
        for gpu, ratio in zip(GPUS, clock_ratios, strict=True):
            limits = LimitRange(device=gpu, kind="gpu", minimum_watts=200, maximum_watts=700)
            balance.observe(limits, 380, ratio * rng.gauss(1, 0.02), second)
        balance.update(second)
    return [balance.shifts[gpu] for gpu in GPUS]


@pytest.mark.parametrize("seed", range(5))
def test_equal_gpus_keep_equal_limits(seed):
    assert shifts_after_two_minutes([0.7] * 8, seed) == [1.0] * 8


def test_slower_gpu_gets_a_higher_limit():
    slower, *others = shifts_after_two_minutes([0.67, *[0.7] * 7], seed=1)

    assert slower > 1.02
    assert max(others) < 1.005
