"""If a counter is updated less often than `scrape_interval`, its HELP text states the real
interval.
"""

from math import ceil

import pytest

from esnode.drivers.nvml.slow_fields import CACHE_SECONDS
from esnode.telemetry.metrics import METRICS
from esnode.telemetry.registry import HARDWARE_INTERVAL_SECONDS_MIN, WORK_INTERVAL_SECONDS_MIN

HELP = {metric.name: metric.help for metric in METRICS}


@pytest.mark.parametrize(
    ("name", "seconds"),
    [
        ("esnode_edac_errors_total", HARDWARE_INTERVAL_SECONDS_MIN),
        ("esnode_cpu_throttles_total", HARDWARE_INTERVAL_SECONDS_MIN),
        ("esnode_nfs_calls_total", HARDWARE_INTERVAL_SECONDS_MIN),
        ("esnode_work_cpu_seconds_total", WORK_INTERVAL_SECONDS_MIN),
        ("esnode_gpu_pcie_replays_total", CACHE_SECONDS),
        ("esnode_gpu_ecc_errors_total", CACHE_SECONDS),
    ],
)
def test_help_states_the_collectors_interval(name, seconds):
    assert f"Read at most every {ceil(seconds)} s" in HELP[name]


def test_only_slower_gpu_counters_name_an_interval():
    assert "gpu_detail_interval" in HELP["esnode_gpu_nvlink_errors_total"]
    assert "Read " not in HELP["esnode_gpu_energy_joules_total"]
