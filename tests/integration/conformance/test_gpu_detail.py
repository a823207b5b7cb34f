"""Conformance tests for the NVLink, activity and MIG readings of every GPU back end."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from esnode.drivers.base import DeviceFault
from esnode.model.readings.gpu_detail import ACTIVITY_UNITS, GpuDetail
from tests.support.harness.hardware.gpu_back_ends import NVIDIA_BENCHES, GpuBench


@pytest.fixture(params=[pytest.param(name, id=name) for name in NVIDIA_BENCHES])
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[GpuBench]:
    with NVIDIA_BENCHES[request.param](tmp_path) as made:
        yield made


def read_twice(bench: GpuBench, *, place: int = 0) -> GpuDetail:
    gpu = bench.driver.discover().gpus[place]
    bench.driver.read_detail(gpu)
    bench.pass_seconds(5.0)
    return bench.driver.read_detail(gpu)


def test_activity_ratios_are_between_zero_and_one(bench: GpuBench) -> None:
    detail = read_twice(bench)

    assert [unit for unit, _ in detail.activity] == list(ACTIVITY_UNITS)
    assert all(0 <= ratio <= 1 for _, ratio in detail.activity)


def test_every_link_reports_its_peer_and_speed(bench: GpuBench) -> None:
    links = read_twice(bench).links

    assert [link.link for link in links] == list(range(18))
    assert {(link.state, link.version, link.peer_kind) for link in links} == {
        ("active", "4.0", "switch")
    }
    assert {link.speed_bytes_per_second for link in links} == {26.562e9}
    assert all({"replay", "recovery", "crc"} <= {kind for kind, _ in link.errors} for link in links)


def test_the_links_counters_never_fall(bench: GpuBench) -> None:
    gpu = bench.driver.discover().gpus[0]
    counts = []
    for _ in range(3):
        counts.append([link.transmit_bytes_total for link in bench.driver.read_detail(gpu).links])
        bench.pass_seconds(5.0)

    assert None not in counts[0]
    assert counts == sorted(counts)  # type: ignore[type-var]  # none is None


def test_gpu_reports_its_topology_path_to_each_other_gpu(bench: GpuBench) -> None:
    gpus = bench.driver.discover().gpus

    detail = bench.driver.read_detail(gpus[0])

    assert {one.uuid for one in detail.neighbours} == {gpu.uuid for gpu in gpus[1:]}
    assert {one.path for one in detail.neighbours} <= {"PIX", "PXB", "PHB", "NODE", "SYS"}


def test_gpu_without_mig_has_no_instances(bench: GpuBench) -> None:
    assert read_twice(bench).instances is None


def test_mig_gpu_reports_its_instances_and_their_activity(bench: GpuBench) -> None:
    gpu = bench.driver.discover().gpus[0]
    bench.split(gpu.uuid)

    instances = read_twice(bench).instances

    assert instances is not None
    assert [one.profile for one in instances] == ["2g.20gb", "1g.10gb"]
    assert [one.placement for one in instances] == ["0:2", "2:1"]
    assert all("graphics" in dict(one.activity) for one in instances)
    uuids = [inner.uuid for one in instances for inner in one.compute_instances]
    assert len(set(uuids)) == 2
    assert all(uuid.startswith("MIG-") for uuid in uuids)
    assert bench.driver.read(gpu).is_mig_enabled is True


def test_instances_are_not_read_unless_requested(bench: GpuBench) -> None:
    gpu = bench.driver.discover().gpus[0]
    bench.split(gpu.uuid)

    assert bench.driver.read_detail(gpu, has_instances=False).instances is None


def test_detail_read_of_a_lost_gpu_raises(bench: GpuBench) -> None:
    gpu = bench.driver.discover().gpus[0]
    bench.lose(gpu.uuid)

    with pytest.raises(DeviceFault) as caught:
        bench.driver.read_detail(gpu)

    assert caught.value.is_lost
