"""The Overview and Network & Disk screens."""

from collections.abc import Sequence
from itertools import groupby

from esnode.base.text import UNKNOWN, duration, number, size, watts_text
from esnode.model.documents.status import NodeStatus
from esnode.model.documents.status_rows import FilesystemRow, TemperatureRow
from esnode.model.readings.host import ROOT_MOUNTPOINTS
from esnode.views.console.graphics import Graphic, bar, gauge
from esnode.views.console.panels import Fact, Facts, Page
from esnode.views.console.screens import charts, gpu
from esnode.views.console.screens.common import degradation, health, usage
from esnode.views.console.store import View
from esnode.views.console.table import Table
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.no_gpus import no_gpus_text
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

SPIKE_RATIO = 1.2
"""Without a power envelope, a spike exceeds the day's mean draw by this factor."""


def overview(view: View) -> Page:
    """The host, its power and its GPUs at a glance."""
    status = view.status
    region = cell_text(status["tags"].get("region"))
    caption = (
        f"{status['hostname']}, region {region}, agent up {duration(status['uptime_seconds'])}"
    )
    gpus: Page = [[gpu.gpu_table(view)]] if status["gpus"] else []
    host: Page = [
        [Facts("Host", _host(status), caption=caption), Facts("Power and GPUs", _power(view))],
        charts.charts(view, charts.CPU, charts.NODE_DRAW),
        charts.charts(view, charts.MEMORY, charts.GPU_UTIL),
    ]
    return gpus + host if view.is_narrow else host + gpus


def _host(status: NodeStatus) -> list[Fact]:
    """Return the rows of the Host panel."""
    averages = status["load_avg_1m"], status["load_avg_5m"], status["load_avg_15m"]
    loads = " ".join(number(load, "", 2) for load in averages)
    cpu = f"{charts.CPU.text(status)} of {number(status['cpu_cores'])} cores"
    return [
        ("CPU", gauge(status["cpu_util_percent"], 100, cpu)),
        ("Memory", usage(status, "mem")),
        ("Disk /", _root_disk(status)),
        ("Swap", usage(status, "swap")),
        ("Load 1/5/15", f"{loads}, memory free {size(status['mem_free_bytes'])}"),
        ("Network", _traffic(status)),
        ("I/O", _io(status)),
        ("Health", health(status)),
        ("Degradation", degradation(status)),
    ]


def _root_disk(status: NodeStatus) -> Graphic:
    root = next(
        (row for row in status["filesystems"] if row["mountpoint"] in ROOT_MOUNTPOINTS), None
    )
    if root is None or (ratio := _used_ratio(root)) is None:
        return usage(status, "disk_root")
    return gauge(ratio, 1, f"{ratio:.0%}, {size(root['available_bytes'])} free")


def _traffic(status: NodeStatus) -> str:
    rx = charts.RECEIVED.text(status)
    tx = charts.SENT.text(status)
    return f"{cell_text(status['primary_nic'])}  Rx {rx}  Tx {tx}"


def _io(status: NodeStatus) -> str:
    latencies = [disk["latency_seconds"] for disk in status["disks"]]
    worst = max((1000 * seconds for seconds in latencies if seconds is not None), default=None)
    drops = number(status["net_drops_per_sec"], "/s", 1)
    return f"disk latency {number(worst, ' ms', 1)}, packet drops {drops}"


def _power(view: View) -> list[Fact]:
    """Return the rows of the Power and GPUs panel."""
    status = view.status
    used = charts.over_gpus(status, "memory_used_bytes", sum)
    total = charts.over_gpus(status, "memory_total_bytes", sum)
    up = sum(device["up"] is True for device in status["gpus"])
    gpus = f"{up}/{len(status['gpus'])} up, avg draw {charts.GPU_DRAW.text(status)}"
    utilization = charts.GPU_UTIL
    return [
        *gpu.node_power(view),
        ("Peak in 24 h", _spikes(view)),
        ("Temperature", _temperatures(status)),
        ("GPUs", gpus if status["gpus"] else no_gpus_text(status)),
        (
            "GPU util",
            gauge(utilization.read(status), 100, f"{utilization.text(status)} avg", warns=False),
        ),
        ("VRAM", gauge(used, total, f"{size(used)}/{size(total)}", warns=False)),
        ("Tokens/W", number(status["app_tokens_per_watt"], " per second", 2)),
    ]


def _spikes(view: View) -> str:
    """Describe the highest draw of the last day, and how often the draw was above the limit."""
    minutes = charts.history(view, charts.NODE_DRAW, charts.DAY, points=1440)
    known = [watts for watts in minutes if watts is not None]
    if not known:
        return f"{UNKNOWN} (needs history: enable_local_tsdb)"
    limit = view.status["node_power_envelope_watts"] or SPIKE_RATIO * sum(known) / len(known)
    # Consecutive minutes above the limit are one spike.
    count = sum(is_above for is_above, _ in groupby(watts > limit for watts in known))
    spikes = {0: "no spike", 1: "1 spike"}.get(count, f"{count} spikes")
    return f"{watts_text(max(known))}, {spikes} above {watts_text(limit)}"


def _temperatures(status: NodeStatus) -> str:
    bmc = status.get("bmc_temperatures", [])

    def hottest(sensors: Sequence[TemperatureRow], *words: str) -> str:
        """Format the highest reading of the sensors named with one of `words`. "" matches all."""
        named = (row for row in sensors if any(word in row["sensor"].lower() for word in words))
        known = (row["celsius"] for row in named if row["celsius"] is not None)
        return charts.as_celsius(max(known, default=None))

    gpus: TemperatureRow = {"sensor": "gpu", "celsius": charts.GPU_HEAT.read(status)}
    return (
        f"inlet {hottest(bmc, 'inlet', 'ambient')}, exhaust {hottest(bmc, 'exhaust', 'outlet')}, "
        f"hotspot {hottest([*bmc, *status['cpu_temperatures'], gpus], '')}"
    )


def _used_bytes(filesystem: FilesystemRow) -> float | None:
    total = filesystem["size_bytes"]
    return total - filesystem["free_bytes"] if total else None


def _used_ratio(filesystem: FilesystemRow) -> float | None:
    """As `df` does, leave out the blocks that are reserved for root."""
    used = _used_bytes(filesystem)
    return used / ((used + filesystem["available_bytes"]) or 1) if used is not None else None


_INTERFACES = (
    fields.text("INTERFACE", "interface"),
    fields.numeric("RX", "receive_bytes_per_second", fields.byte_rate),
    fields.numeric("TX", "transmit_bytes_per_second", fields.byte_rate),
    fields.numeric("DROPS", "drops_per_second", lambda value: number(value, "/s", 1)),
)
_DISKS = (
    fields.text("DEVICE", "device"),
    fields.milliseconds("LATENCY", "latency_seconds"),
    fields.ratio("BUSY", "busy_ratio"),
)
_FILESYSTEMS: tuple[Column[FilesystemRow], ...] = (
    fields.prose("MOUNT", "mountpoint", keeps=ALWAYS),
    fields.text("DEVICE", "device", keeps=1),
    fields.text("TYPE", "fstype", keeps=2),
    fields.byte_size("SIZE", "size_bytes"),
    fields.byte_size("USED", _used_bytes, keeps=3),
    fields.byte_size("FREE", "available_bytes"),
    fields.ratio("USE%", _used_ratio),
)


def network_and_disk(view: View) -> Page:
    """Every interface, disk and filesystem."""
    status = view.status
    resent = status["tcp_retransmission_ratio"]
    facts: list[Fact] = [
        ("Health", health(status)),
        ("Degradation", degradation(status)),
        ("Swap used", usage(status, "swap")),
        ("Retransmits", number(resent and 100 * resent, "% of TCP segments", 2)),
    ]
    empty = "No data; see Agent Status (7)."
    interfaces = Table(
        "Interfaces", _INTERFACES, status["network_interfaces"], identity="interface", empty=empty
    )
    disks = Table(
        "Disks",
        _DISKS,
        status["disks"],
        identity="device",
        empty=empty,
        graphics={"": lambda row: bar(row["busy_ratio"], None, 1)},
    )
    filesystems = Table(
        "Filesystems",
        _FILESYSTEMS,
        status["filesystems"],
        identity="mountpoint",
        empty=empty,
        level=lambda row: "warning" if (_used_ratio(row) or 0) > 0.9 else "ok",
        graphics={"": lambda row: bar(_used_ratio(row), None, 1)},
    )
    return [
        [Facts("Health", facts, caption=_traffic(status))],
        [interfaces, disks],
        [filesystems],
        charts.charts(view, charts.RECEIVED, charts.SENT),
    ]
