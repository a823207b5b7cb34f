"""The metric aliases for esnode-core and DCGM: units, factors and labels."""

from dataclasses import replace

import pytest

from esnode.model.readings.gpu import GpuInventory
from esnode.model.readings.sample import Reading, SourceStatus
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.derive.gpu import GpuDeriver
from esnode.telemetry.events.counters import EventCount, EventStats
from esnode.telemetry.metrics import MetricsView, served_metrics
from esnode.telemetry.metrics.aliases import times
from esnode.telemetry.metrics.aliases_events import DCGM_XIDS
from tests.support.builders.expositions import Series, by_name, series, served
from tests.support.builders.samples import bare_gpu, gpus_at, sample
from tests.support.builders.snapshots import gpu_identity, gpu_uuid, rich_snapshot, rich_view


@pytest.fixture(scope="module")
def samples() -> dict[Series, float]:
    return served(rich_view(), served_metrics(("esnode-core", "dcgm"), is_kubernetes=True))


GPU_1 = {"uuid": gpu_uuid(1), "index": "1"}


@pytest.mark.parametrize(
    ("expected_series", "value"),
    [
        pytest.param(series("esnode_cpu_load_avg_1m"), 1.5, id="load"),
        pytest.param(series("esnode_cpu_usage_percent", core="cpu0"), 29.0, id="core-percent"),
        pytest.param(series("esnode_cpu_time_seconds_total", state="user"), 400.0, id="cpu-time"),
        pytest.param(series("esnode_numa_cpu_usage_percent", node="1"), 50.0, id="numa-percent"),
        pytest.param(
            series("esnode_disk_io_time_ms_total", device="nvme0n1"), 3125.0, id="milliseconds"
        ),
        pytest.param(series("esnode_disk_io_avg_latency_ms", device="nvme0n1"), 62.5, id="latency"),
        pytest.param(series("esnode_disk_total_bytes", mount="/"), 500e9, id="disk-total"),
        pytest.param(series("esnode_disk_used_bytes", mount="/"), 325e9, id="disk-used"),
        pytest.param(series("esnode_disk_free_bytes", mount="/"), 175e9, id="disk-free"),
        pytest.param(
            series("esnode_disk_degradation_busy", device="nvme0n1"), 1.0, id="raised-flag"
        ),
        pytest.param(
            series("esnode_disk_degradation_latency", device="nvme0n1"), 0.0, id="clear-flag"
        ),
        pytest.param(
            series("esnode_network_degradation_drops", iface="eth0"), 1.0, id="network-drops"
        ),
        pytest.param(series("esnode_network_tcp_retrans_total"), 11.0, id="retransmissions"),
        pytest.param(
            series("esnode_cpu_package_power_watts", package="intel-rapl:1"), 201.0, id="package"
        ),
        pytest.param(series("esnode_app_tokens_per_sec"), 20.0, id="tokens"),
        pytest.param(series("esnode_agent_running"), 1.0, id="running"),
        pytest.param(
            series("esnode_agent_errors_total", collector="filesystem", target="/mnt/nfs"),
            3.0,
            id="errors",
        ),
        pytest.param(
            series("esnode_agent_scrape_duration_seconds", collector="cpu", target=""),
            0.001,
            id="duration",
        ),
        pytest.param(
            series("esnode_gpu_utilization_percent", **GPU_1), 57.0, id="percent-without-dust"
        ),
        pytest.param(series("esnode_gpu_clock_sm_mhz", **GPU_1), 1980.0, id="megahertz"),
        pytest.param(
            series("esnode_gpu_fan_speed_percent", **GPU_1), 45.0, id="the-faster-of-two-fans"
        ),
        pytest.param(
            series("esnode_gpu_throttle_reason", reason="thermal", **GPU_1), 1.0, id="thermal"
        ),
        pytest.param(
            series("esnode_gpu_throttle_reason", reason="other", **GPU_1), 0.0, id="no-other"
        ),
        pytest.param(
            series("esnode_gpu_temperature_celsius", **GPU_1), 65.0, id="our-name-with-its-index"
        ),
        pytest.param(
            series("esnode_gpu_fan_speed_ratio", fan="0", **GPU_1), 0.4, id="index-before-the-rest"
        ),
        pytest.param(
            series("esnode_gpu_utilization_percent_compat", gpu="nvidia.com/gpu", index="1"),
            57.0,
            id="kubernetes",
        ),
        pytest.param(
            series("esnode_gpu_degradation_ecc", uuid=gpu_uuid(0), index="0"), 1.0, id="ecc"
        ),
        pytest.param(series("esnode_gpu_degradation_ecc", **GPU_1), 0.0, id="ecc-of-a-healthy-one"),
    ],
)
def test_esnode_core_families_keep_their_units(
    samples: dict[Series, float], expected_series: Series, value: float
) -> None:
    assert samples[expected_series] == value


DCGM_LABELS = {
    "gpu": "1",
    "UUID": gpu_uuid(1),
    "pci_bus_id": "00000000:11:00.0",
    "device": "nvidia1",
    "modelName": "NVIDIA H100 80GB HBM3",
    "Hostname": "node-07",
}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        pytest.param("SM_CLOCK", 1980.0, id="megahertz"),
        pytest.param("MEM_CLOCK", 2619.0, id="memory-megahertz"),
        pytest.param("GPU_TEMP", 65.0, id="celsius"),
        pytest.param("POWER_USAGE", 600.5, id="watts"),
        pytest.param("TOTAL_ENERGY_CONSUMPTION", 123_456_789.0, id="millijoules"),
        pytest.param("GPU_UTIL", 57.0, id="percent"),
        pytest.param("MEM_COPY_UTIL", 25.0, id="memory-percent"),
        pytest.param("FB_RESERVED", 479.0, id="mebibytes"),
        pytest.param("CLOCK_THROTTLE_REASONS", float(0x4 | 0x40), id="bit-mask"),
        pytest.param("POWER_MGMT_LIMIT", 640.0, id="limit-in-force"),
        pytest.param("CORRECTABLE_REMAPPED_ROWS", 3.0, id="rows"),
        pytest.param("ROW_REMAP_FAILURE", 0.0, id="row-failure"),
        pytest.param("PCIE_REPLAY_COUNTER", 4.0, id="replays"),
    ],
)
def test_dcgms_fields_have_its_units_and_labels(
    samples: dict[Series, float], field: str, value: float
) -> None:
    assert samples[series(f"DCGM_FI_DEV_{field}", **DCGM_LABELS)] == value


def test_mig_gpu_has_dcgm_series_per_instance_and_no_total() -> None:
    snapshot = rich_snapshot()
    whole = replace(snapshot, gpus=tuple(replace(gpu, detail=None) for gpu in snapshot.gpus))
    dcgm = served_metrics(("dcgm",), is_kubernetes=False)
    of_whole = {**DCGM_LABELS, "GPU_I_PROFILE": "", "GPU_I_ID": ""}
    of_instance = {**DCGM_LABELS, "GPU_I_PROFILE": "3g.40gb", "GPU_I_ID": "2"}

    split, unsplit = served(rich_view(), dcgm), served(rich_view(whole), dcgm)

    assert split[series("DCGM_FI_DEV_FB_USED", **of_instance)] == 11091.0
    assert split[series("DCGM_FI_DEV_FB_FREE", **of_instance)] == 40448.0 - 11091.0
    assert split[series("DCGM_FI_PROF_SM_ACTIVE", **of_instance)] == 0.25
    assert unsplit[series("DCGM_FI_DEV_FB_USED", **of_whole)] == 40000.0
    assert unsplit[series("DCGM_FI_DEV_FB_FREE", **of_whole)] == 41080.0
    assert len(by_name(split, "DCGM_FI_DEV_FB_USED")) == 7


def test_mig_gpu_energy_is_reported_once(samples: dict[Series, float]) -> None:
    assert len(by_name(samples, "esnode_gpu_mig_memory_used_bytes")) == 7
    assert len(by_name(samples, "esnode_gpu_energy_joules_total")) == 7
    assert len(by_name(samples, "DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION")) == 7
    assert not [name for name, _ in samples if "mig" in name and "energy" in name]


def test_a_gpu_that_does_not_answer_has_no_alias_values(samples: dict[Series, float]) -> None:
    assert len(by_name(samples, "esnode_gpu_utilization_percent")) == 7
    assert len(by_name(samples, "DCGM_FI_DEV_GPU_UTIL")) == 7
    assert samples[series("esnode_gpu_up", uuid=gpu_uuid(7), index="7")] == 0.0


@pytest.mark.parametrize("has_been_read", [True, False])
def test_dcgms_last_xid_is_served_of_the_gpu_that_is_lost(*, has_been_read: bool) -> None:
    fold = GpuDeriver()
    if has_been_read:
        fold.derive(gpus_at(0.0, {0: bare_gpu(0)}), now=0.0)
    found = GpuInventory(driver="nvml", gpus=(gpu_identity(0),), found_count=1)
    lost = Reading(
        gpu=sample(found, 10.0),
        sources=(SourceStatus(collector="gpu", target=gpu_uuid(0), state="failed", reason="lost"),),
    )
    gpus = fold.derive(lost, now=10.0)
    xid = EventCount(
        device=gpu_uuid(0), kind="xid", code=79, events_total=1, last_at_unix_seconds=1.0
    )
    view = MetricsView(
        snapshot=Snapshot(taken_at_seconds=10.0, sequence=1, gpus=gpus),
        events=EventStats(counts=(xid,), is_listening=True),
    )

    shown = by_name(
        served(view, served_metrics(("dcgm",), is_kubernetes=False)), "DCGM_FI_DEV_XID_ERRORS"
    )

    assert [gpu.is_up for gpu in gpus] == [False]
    assert shown == [79.0]
    ((values, _),) = DCGM_XIDS.read(view)
    labels = dict(zip(DCGM_XIDS.labels, values, strict=True))
    assert (labels["err_code"], labels["err_msg"]) == ("79", "GPU has fallen off the bus")


def test_unknown_health_is_not_reported_as_healthy() -> None:
    reading = bare_gpu(0, throttle_reasons=None)
    state = GpuState(uuid=gpu_uuid(0), is_up=True, index=0, reading=reading)
    snapshot = Snapshot(taken_at_seconds=0.0, sequence=0, gpus=(state,))

    samples = served(
        MetricsView(snapshot=snapshot), served_metrics(("esnode-core",), is_kubernetes=False)
    )

    flags = {name for (name, _) in samples if "degradation" in name}
    assert flags == {"esnode_degradation_score"}


def test_the_cores_of_two_sockets_are_told_apart(samples: dict[Series, float]) -> None:
    assert samples[series("esnode_cpu_core_power_watts", core="intel-rapl:0:0")] == 150.0
    assert samples[series("esnode_cpu_core_power_watts", core="intel-rapl:1:0")] == 151.0
    assert len(by_name(samples, "esnode_cpu_core_power_watts")) == 2


def test_the_identity_keeps_its_one_index_label(samples: dict[Series, float]) -> None:
    infos = [labels for (name, labels) in samples if name == "esnode_gpu_info"]

    assert len(infos) == 8
    assert all(dict(labels)["index"] == dict(labels)["uuid"][-1] for labels in infos)


def test_a_gpu_without_a_bus_has_an_empty_label_and_not_the_word_none() -> None:
    first, *others = rich_snapshot().gpus
    assert first.reading is not None
    bare = replace(
        first, reading=replace(first.reading, identity=replace(gpu_identity(0), pci_bus_id=None))
    )
    snapshot = replace(rich_snapshot(), gpus=(bare, *others))

    samples = served(rich_view(snapshot), served_metrics(("dcgm",), is_kubernetes=False))

    found = [dict(labels) for (name, labels) in samples if name == "DCGM_FI_DEV_GPU_TEMP"]
    assert found[0]["pci_bus_id"] == ""


@pytest.mark.parametrize(
    ("value", "factor", "expected"),
    [
        pytest.param(0.57, 100, 57.0, id="no-dust"),
        pytest.param(None, 100, None, id="unknown"),
        pytest.param(7, 1, 7, id="same-unit"),
    ],
)
def test_alias_factor_converts_the_value_exactly(
    value: float | None, factor: float, expected: float | None
) -> None:
    assert times(value, factor) == expected


def test_dcgms_hostname_and_driver_version_labels_can_be_added():
    metrics = served_metrics(("dcgm",), is_kubernetes=False, has_dcgm_extras=True)
    version = rich_snapshot().gpu_inventory.driver_version
    labels = {**DCGM_LABELS, "hostname": "node-07", "DCGM_FI_DRIVER_VERSION": version}

    assert served(rich_view(), metrics)[series("DCGM_FI_DEV_GPU_TEMP", **labels)] == 65.0
