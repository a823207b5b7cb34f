"""Conformance tests that every GPU back end must pass."""

import threading
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path

import pytest

from esnode.drivers.base import DeviceFault, DriverUnavailable, PowerLimitRefused
from esnode.model.readings.gpu import GpuReading
from tests.support.harness.hardware.gpu_back_ends import BENCHES, GpuBench

SETTLE_SECONDS = 3.0
"""An accepted limit must be enforced within this time."""

WAIT_SECONDS = 10.0


@pytest.fixture(params=[pytest.param(name, id=name) for name in BENCHES])
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[GpuBench]:
    with BENCHES[request.param](tmp_path) as made:
        yield made


def read_all(bench: GpuBench) -> list[GpuReading]:
    return [bench.driver.read(gpu) for gpu in bench.driver.discover().gpus]


def test_discovery_is_stable(bench: GpuBench) -> None:
    first = bench.driver.discover()
    bench.pass_seconds(1.0)
    second = bench.driver.discover()

    assert first == second


def test_inventory_count_matches_its_list(bench: GpuBench) -> None:
    inventory = bench.driver.discover()

    uuids = [gpu.uuid for gpu in inventory.gpus]
    assert inventory.driver == bench.driver.name or len(inventory.parts) > 1
    assert len(uuids) == inventory.found_count >= 2
    assert len(set(uuids)) == len(uuids)
    assert [gpu.index for gpu in inventory.gpus] == list(range(len(uuids)))
    assert inventory.lost == ()


def test_gpu_identity_is_normalized(bench: GpuBench) -> None:
    for gpu in bench.driver.discover().gpus:
        assert gpu.uuid.strip() == gpu.uuid != ""
        assert gpu.name
        assert gpu.vendor == gpu.vendor.lower() != ""
        assert gpu.pci_bus_id is None or gpu.pci_bus_id == gpu.pci_bus_id.lower()
        assert gpu.architecture is None or gpu.architecture == gpu.architecture.lower()


def test_a_reading_is_of_the_device_asked_for(bench: GpuBench) -> None:
    for gpu in bench.driver.discover().gpus:
        assert bench.driver.read(gpu).identity == gpu


def test_ratios_are_between_zero_and_one(bench: GpuBench) -> None:
    for reading in read_all(bench):
        for entry in fields(reading):
            value = getattr(reading, entry.name)
            if entry.name.endswith("utilization_ratio") and value is not None:
                assert 0.0 <= value <= 1.0, entry.name


def test_quantities_are_not_negative(bench: GpuBench) -> None:
    for reading in read_all(bench):
        for entry in fields(reading):
            value = getattr(reading, entry.name)
            suffixes = ("_bytes", "_watts", "_hertz", "_total", "_joules_total")
            if isinstance(value, int | float) and entry.name.endswith(suffixes):
                assert value >= 0, entry.name


def test_memory_in_use_fits_into_the_device(bench: GpuBench) -> None:
    for reading in read_all(bench):
        assert reading.memory_total_bytes is not None
        assert reading.memory_used_bytes is not None
        assert reading.memory_used_bytes <= reading.memory_total_bytes


def test_enforced_limit_is_between_minimum_and_maximum(bench: GpuBench) -> None:
    for reading in read_all(bench):
        assert reading.power_limit_min_watts is not None
        assert reading.power_limit_enforced_watts is not None
        assert reading.power_limit_max_watts is not None
        assert (
            reading.power_limit_min_watts
            <= reading.power_limit_enforced_watts
            <= reading.power_limit_max_watts
        )


def test_energy_never_falls(bench: GpuBench) -> None:
    gpu = bench.driver.discover().gpus[0]

    energies = []
    for _ in range(5):
        energies.append(bench.driver.read(gpu).energy_joules_total or 0.0)
        bench.pass_seconds(2.0)

    assert energies == sorted(energies)
    assert energies[-1] > energies[0]


def listen(bench: GpuBench) -> None:
    """Subscribe to events, or skip the test if the back end has none."""
    try:
        bench.driver.wait_events(0.0)
    except DriverUnavailable as error:
        pytest.skip(f"this back end has no events: {error}")


def test_xid_event_is_delivered_once(bench: GpuBench) -> None:
    first, second = bench.driver.discover().gpus[:2]
    listen(bench)
    bench.report_xid(second.uuid, 31)
    bench.report_xid(first.uuid, 119)

    received = [*bench.driver.wait_events(0.2), *bench.driver.wait_events(0.0)]

    assert {(event.gpu, event.kind, event.code) for event in received} == {
        (second.uuid, "xid", 31),
        (first.uuid, "xid", 119),
    }
    assert len(received) == 2
    assert bench.driver.wait_events(0.0) == ()


def test_event_wait_does_not_block_closing_the_session(bench: GpuBench) -> None:
    bench.driver.discover()
    listen(bench)
    received: list[object] = []
    listener = threading.Thread(target=lambda: received.append(bench.driver.wait_events(0.2)))
    listener.start()

    bench.driver.release()
    listener.join(WAIT_SECONDS)

    assert received in ([()], [])
    assert bench.driver.discover().gpus


def test_accepted_limit_is_enforced_within_seconds(bench: GpuBench) -> None:
    first, second = bench.driver.discover().gpus[:2]
    before = bench.driver.read(second).power_limit_enforced_watts

    bench.driver.set_power_limit(first, 400)
    requested = bench.driver.read(first).power_limit_requested_watts
    bench.pass_seconds(SETTLE_SECONDS)

    assert requested == 400.0
    assert bench.driver.read(first).power_limit_enforced_watts == 400.0
    said = bench.driver.read_power_limit(first)
    assert (said.device, said.enforced_watts, said.requested_watts) == (first.uuid, 400, 400)
    assert said.draw_watts is not None
    assert 0 < said.draw_watts <= 400
    assert not said.is_held_back
    assert bench.driver.read(second).power_limit_enforced_watts == before


@pytest.mark.parametrize(
    "beyond",
    [
        pytest.param(("power_limit_min_watts", -1), id="below"),
        pytest.param(("power_limit_max_watts", +1), id="above"),
    ],
)
def test_a_limit_out_of_range_is_refused_and_the_old_one_stays(
    bench: GpuBench, beyond: tuple[str, int]
) -> None:
    gpu = bench.driver.discover().gpus[0]
    bench.driver.set_power_limit(gpu, 450)
    bench.pass_seconds(SETTLE_SECONDS)
    bound, step = beyond
    watts = int(getattr(bench.driver.read(gpu), bound)) + step

    with pytest.raises(PowerLimitRefused) as caught:
        bench.driver.set_power_limit(gpu, watts)
    bench.pass_seconds(SETTLE_SECONDS)

    assert str(watts) in str(caught.value)
    assert bench.driver.read(gpu).power_limit_enforced_watts == 450.0


def test_a_lost_device_is_a_fault_and_the_others_answer(bench: GpuBench) -> None:
    first, second = bench.driver.discover().gpus[:2]
    bench.lose(first.uuid)

    with pytest.raises(DeviceFault) as of_reading:
        bench.driver.read(first)
    with pytest.raises(DeviceFault) as of_limit:
        bench.driver.set_power_limit(first, 400)

    assert of_reading.value.is_lost
    assert of_limit.value.is_lost
    assert "\n" not in of_reading.value.reason
    assert bench.driver.read(second).identity == second


def test_a_lost_device_is_counted_and_named(bench: GpuBench) -> None:
    before = bench.driver.discover()
    lost = before.gpus[0]
    bench.lose(lost.uuid)

    after = bench.driver.discover()

    assert after.found_count == before.found_count
    assert after.gpus == before.gpus[1:]
    assert [absence.what for absence in after.lost] == [f"gpu:{lost.index}"]


def test_hung_device_blocks_only_its_own_call(bench: GpuBench) -> None:
    first, second = bench.driver.discover().gpus[:2]
    bench.hang(first.uuid)
    readings: list[GpuReading] = []
    worker = threading.Thread(target=lambda: readings.append(bench.driver.read(first)), daemon=True)
    worker.start()

    other = bench.driver.read(second)
    inventory = bench.driver.discover()

    assert other.identity == second
    assert first in inventory.gpus
    assert readings == []
    bench.resume(first.uuid)
    worker.join(WAIT_SECONDS)
    assert [reading.identity for reading in readings] == [first]


def test_a_released_driver_can_be_used_again(bench: GpuBench) -> None:
    before = bench.driver.discover()
    bench.driver.read(before.gpus[0])

    bench.driver.release()
    bench.driver.release()
    after = bench.driver.discover()

    assert after == before
    assert bench.driver.read(after.gpus[0]).identity == after.gpus[0]
