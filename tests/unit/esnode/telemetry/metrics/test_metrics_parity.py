"""Every metric of esnode-core is served with the right value, or has a documented reason not to be.

The names and reasons come from `docs/_tools/predecessor.toml`, as does `docs/metrics.md`. `LIVE`
has each metric's expected values on the node of `changing_node`.
"""

import tomllib
from itertools import pairwise

import pytest

from esnode.telemetry.metrics import Renderer, served_metrics
from tests.architecture.source_files import ROOT
from tests.support.builders.expositions import Series, samples_of
from tests.support.harness.hardware.changing_node import ChangingNode

PREDECESSOR = tomllib.loads((ROOT / "docs/_tools/predecessor.toml").read_text(encoding="utf-8"))
TABLE = served_metrics(("esnode-core", "dcgm"), is_kubernetes=True)

Row = tuple[tuple[float | None, ...], dict[str, str]]


def row(*values: float | None, **labels: str) -> Row:
    """Return the expected values at three readings, for the series with these labels."""
    return values, labels


LIVE: dict[str, Row] = {
    "cpu_load_avg_1m": row(0.5, 1, 1.5),
    "cpu_usage_percent": row(None, 20, 50, core="cpu0"),
    "policy_violations_total": row(0, 2, 4, policy="hot", severity="violation"),
    "policy_enforced_total": row(0, 1, 2, target="GPU-GPU-1", action="success"),
    "rca_detections_total": row(0, 1, 2, cause="NetworkLatency", confidence="0.8"),
    "gpu_failure_risk_score": row(0, 15, 30, uuid="GPU-1"),
    "cpu_load_avg_5m": row(0.25, 0.5, 0.75),
    "cpu_load_avg_15m": row(0.125, 0.25, 0.375),
    "cpu_time_seconds_total": row(0, 6, 20, state="user"),
    "cpu_interrupts_total": row(500, 1000, 1500),
    "cpu_context_switches_total": row(600, 1200, 1800),
    "numa_memory_total_bytes": row(1024000, 2048000, 3072000, node="0"),
    "numa_memory_free_bytes": row(409600, 819200, 1228800, node="0"),
    "numa_memory_used_bytes": row(614400, 1228800, 1843200, node="0"),
    "numa_cpu_usage_percent": row(None, 20, 50, node="0"),
    "numa_distance": row(21, 22, 23, node="0", to="1"),
    "memory_total_bytes": row(8192000, 16384000, 24576000),
    "memory_used_bytes": row(5120000, 10240000, 15360000),
    "memory_free_bytes": row(1024000, 2048000, 3072000),
    "memory_available_bytes": row(3072000, 6144000, 9216000),
    "memory_buffers_bytes": row(102400, 204800, 307200),
    "memory_cached_bytes": row(204800, 409600, 614400),
    "swap_total_bytes": row(4096000, 8192000, 12288000),
    "swap_used_bytes": row(1024000, 2048000, 3072000),
    "swap_free_bytes": row(3072000, 6144000, 9216000),
    "page_in_bytes_total": row(51200, 102400, 153600),
    "page_out_bytes_total": row(71680, 143360, 215040),
    "disk_total_bytes": row(10000000000, 11000000000, 12000000000, mount="/"),
    "disk_used_bytes": row(6000000000, 8000000000, 10000000000, mount="/"),
    "disk_free_bytes": row(4000000000, 3000000000, 2000000000, mount="/"),
    "disk_read_bytes_total": row(0, 409600, 819200, device="nvme0n1"),
    "disk_written_bytes_total": row(0, 819200, 1638400, device="nvme0n1"),
    "disk_read_ops_total": row(0, 100, 200, device="nvme0n1"),
    "disk_write_ops_total": row(0, 100, 200, device="nvme0n1"),
    "disk_io_time_ms_total": row(0, 2000, 11000, device="nvme0n1"),
    "disk_degradation_busy": row(None, 0, 1, device="nvme0n1"),
    "disk_io_avg_latency_ms": row(None, 1, 100, device="nvme0n1"),
    "disk_degradation_latency": row(None, 0, 1, device="nvme0n1"),
    "network_rx_bytes_total": row(100, 200, 300, iface="eth0"),
    "network_tx_bytes_total": row(200, 400, 600, iface="eth0"),
    "network_rx_errors_total": row(1, 2, 3, iface="eth0"),
    "network_rx_packets_total": row(10, 20, 30, iface="eth0"),
    "network_tx_packets_total": row(20, 40, 60, iface="eth0"),
    "network_rx_dropped_total": row(0, 0, 500, iface="eth0"),
    "network_tx_dropped_total": row(1, 2, 3, iface="eth0"),
    "network_degradation_drops": row(None, 0, 1, iface="eth0"),
    "network_tcp_retrans_total": row(1, 2, 102),
    "network_degradation_retrans": row(0, 0, 1),
    "swap_degradation_spike": row(0, 0, 1),
    "degradation_score": row(0, 1, 7),
    "cpu_package_power_watts": row(None, 100, 200, package="intel-rapl:0"),
    "node_power_watts": row(500, 800, 1200, source="hwmon"),
    "node_energy_joules_total": row(0, 6500, 16500),
    "gpu_utilization_percent": row(20, 40, 60, index="0"),
    "gpu_memory_total_bytes": row(83886080000, 83887128576, 83888177152, index="0"),
    "gpu_memory_used_bytes": row(1048576000, 2097152000, 3145728000, index="0"),
    "gpu_temperature_celsius": row(50, 51, 52, index="0"),
    "gpu_power_watts": row(100, 200, 300, index="0"),
    "gpu_utilization_percent_compat": row(20, 40, 60, gpu="nvidia.com/gpu", index="0"),
    "gpu_memory_used_bytes_compat": row(1048576000, 2097152000, 3145728000, index="0"),
    "gpu_temperature_celsius_compat": row(50, 51, 52, gpu="nvidia.com/gpu", index="0"),
    "gpu_power_watts_compat": row(100, 200, 300, gpu="nvidia.com/gpu", index="0"),
    "gpu_power_limit_watts": row(700, 650, 600, index="0"),
    "gpu_ecc_errors_total": row(0, 10, 20, error="corrected", index="0", scope="volatile"),
    "gpu_ecc_corrected_total": row(0, 10, 20, index="0", scope="volatile"),
    "gpu_ecc_uncorrected_total": row(0, 5, 10, index="0", scope="volatile"),
    "gpu_ecc_mode": row(0, 1, 0, index="0"),
    "gpu_last_xid_code": row(None, 31, 32, index="0"),
    "gpu_last_event_unix_ms": row(None, 110000, 120000, index="0"),
    "gpu_xid_errors_total": row(None, 1, 1, index="0", xid="31"),
    "gpu_retired_pages_total": row(0, 3, 6, index="0"),
    "gpu_energy_joules_total": row(5000, 10000, 15000, index="0"),
    "gpu_pcie_tx_bytes_total": row(0, 22731520, 75160320, index="0"),
    "gpu_pcie_rx_bytes_total": row(0, 43588040, 148445640, index="0"),
    "gpu_pcie_correctable_errors_total": row(0, 7, 14, index="0"),
    "gpu_nvlink_errors_total": row(0, 2, 4, index="0", kind="crc"),
    "gpu_pcie_replay_errors_total": row(3, 6, 9, index="0"),
    "gpu_pcie_uncorrectable_errors_total": row(0, 2, 4, index="0"),
    "gpu_degradation_throttle": row(0, 0, 1, index="0"),
    "gpu_degradation_ecc": row(0, 1, 1, index="0"),
    "gpu_nvswitch_errors_total": row(0, 2, 4, index="0"),
    "gpu_fan_speed_percent": row(30, 31, 32, index="0"),
    "gpu_clock_sm_mhz": row(1100, 1101, 1102, index="0"),
    "gpu_clock_mem_mhz": row(1200, 1201, 1202, index="0"),
    "gpu_clock_graphics_mhz": row(1000, 1001, 1002, index="0"),
    "gpu_pstate": row(0, 1, 2, index="0"),
    "gpu_bar1_used_bytes": row(1048576, 2097152, 3145728, index="0"),
    "gpu_bar1_total_bytes": row(104857600, 105906176, 106954752, index="0"),
    "gpu_encoder_utilization_percent": row(5, 10, 15, index="0"),
    "gpu_decoder_utilization_percent": row(6, 12, 18, index="0"),
    "gpu_throttle_reason": row(0, 0, 1, index="0", reason="thermal"),
    "gpu_events_total": row(None, 1, 3, event="xid", index="0"),
    "cpu_temperature_celsius": row(40, 41, 42, label="Package id 0", sensor="temp1"),
    "gpu_nvlink_rx_bytes_total": row(40960, 81920, 122880, index="0"),
    "gpu_nvlink_tx_bytes_total": row(20480, 40960, 61440, index="0"),
    "mig_utilization_percent": row(None, None, 50, mig="MIG-one"),
    "mig_memory_used_bytes": row(None, 1048576, 2097152, mig="MIG-one"),
    "mig_memory_total_bytes": row(None, 9438232576, 9439281152, mig="MIG-one"),
    "mig_sm_count": row(None, 16, 17, mig="MIG-one"),
    "mig_ecc_uncorrected_total": row(None, 1, 2, mig="MIG-one"),
    "mig_bar1_total_bytes": row(None, 11534336, 12582912, mig="MIG-one"),
    "mig_bar1_used_bytes": row(None, 1048576, 2097152, mig="MIG-one"),
    "gpu_mig_supported": row(1, 1, 1, index="0"),
    "gpu_mig_enabled": row(0, 1, 1, index="1"),
    "mig_info": row(None, 1, 1, mig="MIG-one"),
    "mig_gpu_instance_info": row(None, 1, 1, gi="9"),
    "mig_compute_instance_info": row(None, 1, 1, ci="0", gi="9"),
    "pcie_bandwidth_percent": row(0.000559, 0.013314, 0.079881, index="0"),
    "pcie_link_width": row(16, 16, 8, index="0"),
    "pcie_link_gen": row(5, 5, 4, index="0"),
    "nvswitch_errors_total": row(None, 1, 3, switch="0000:c0:00.0"),
    "cpu_package_energy_joules_total": row(0, 1000, 3000, package="intel-rapl:0"),
    "cpu_core_power_watts": row(None, 50, 150, core="intel-rapl:0:0"),
    "node_power_envelope_exceeded": row(0, 0, 1),
    "agent_scrape_duration_seconds": row(0, 0.001, 0.002, collector="cpu"),
    "agent_errors_total": row(0, 1, 2, collector="cpu"),
    "agent_running": row(1, 1, 1),
    "agent_start_time_seconds": row(50, 50, 50),
    "agent_build_info": row(1, 1, 1, version="0.1.0"),
    "ai_tokens_per_joule": row(None, 0.153846153846, 0.363636363636),
    "ai_tokens_per_watt": row(None, 0.153846153846, 0.363636363636),
    "ai_cost_per_million_tokens_usd": row(None, 0.65, 0.275),
    "ai_carbon_grams_per_token": row(None, 0.00065, 0.000275),
    "agent_config_reloads_total": row(0, 1, 2),
    "agent_collector_disabled": row(None, None, 1, collector="ipmi"),
    "iot_sensor_value": row(1250, 1600, 2000, driver_id="mains", sensor_type="power", param="7"),
    "pue_ratio": row(1.25, 1.28, 1.25),
    "pue_it_power_watts": row(1000, 1250, 1600),
    "pue_facility_power_watts": row(1250, 1600, 2000),
    "pue_efficiency_percent": row(80, 78.125, 80),
    "pue_overhead_watts": row(250, 350, 400),
    "app_tokens_per_sec": row(None, 100, 300),
}  # fmt: skip
"""The expected values, by name without ``esnode_``.

None means that the series is absent, because it needs two readings or MIG.
"""

CONSTANT = {
    "gpu_mig_supported": "a GPU can be split or not",
    "agent_running": "it is there while somebody answers",
    "agent_start_time_seconds": "the same agent",
    "agent_build_info": "the same agent",
}


@pytest.fixture(scope="module")
def bodies(tmp_path_factory: pytest.TempPathFactory) -> list[dict[Series, float]]:
    """The `/metrics` body after each of three readings."""
    folder = tmp_path_factory.mktemp("node")
    renderer = Renderer(TABLE)
    return [
        samples_of(renderer.render(view).body().decode()) for view in ChangingNode(folder).views()
    ]


def test_the_list_has_every_family_once_and_each_is_live_or_has_a_reason() -> None:
    names = PREDECESSOR["names"]
    live = [f"esnode_{name}" for name in LIVE]

    assert len(names) == len(set(names)) == 148
    assert sorted(names) == sorted([*live, *PREDECESSOR["absent"]])
    assert set(CONSTANT) <= set(LIVE)


@pytest.mark.parametrize("name", PREDECESSOR["names"])
def test_esnode_core_family_has_the_right_value_or_a_reason(
    bodies: list[dict[Series, float]], name: str
) -> None:
    if name in PREDECESSOR["absent"]:
        assert name not in {metric.name for metric in TABLE}
        assert len(PREDECESSOR["absent"][name]) > 20
        return
    short = name.removeprefix("esnode_")
    values, labels = LIVE[short]

    every = dict.fromkeys(series for body in bodies for series in body if series[0] == name)
    (asked,) = [series for series in every if labels.items() <= dict(series[1]).items()]
    served = [body.get(asked) for body in bodies]

    assert [value if value is None else round(value, 12) for value in served] == list(values)
    assert len(set(values)) > 1 or short in CONSTANT


def test_no_counter_ever_goes_back(bodies: list[dict[Series, float]]) -> None:
    counters = {metric.name for metric in TABLE if metric.kind == "counter"}

    backwards = [
        series
        for before, after in pairwise(bodies)
        for series, value in before.items()
        if series[0] in counters and after.get(series, value) < value
    ]

    assert backwards == []
