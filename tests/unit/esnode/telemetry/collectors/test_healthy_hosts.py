"""With default thresholds, a healthy host gets no warning and can run jobs, and each check still
catches its fault.
"""

import pytest

from esnode.model.readings.sample import Reading
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.pipeline import PipelineSettings, TelemetryPipeline
from tests.support.builders.host_trees import root_of, write_tree
from tests.support.builders.samples import sample
from tests.support.harness.agent.ticked_agent import TickedAgent

GIB = 1024**3
IDLE = {
    "packets": 600, "dropped": 0, "missed": 0, "segments": 400, "retransmitted": 0,
    "requests": 0, "waited_ms": 0, "busy_ms": 0, "swapped_in": 0, "swapped_out": 0,
}  # fmt: skip
"""The event rates of an idle host, per second."""


def kernel_files(total):
    dropped = total["dropped"] + total["missed"]
    disk = f"{total['requests']} 0 0 {total['waited_ms']} 0 0 0 0 0 {total['busy_ms']} 0"
    return {
        "proc/net/dev": f"eno1: 0 {total['packets']} 0 {dropped} 0 0 0 0 0 0 0 0 0 0 0 0\n",
        "proc/net/snmp": "Tcp: OutSegs RetransSegs\n"
        f"Tcp: {total['segments']} {total['retransmitted']}\n",
        "proc/diskstats": f"8 0 sda {disk}\n",
        "proc/vmstat": f"pswpin {total['swapped_in']}\npswpout {total['swapped_out']}\n",
        "sys/block/sda/size": "1\n",
        "sys/class/net/eno1/statistics/rx_missed_errors": f"{total['missed']}\n",
    }


def flags_raised(folder, seconds, rates):
    """Return the kinds of warning that a host raises while its kernel counters rise
    at these rates.
    """
    root, pipeline = root_of(folder), TelemetryPipeline(PipelineSettings())
    collectors = DiskCollector(root), MemoryCollector(root), NetworkCollector(root)
    kinds = set()
    for now in range(0, seconds + 1, 5):
        write_tree(folder, kernel_files({k: int(v * now) for k, v in (IDLE | rates).items()}))
        reading = Reading(**{one.name: sample(one.read(), now) for one in collectors})
        kinds |= {flag.kind for flag in pipeline.tick(reading, now=now).snapshot.health.flags}
    return kinds


HEALTHY = {
    "spanning tree": {"dropped": 1.5},
    "spanning tree on a quiet link": {"dropped": 2, "packets": 4},
    "broadcasts on a bond's standby link": {"dropped": 40, "packets": 40},
    "a few overruns at line rate": {"missed": 5, "packets": 5_000_000},
    "one unreachable peer": {"segments": 20, "retransmitted": 2},
    "an SSD that feeds a job": {"requests": 20_000, "waited_ms": 4000, "busy_ms": 1000},
    "a hard disk's flushes": {"requests": 0.4, "waited_ms": 40, "busy_ms": 40},
    "idle pages that go to zram": {"swapped_out": 2000},
}
FAULTS = {
    "overruns": ({"missed": 20}, {"network_drops"}),
    "a full backlog": ({"dropped": 5000, "packets": 100_000}, {"network_drops"}),
    "a lossy link": ({"segments": 5000, "retransmitted": 250}, {"tcp_retransmissions"}),
    "a saturated disk": (
        {"requests": 150, "waited_ms": 30_000, "busy_ms": 1000},
        {"disk_busy", "disk_latency"},
    ),
    "a hung disk": ({"busy_ms": 1000}, {"disk_busy"}),
    "thrashing": ({"swapped_in": 900, "swapped_out": 900}, {"swap"}),
}


@pytest.mark.parametrize("name", HEALTHY)
def test_healthy_host_raises_no_flag(tmp_path, name):
    assert flags_raised(tmp_path, 90, HEALTHY[name]) == set()


@pytest.mark.parametrize("name", FAULTS)
def test_fault_is_flagged_once_it_has_lasted(tmp_path, name):
    rates, kinds = FAULTS[name]

    assert flags_raised(tmp_path, 10, rates) == set()
    assert flags_raised(tmp_path, 90, rates) == kinds


@pytest.mark.parametrize(("cache_gib", "waits"), [(96, False), (20, True), (None, True)])
def test_zfs_cache_above_its_minimum_is_free_for_jobs(tmp_path, cache_gib, waits):
    files = {"proc/meminfo": f"MemTotal: {126 << 20} kB\nMemAvailable: {22 << 20} kB\n"}
    if cache_gib:
        files["proc/spl/kstat/zfs/arcstats"] = (
            f"name type data\nc_min   4    {4 * GIB}\nsize    4    {cache_gib * GIB}\n"
            f"l2_size 4    {900 * GIB}\n"
        )
    memory = MemoryCollector(root_of(write_tree(tmp_path, files))).read()
    agent = TickedAgent(tmp_path / "state")
    agent.tick(memory=sample(memory, agent.now))

    assert bool(agent.pending_reason(memory_bytes=48 * GIB)) is waits
    assert memory.available_bytes == 22 * GIB
