"""The agent reads GPU details, such as NVLink and MIG data, less often than the basic values.

Tests which GPUs it reads them for, and the metrics that follow.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from esnode.agent.api.status import describe
from esnode.cli.status import render
from esnode.drivers.nvml import NvmlDriver
from esnode.drivers.simulated.machine import LOST, FaultInjected, LoadSet, MigSet
from esnode.drivers.simulated.machine import Load as SimulatedLoad
from esnode.model.readings.gpu_detail import GpuDetail, GpuLink
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import GpuState
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.gpu import GpuCollector
from esnode.telemetry.collectors.gpu_detail import GpuDetailCollector
from esnode.telemetry.derive.gpu import GpuDeriver
from esnode.telemetry.metrics import served_metrics
from tests.support.builders.expositions import Series, series, served
from tests.support.builders.samples import bare_gpu, gpus_at, sample
from tests.support.builders.snapshots import gpu_uuid, rich_snapshot, rich_view
from tests.support.fakes.nvml import install
from tests.support.harness.hardware.simulated_world import World, happen

UUID = gpu_uuid(0)


def reported_at(seconds: float, **fields: Any) -> Reading:
    """Return a reading of one GPU at this time, with these fields in its detailed reading."""
    detail = GpuDetail(uuid=UUID, **fields)
    reading = gpus_at(seconds, {0: bare_gpu(0)})
    return replace(reading, gpu_details={UUID: sample(detail, seconds)})


def fold(*readings: tuple[float, Reading]) -> GpuState:
    folding = GpuDeriver()
    for now, reading in readings:
        (state,) = folding.derive(reading, now=now)
    return state


def links(*byte_counts: int) -> tuple[GpuLink, ...]:
    return tuple(
        GpuLink(link=link, transmit_bytes_total=count, receive_bytes_total=2 * count)
        for link, count in enumerate(byte_counts)
    )


# -- which GPUs are read --------------------------------------------------------------------------


def collectors(tmp_path: Path, **more: Any) -> tuple[World, GpuCollector, GpuDetailCollector]:
    world = World()
    driver = world.gpus(tmp_path / "machine", "h100x2")
    gpus = GpuCollector(driver, visible_devices=more.pop("visible_devices", None))
    return world, gpus, GpuDetailCollector(driver, gpus, **more)


def test_detail_is_read_only_for_selected_gpus(tmp_path: Path) -> None:
    _, gpus, details = collectors(tmp_path, visible_devices="1")
    watched = gpus.discover().targets

    assert details.discover().targets == watched
    assert [gpu.index for gpu in watched.values()] == [1]


def test_missing_driver_gives_no_targets_and_no_second_error() -> None:
    with install(None):
        driver = NvmlDriver()
        gpus = GpuCollector(driver)
        with pytest.raises(CollectFailed):
            gpus.discover()

        assert GpuDetailCollector(driver, gpus).discover().targets == {}


@pytest.mark.parametrize(
    ("settings", "split"),
    [
        pytest.param({}, [True, True], id="all"),
        pytest.param({"mig_devices": "1"}, [False, True], id="chosen"),
        pytest.param({"mig_devices": "none"}, [False, False], id="none"),
        pytest.param({"has_instances": False}, [False, False], id="off"),
    ],
)
def test_mig_instances_are_read_only_for_selected_gpus(
    tmp_path: Path, settings: Mapping[str, Any], split: list[bool]
) -> None:
    world, gpus, details = collectors(tmp_path, **settings)
    found = list(gpus.discover().targets.values())
    store = world.store(tmp_path / "machine")
    happen(store, *(MigSet(gpu=gpu.uuid, profiles=("7g.80gb",)) for gpu in found))
    details.discover()

    assert [details.read(gpu).instances is not None for gpu in found] == split


def test_a_device_that_does_not_answer_fails_alone(tmp_path: Path) -> None:
    world, gpus, details = collectors(tmp_path)
    first, second = gpus.discover().targets.values()
    details.discover()
    happen(world.store(tmp_path / "machine"), FaultInjected(gpu=first.uuid, kind=LOST))

    with pytest.raises(CollectFailed, match="fallen off the bus"):
        details.read(first)
    assert details.read(second).uuid == second.uuid


# -- derived values -------------------------------------------------------------------------------


def test_bytes_over_pcie_are_the_rate_over_time_without_the_gaps() -> None:
    state = fold(
        (0.0, reported_at(0.0, pcie_transmit_bytes_per_second=100.0)),
        (10.0, reported_at(10.0, pcie_transmit_bytes_per_second=200.0)),
        (1000.0, reported_at(1000.0, pcie_transmit_bytes_per_second=200.0)),
    )

    assert state.pcie_transmit_bytes_total == 1500.0
    assert state.pcie_receive_bytes_total is None


def test_link_rates_come_from_counters_if_the_gpu_reports_none() -> None:
    state = fold(
        (0.0, reported_at(0.0, links=links(0, 100))),
        (10.0, reported_at(10.0, links=links(50, 150))),
    )

    assert state.detail is not None
    assert state.detail.nvlink_transmit_bytes_per_second == 10.0
    assert state.detail.nvlink_receive_bytes_per_second == 20.0


def test_one_missing_link_value_does_not_reduce_the_sum() -> None:
    whole = links(10, 10**15)
    partial = (replace(links(30)[0], errors=(("crc", 1),)), GpuLink(link=1))
    counted = (whole[0], replace(whole[1], errors=(("crc", 5),)))
    before = (0.0, reported_at(0.0, links=counted))

    state = fold(before, (10.0, reported_at(10.0, links=partial)))

    assert state.detail is not None
    assert [one.transmit_bytes_total for one in state.detail.links] == [30, 10**15]
    assert [one.errors for one in state.detail.links] == [(("crc", 1),), (("crc", 5),)]
    assert state.detail.nvlink_transmit_bytes_per_second == 2.0
    again = fold(
        before, (10.0, reported_at(10.0, links=partial)), (20.0, reported_at(20.0, links=whole))
    )
    assert again.detail is not None
    assert again.detail.nvlink_transmit_bytes_per_second is None, "the first began anew"


def test_reset_counters_give_no_rate() -> None:
    state = fold(
        (0.0, reported_at(0.0, links=links(100))), (10.0, reported_at(10.0, links=links(5)))
    )

    assert state.detail is not None
    assert state.detail.nvlink_transmit_bytes_per_second is None


def test_stale_detail_is_not_served() -> None:
    old = reported_at(0.0, links=links(1))
    later = replace(gpus_at(100.0, {0: bare_gpu(0)}), gpu_details=old.gpu_details)

    assert fold((0.0, old)).detail is not None
    assert fold((0.0, old), (100.0, later)).detail is None


def test_down_gpu_has_no_detail() -> None:
    reading = replace(reported_at(0.0, links=links(1)), gpus={})

    assert fold((0.0, reading)).detail is None


# -- served metrics -------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def every_link() -> dict[Series, float]:
    return served(rich_view(), served_metrics((), is_kubernetes=False))


@pytest.fixture(scope="module")
def sums() -> dict[Series, float]:
    view = replace(rich_view(), is_per_link=False)
    return served(view, served_metrics((), is_kubernetes=False))


def test_links_are_served_one_by_one_or_as_their_sum(
    every_link: dict[Series, float], sums: dict[Series, float]
) -> None:
    name = "esnode_gpu_nvlink_tx_bytes_total"
    each = [every_link[series(name, uuid=UUID, link=str(link))] for link in range(4)]

    assert each == [1000.0, 1001.0, 1002.0, 1003.0]
    assert sums[series(name, uuid=UUID, link="")] == sum(each)
    assert series(name, uuid=UUID, link="0") not in sums
    assert series(name, uuid=UUID, link="") not in every_link


def test_per_link_and_pair_series_are_opt_in(sums: dict[Series, float]) -> None:
    names = {name for name, _ in sums}

    assert "esnode_gpu_nvlink_info" not in names
    assert "esnode_gpu_neighbour_info" not in names


@pytest.mark.parametrize(
    ("expected", "value"),
    [
        pytest.param(
            series(
                "esnode_mig_utilization_percent", gpu_uuid=UUID, gpu_index="0", mig=f"MIG-0-{UUID}"
            ),
            25.0,
            id="mig",
        ),
        pytest.param(
            series(
                "esnode_gpu_memory_used_bytes_compat", gpu="nvidia.com/gpu-3g.40gb-mig", index="0.2"
            ),
            float(11091 << 20),
            id="kubernetes",
        ),
        pytest.param(
            series("esnode_pcie_bandwidth_percent", uuid=UUID, index="0"), 10.0, id="pcie"
        ),
        pytest.param(
            series("esnode_gpu_pcie_uncorrectable_errors_total", uuid=UUID, index="0"),
            1.0,
            id="aer",
        ),
        pytest.param(
            series("esnode_gpu_nvswitch_errors_total", uuid=UUID, index="0"), 6.0, id="switch"
        ),
    ],
)
def test_esnode_core_aliases_keep_their_units(expected: Series, value: float) -> None:
    samples = served(rich_view(), served_metrics(("esnode-core",), is_kubernetes=True))

    assert samples[expected] == pytest.approx(value, rel=1e-3)


def test_dcgms_link_bandwidth_is_a_rate_in_megabytes() -> None:
    samples = served(rich_view(), served_metrics(("dcgm",), is_kubernetes=False))
    rates = {value for (name, _), value in samples.items() if "NVLINK_BANDWIDTH" in name}

    assert rates == {2000.0}


def test_status_shows_instances_and_down_links() -> None:
    document = describe(rich_snapshot(), hostname="node-07", unix_seconds=0.0, uptime_seconds=1.0)

    screen = render(document, is_colored=False)

    assert "3g.40gb   25%" in screen
    assert "! GPU 0: 3 of 4 NVLinks are up" in screen


# -- the simulated machine ------------------------------------------------------------------------


def test_nvlink_traffic_follows_achieved_work(tmp_path: Path) -> None:
    world = World()
    store = world.store(tmp_path / "machine")
    driver = world.gpus(tmp_path / "machine")
    first, second = driver.discover().gpus
    happen(store, LoadSet(gpu=first.uuid, load=SimulatedLoad(ratio=1.0)))
    happen(store, LoadSet(gpu=second.uuid, load=SimulatedLoad(ratio=1.0)))
    driver.set_power_limit(second, 350)
    world.now_seconds += 60

    free, capped = driver.read_detail(first), driver.read_detail(second)

    assert free.nvlink_transmit_bytes_per_second == pytest.approx(18 * 26.562e9 * 0.3)
    assert capped.nvlink_transmit_bytes_per_second is not None
    assert capped.nvlink_transmit_bytes_per_second < 0.7 * free.nvlink_transmit_bytes_per_second
    assert free.links[0].transmit_bytes_total == pytest.approx(60 * 26.562e9 * 0.3, rel=0.01)
    assert dict(capped.activity)["tensor"] < dict(free.activity)["tensor"]
