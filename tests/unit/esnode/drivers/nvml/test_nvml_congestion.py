"""While the NVML driver is slow, less important reads are skipped or delayed, so that power limits
can still be polled.
"""

from concurrent.futures import ThreadPoolExecutor
from threading import Event
from time import perf_counter

import pytest

from esnode.drivers.base import DeviceFault
from esnode.drivers.call_stats import NVML_CALLS, OWN, CallStats
from esnode.drivers.nvml import NvmlDriver, session
from tests.support.fakes.nvml_library.library import NvmlLibrary


def record_calls(seconds):
    for _ in range(1000):
        NVML_CALLS.record(perf_counter() - seconds)


def count_calls(function):
    before, _ = NVML_CALLS.totals[OWN]
    function()
    return NVML_CALLS.totals[OWN][0] - before


@pytest.fixture
def machine(tmp_path, monkeypatch):
    for name, value in vars(CallStats()).items():
        monkeypatch.setattr(NVML_CALLS, name, value)
    library, now = NvmlLibrary(tmp_path), [0.0]
    with library.loaded_here():
        driver = NvmlDriver(reuse_seconds=lambda: 4.5, clock=lambda: now[0])
        gpus = driver.discover().gpus
        record_calls(0.25)
        yield library, driver, gpus, now
        driver.release()


def test_discovery_makes_calls_only_every_30_seconds(machine):
    _, driver, _, now = machine
    assert count_calls(driver.discover) == 0
    now[0] = 30.0
    assert count_calls(driver.discover) > 0


def test_lost_gpu_is_discovered_at_once(machine):
    library, driver, gpus, _ = machine
    library.lose(1)
    with pytest.raises(DeviceFault):
        driver.read(gpus[1])

    assert driver.discover().lost


def test_poll_omits_the_clock_until_the_driver_recovers(machine):
    library, driver, gpus, _ = machine
    library.set_load(0, 400, is_throttled=True, megahertz=1200)
    assert count_calls(lambda: driver.read_power_limit(gpus[0])) == 4

    record_calls(0.005)

    assert driver.read_power_limit(gpus[0]).clock_megahertz == 1200


def test_detail_read_waits_for_another_until_its_timeout(machine, monkeypatch):
    _, driver, gpus, _ = machine
    read_detail, started, resumed = session.read_detail, Event(), Event()

    def hang_once(*arguments, **options):
        if not started.is_set():
            started.set()
            resumed.wait(60)
        return read_detail(*arguments, **options)

    driver.read_detail(gpus[1])  # the first read is the slowest
    record_calls(0.25)
    monkeypatch.setattr(session, "read_detail", hang_once)
    monkeypatch.setattr("esnode.drivers.nvml.driver._DETAIL_WAIT_SECONDS", 0.3)
    with ThreadPoolExecutor() as pool:
        hung = pool.submit(driver.read_detail, gpus[0])
        assert started.wait(60)
        before = perf_counter()
        driver.read_detail(gpus[1])
        waited_seconds, was_hung = perf_counter() - before, not hung.done()
        resumed.set()

    assert was_hung
    assert waited_seconds > 0.25
