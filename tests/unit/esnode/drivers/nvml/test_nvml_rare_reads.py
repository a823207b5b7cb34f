"""Values that rarely change are rarely read, and still appear at the first read after a change."""

from types import SimpleNamespace

import pytest

from esnode.drivers.base import DeviceFault
from esnode.drivers.call_stats import NVML_CALLS, OWN
from esnode.drivers.nvml import NvmlDriver, session, slow_fields
from tests.support.fakes.nvml_library.library import NvmlLibrary


@pytest.fixture
def machine(tmp_path, monkeypatch):
    library, now = NvmlLibrary(tmp_path), [0.0]
    for module in (session, slow_fields):
        monkeypatch.setattr(module, "monotonic_seconds", lambda: now[0])
    with library.loaded_here():
        driver = NvmlDriver()
        gpus = driver.discover().gpus

        def next_round():
            now[0] += 5
            return list(map(driver.read, gpus))

        next_round()
        yield SimpleNamespace(library=library, driver=driver, gpus=gpus, next_round=next_round)
        driver.release()


def calls_of(function):
    before, _ = NVML_CALLS.totals[OWN]
    function()
    return NVML_CALLS.totals[OWN][0] - before


def test_unused_gpu_takes_fewer_calls_than_a_busy_one(machine):
    unused = calls_of(machine.next_round)
    machine.library.change({"memory_used": 1 << 30}, gpu=0)

    assert calls_of(machine.next_round) == unused + 3


def test_video_engine_of_a_hidden_process_is_followed_until_it_is_idle(machine):
    for memory_bytes, percent in ((1 << 28, 40), (0, 20), (0, 0)):
        machine.library.change({"memory_used": memory_bytes, "utilization_encoder": percent}, gpu=0)

        assert machine.next_round()[0].encoder_utilization_ratio == percent / 100


def test_new_ecc_error_refreshes_every_count(machine):
    machine.library.change({"ecc.1.0": 1, "ecc.1.1": 7, "ecc.1.0.2": 1}, gpu=0)

    counts = machine.next_round()[0].ecc
    assert {(one.scope, one.location): one.errors_total for one in counts if one.errors_total} == {
        ("volatile", "total"): 1,
        ("aggregate", "total"): 7,
        ("volatile", "device_memory"): 1,
    }


def test_discovery_opens_devices_only_after_a_failed_read(machine):
    assert calls_of(machine.driver.discover) == 0
    machine.next_round()
    machine.library.lose(1)
    with pytest.raises(DeviceFault):
        machine.next_round()

    assert [loss.what for loss in machine.driver.discover().lost] == ["gpu:1"]


def test_unsupported_topology_is_not_asked_for_again_and_keeps_its_reason(machine):
    machine.library.fail("nvmlDeviceGetTopologyCommonAncestor", 3)
    machine.driver.read_detail(machine.gpus[0])
    machine.library.fail("nvmlDeviceGetTopologyCommonAncestor", 999)

    absent = machine.driver.read_detail(machine.gpus[0]).absent
    assert ["NOT_SUPPORTED" in one.reason for one in absent if one.what == "neighbours"] == [True]
