"""NVML events keep arriving through driver reloads and lost devices, and block no reading."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pynvml
import pytest

from esnode.drivers.base import DeviceFault, DriverUnavailable
from esnode.drivers.nvml import NvmlDriver
from esnode.model.readings.events import GpuEvent
from tests.support.fakes import nvml_gpu
from tests.support.fakes.nvml import StandInNvml, install

XID = 0x8


@pytest.fixture
def library() -> Iterator[StandInNvml]:
    library = StandInNvml(nvml_gpu.make_gpus(2))
    with install(library):
        yield library


@pytest.fixture
def driver(library: StandInNvml, tmp_path: Path) -> NvmlDriver:
    driver = NvmlDriver(procfs_path=tmp_path)
    driver.discover()
    driver.wait_events(0.0)
    return driver


def test_each_kind_of_event_has_its_name_and_an_xid_its_number(
    driver: NvmlDriver, library: StandInNvml
) -> None:
    library.report(0, XID, 95)
    library.report(1, 0x2)
    library.report(1, 0x100)
    library.report(1, 1 << 40)

    events = driver.wait_events(0.0)

    uuids = [gpu.uuid for gpu in library.gpus]
    assert events == (
        GpuEvent(gpu=uuids[0], kind="xid", code=95),
        GpuEvent(gpu=uuids[1], kind="ecc_double_bit"),
        GpuEvent(gpu=uuids[1], kind="mig_config"),
    )


def test_a_driver_that_was_reloaded_is_listened_to_again(
    driver: NvmlDriver, library: StandInNvml
) -> None:
    library.invalidate_session()
    with pytest.raises(DeviceFault):
        driver.wait_events(0.0)
    with pytest.raises(DriverUnavailable, match="not open"):
        driver.wait_events(0.0)

    driver.discover()
    driver.wait_events(0.0)
    library.report(1, XID, 31)

    assert [event.code for event in driver.wait_events(0.0)] == [31]


def test_a_lost_device_does_not_silence_the_others(
    driver: NvmlDriver, library: StandInNvml
) -> None:
    library.event_code = pynvml.NVML_ERROR_GPU_IS_LOST
    with pytest.raises(DeviceFault):
        driver.wait_events(0.0)
    library.event_code = None
    library.gpus[0].lost_code = nvml_gpu.LOST
    library.listened.clear()

    driver.wait_events(0.0)
    library.report(1, XID, 31)

    assert [event.code for event in driver.wait_events(0.0)] == [31]


def test_library_without_event_support_is_reported_absent(
    library: StandInNvml, tmp_path: Path
) -> None:
    library.remove_symbols("nvmlEventSetCreate")
    driver = NvmlDriver(procfs_path=tmp_path)
    driver.discover()

    with pytest.raises(DriverUnavailable, match="only from the kernel log") as caught:
        driver.wait_events(0.0)

    assert caught.value.is_absent


def test_session_is_reopened_for_a_lost_device_during_an_event_wait(
    driver: NvmlDriver, library: StandInNvml
) -> None:
    is_over = threading.Event()

    def listen() -> None:
        while not is_over.is_set():
            try:
                driver.wait_events(10.0)
            except DeviceFault, DriverUnavailable:
                continue

    listener = threading.Thread(target=listen)
    listener.start()
    try:
        sessions = library.sessions
        library.gpus[0].lost_code = nvml_gpu.LOST
        driver.discover()
        driver.discover()

        assert library.sessions > sessions
    finally:
        is_over.set()
        listener.join(10.0)
    assert not listener.is_alive()
