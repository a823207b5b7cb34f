"""The metrics that esnode serves under node_exporter's names equal node_exporter's own.

Both read recorded `/proc` and `/sys` trees, which have memory errors, RDMA ports and sensors.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatch
from pathlib import Path

import pytest

from esnode.model.readings.sample import Reading
from esnode.telemetry.collectors.cpu import CpuCollector
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.hardware import HardwareCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.network_detail import NetworkDetailCollector
from esnode.telemetry.collectors.power import PowerCollector
from esnode.telemetry.collectors.rdma import RdmaCollector
from esnode.telemetry.collectors.system import SystemCollector
from esnode.telemetry.metrics import METRICS, MetricsView
from esnode.telemetry.metrics.alias_rows import SUCCESSORS
from esnode.telemetry.metrics.alias_sets import ALIASES
from esnode.telemetry.metrics.aliases_system import NOT_SERVED
from esnode.telemetry.pipeline import PipelineSettings, TelemetryPipeline
from tests.support.builders.host_trees import root_of
from tests.support.builders.samples import sample
from tests.support.harness.agent.agents import ask
from tests.support.harness.third_party.peer_processes import node_exporter

pytestmark = pytest.mark.peers

Series = dict[tuple[str, frozenset[tuple[str, str]]], float]

LEFT_OUT = re.compile(
    r"node_(uname|scrape|time_seconds|boot|pressure_irq|os_|netstat_TcpExt_TCP(OFO|Rcv)|watchdog|"
    r"nf_conntrack_entries$|dmi)"
)
"""The node_exporter metrics that are not compared with esnode's.

Some do not come from the recorded `/proc` and `/sys`, and some are newer than Debian's
node_exporter. For two, the recorded files are unusable: they come from different machines, or hold
control characters.
"""
DEVICES_WITH_TWO_CHIPS = ("ieee80211_phy0", "platform_asus_nb_wmi")
"""Devices with two hwmon chips. node_exporter gives both chips one name, and drops one of them."""
_LINE = re.compile(r"(\w+)(?:\{(.*)\})? (\S+)")
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


@pytest.fixture(scope="module")
def theirs(linux_host_tree: Path, tmp_path_factory: pytest.TempPathFactory) -> Series:
    flags = (f"--path.procfs={linux_host_tree}/proc", f"--path.sysfs={linux_host_tree}/sys")
    with node_exporter(tmp_path_factory.mktemp("theirs"), *flags) as (port, _):
        text = ask(port, "/metrics", timeout_seconds=20).text
    found = (_LINE.fullmatch(line) for line in text.splitlines() if not line.startswith("#"))
    return {
        (line[1], labels_of(_LABEL.findall(line[2] or ""))): float(line[3])
        for line in found
        if line is not None
    }


@pytest.fixture(scope="module")
def view(linux_host_tree: Path) -> MetricsView:
    root = root_of(linux_host_tree)
    parts: dict[str, Callable[[], object]] = {
        "cpu": CpuCollector(root, ticks_per_second=100).read,
        "memory": MemoryCollector(root).read,
        "disk": DiskCollector(root).read,
        "network": NetworkCollector(root).read,
        "power": PowerCollector(root).read,
        "hardware": HardwareCollector(root).read,
        "rdma": RdmaCollector(root).read,
        "system": SystemCollector(root).read,
        "network_detail": NetworkDetailCollector(root).read,
    }
    reading = Reading(**{name: sample(read(), 0.0) for name, read in parts.items()})  # type: ignore[arg-type]
    return MetricsView(
        snapshot=TelemetryPipeline(PipelineSettings()).tick(reading, now=0.0).snapshot
    )


@pytest.fixture(scope="module")
def ours(view: MetricsView, linux_host_tree: Path) -> Series:
    return dict(_series(view, str(linux_host_tree)))


def labels_of(labels: Iterable[tuple[str, str]]) -> frozenset[tuple[str, str]]:
    """Drop the empty labels, which Prometheus treats as absent."""
    return frozenset((name, value) for name, value in labels if value)


def _series(
    view: MetricsView, tree: str
) -> Iterator[tuple[tuple[str, frozenset[tuple[str, str]]], float]]:
    for metric in ALIASES["node"]:
        for labels, value in metric.read(view):
            if value is not None and not LEFT_OUT.match(metric.name):
                named = dict(zip(metric.labels, labels, strict=True))
                if "path" in named:
                    named["path"] = tree + named["path"]
                yield (metric.name, labels_of(named.items())), float(value)


def test_alias_values_match_node_exporter(ours: Series, theirs: Series) -> None:
    different = {
        key: (value, theirs.get(key))
        for key, value in ours.items()
        if theirs.get(key) != pytest.approx(value, rel=1e-6)
        and not is_of_device_with_two_chips(key[1])
    }

    # node_exporter omits a chip whose `name` file is in the `device` folder, as with old drivers.
    chip = frozenset({("chip", "platform_applesmc_768"), ("chip_name", "applesmc")})
    assert different.keys() <= {("node_hwmon_chip_names", chip)}


@pytest.mark.parametrize(
    "name",
    [
        "cpu_seconds_total", "memory_MemTotal_bytes", "edac_correctable_errors_total",
        "edac_csrow_uncorrectable_errors_total", "infiniband_port_data_received_bytes_total",
        "infiniband_info", "hwmon_temp_celsius", "hwmon_fan_rpm", "nvme_info",
        "rapl_package_joules_total", "softnet_dropped_total", "netstat_Tcp_InSegs",
        "pressure_io_stalled_seconds_total", "vmstat_pgpgin", "md_disks", "md_state",
        "bonding_active", "arp_entries", "md_blocks_synced", "nfs_rpcs_total",
        "cpu_core_throttles_total", "cpu_scaling_frequency_hertz",
        "schedstat_waiting_seconds_total",
        "sockstat_TCP_mem_bytes", "filefd_allocated", "network_carrier_down_changes_total",
    ],
)  # fmt: skip
def test_a_family_has_every_series_that_node_exporter_has(
    ours: Series, theirs: Series, name: str
) -> None:
    missing = {key for key in theirs if key[0] == f"node_{name}"} - ours.keys()

    assert theirs.keys() - missing
    assert [key for key in missing if not is_of_device_with_two_chips(key[1])] == []


def test_deprecated_name_points_to_a_family_with_the_same_values(view: MetricsView) -> None:
    def values_of(name: str) -> set[float]:
        (metric,) = (one for one in (*METRICS, *ALIASES["node"]) if one.name == name)
        return {value for _, value in metric.read(view) if value is not None}

    compared = {
        old: (theirs, values_of(f"esnode_{new}"))
        for old, new in SUCCESSORS.items()
        if (theirs := values_of(f"node_{old}"))  # the trees have no network interfaces
    }

    assert len(compared) > 30
    assert {old for old, (theirs, same) in compared.items() if not theirs <= same} == set()


def is_of_device_with_two_chips(labels: frozenset[tuple[str, str]]) -> bool:
    return dict(labels).get("chip", "").startswith(DEVICES_WITH_TWO_CHIPS)


def families_of(text: str) -> set[str]:
    return set(re.findall(r"^# TYPE node_(\w+) ", text, re.MULTILINE))


def test_every_family_of_node_exporter_is_served_or_left_out_with_a_reason(
    linux_host_tree: Path, tmp_path: Path
) -> None:
    """Every metric family of node_exporter is served, or has a stated reason why not.

    This covers the families of this machine and of the recorded hosts.
    """
    flags = (f"--path.procfs={linux_host_tree}/proc", f"--path.sysfs={linux_host_tree}/sys")
    families: set[str] = set()
    for some in ((), flags):
        with node_exporter(tmp_path, *some) as (port, _):
            families |= families_of(ask(port, "/metrics", timeout_seconds=20).text)
    patterns = [pattern for names in NOT_SERVED for pattern in names]
    ours = {metric.name.removeprefix("node_") for metric in ALIASES["node"]}

    missing = families - ours
    assert len(families) > 400
    assert {name for name in missing if not any(fnmatch(name, one) for one in patterns)} == set()
