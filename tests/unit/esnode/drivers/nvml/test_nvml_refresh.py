"""Between two full readings of a GPU, the agent refreshes only a few values, to save NVML calls."""

from time import perf_counter

import pytest

from esnode.drivers.call_stats import NVML_CALLS, OWN, CallStats
from esnode.drivers.nvml import NvmlDriver, session
from tests.support.fakes.nvml_library.library import NvmlLibrary


@pytest.fixture
def machine(tmp_path, monkeypatch):
    library, now = NvmlLibrary(tmp_path), [0.0]
    monkeypatch.setattr(session, "monotonic_seconds", lambda: now[0])
    with library.loaded_here():
        driver = NvmlDriver(reuse_seconds=lambda: 4.5)
        gpu = driver.discover().gpus[0]
        driver.read(gpu)
        yield library, lambda: driver.read(gpu), now
        driver.release()


def test_steady_gpu_takes_five_calls_until_a_full_read_is_due(machine):
    library, read, now = machine
    library.change({"clock.3": 900}, gpu=0)
    before, _ = NVML_CALLS.totals[OWN]

    assert read().clock_video_hertz == 765e6
    assert NVML_CALLS.totals[OWN][0] - before == 5
    now[0] = 5.0
    assert read().clock_video_hertz == 900e6


def test_changed_load_refreshes_the_clock_at_once(machine):
    library, read, _ = machine
    library.set_load(0, 400, is_throttled=True, megahertz=1200)

    assert read().clock_sm_hertz == 1200e6


def test_value_that_fails_between_full_reads_is_absent_with_its_reason(machine):
    library, read, _ = machine
    library.fail("nvmlDeviceGetTotalEnergyConsumption", 999)

    assert "energy_joules_total" in {one.what for one in read().absent}


def test_driver_is_slow_only_while_most_calls_are():
    stats = CallStats()
    for count, seconds, is_slow in ((8, 30, False), (300, 0.005, True), (400, 0, False)):
        for _ in range(count):
            stats.record(perf_counter() - seconds)
        assert stats.is_slow == is_slow
