"""A GPU's hardware energy counter may stall or run at the wrong rate.

The energy that the agent reports must still match the GPU's power draw.
"""

import random
from itertools import pairwise

import pytest

from esnode.telemetry.derive.gpu import GpuDeriver
from esnode.telemetry.derive.gpu_energy import CheckedEnergy
from tests.support.builders.samples import bare_gpu, gpus_at

WATTS, START_JOULES = 600.0, 5e6
COUNTERS = {
    "stalls": lambda joules: 0.0,
    "is unreadable": lambda joules: None,
    "runs at half the rate": lambda joules: joules / 2,
    "runs at 70%": lambda joules: joules * 0.7,
    "runs at twice the rate": lambda joules: joules * 2,
    "counts millijoules": lambda joules: joules * 1000,
    "runs backwards": lambda joules: -joules,
    "jumps": lambda joules: joules + 1e9,
    "resets": lambda joules: joules - START_JOULES,
    "wraps": lambda joules: joules % 65_536 - START_JOULES,
    "alternates with zero": lambda joules: joules if joules // 3000 % 2 else -START_JOULES,
}
"""Faulty GPU energy counters, by the name of the fault.

Each function converts the true energy since the fault to the amount that the counter shows.
"""


def states(counter, step_seconds, seconds, **fields):
    """Yield the time and state of a GPU whose counter works for the first 60 s."""
    deriver = GpuDeriver()
    for now in range(0, seconds + 1, step_seconds):
        change = WATTS * (now - 60) if now <= 60 else counter(WATTS * (now - 60))
        joules = None if change is None else START_JOULES + change
        fields = {"power_average_watts": WATTS, "power_limit_max_watts": 700.0} | fields
        reading = bare_gpu(0, energy_joules_total=joules, **fields)
        yield now, deriver.derive(gpus_at(now, {0: reading}), now=now)[0]


@pytest.mark.parametrize("step_seconds", [1, 5])
@pytest.mark.parametrize("fault", COUNTERS)
def test_total_follows_the_draw_and_never_decreases(fault, step_seconds):
    found = [state for _, state in states(COUNTERS[fault], step_seconds, 400)]
    totals = [state.energy_joules_total for state in found if state.energy_joules_total]
    assert all(before <= after for before, after in pairwise(totals))
    assert totals[-1] - totals[0] == pytest.approx(WATTS * 400, rel=0.03)
    is_single_event = fault in ("jumps", "resets", "wraps")
    assert found[-1].energy_source == ("counter" if is_single_event else "integrated")


@pytest.mark.parametrize("step_seconds", [1, 5, 10])
def test_stall_is_corrected_within_30_seconds(step_seconds):
    *_, (_, state) = states(COUNTERS["stalls"], step_seconds, 90)
    assert state.energy_source == "integrated"
    assert state.energy_joules_total == pytest.approx(START_JOULES + 30 * WATTS)


def test_counter_is_trusted_again_after_a_stall():
    *_, (_, state) = states(lambda joules: max(0.0, joules - 60 * WATTS), 1, 160)
    assert state.energy_source == "counter"
    assert state.energy_joules_total == pytest.approx(START_JOULES + 100 * WATTS)


def test_stalled_counter_without_a_draw_is_unknown():
    *_, (_, state) = states(COUNTERS["stalls"], 1, 90, power_average_watts=None)
    assert state.energy_joules_total is None


@pytest.mark.parametrize("busy_ratio", [0.03, 0.2, 0.5, 0.9])
def test_working_counter_is_trusted_under_bursts_that_the_readings_miss(busy_ratio):
    chance, joules = random.Random(1), 0.0
    energy = CheckedEnergy(joules, 70.0, 0.0)
    for now in range(1, 10_000):
        watts = 690.0 if chance.random() < busy_ratio else 70.0
        joules += watts
        if now % 5 == 0:
            energy.add(joules, watts, now, gap_seconds=15.0, highest_watts=700.0)
            assert (energy.is_trusted, energy.total_joules) == (True, joules)
