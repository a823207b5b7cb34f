"""Reads from a snapshot how well each link and fan works, and the hardware's error counts."""

from collections.abc import Iterator
from typing import NamedTuple

from esnode.readings.snapshot import GpuState, Snapshot

_BUSY_RATIO = 0.5
_FULL_SPEED_STATE_MAX = 2
"""In higher performance states, NVIDIA's GPUs slow their PCIe link to save power."""
_RDMA_ACTIVE = 4
_BYTES_PER_GIGABIT = 1e9 / 8
_REPLAYS_PER_MINUTE_MIN = 60
"""A healthy link repeats a packet now and then."""


class Part(NamedTuple):
    """A piece of hardware."""

    subject: str
    """Its UUID or device name."""
    name: str


class Level(NamedTuple):
    """A figure of a part, for which more is better."""

    part: Part
    what: str
    value: float | None
    """None if the part was switched off on purpose."""
    template: str = "the {what} fell from {best:g} to {value:g}"
    is_conclusive: bool = True
    """False while a low value may only save power."""


class ErrorCount(NamedTuple):
    """A counter that hardly rises on healthy hardware."""

    part: Part
    what: str
    total: int | None
    per_minute_min: int = 1


def part_figures(snapshot: Snapshot) -> Iterator[Level | ErrorCount]:
    """Yield the figures that the snapshot has a reading for."""
    for gpu in snapshot.gpus:
        part = Part(gpu.uuid, f"GPU {gpu.index}")
        yield from _pcie(part, gpu)
        yield from _nvlink(part, gpu)
    yield from _interfaces(snapshot)
    yield from _infiniband(snapshot)
    # Only a BMC's fans count: those of desktops and graphics cards stop when they are cool.
    for sensor in snapshot.ipmi.sensors if snapshot.ipmi else ():
        if sensor.fan_speed_rpm is not None:
            part = Part(sensor.sensor, f"Fan sensor {sensor.sensor}")
            yield Level(part, "rotation", float(sensor.fan_speed_rpm > 0), "the fan has stopped")
    if hardware := snapshot.hardware:
        for drive in hardware.drives:
            if drive.health:
                part = Part(drive.device, f"Drive {drive.device}")
                yield ErrorCount(part, "media errors", drive.health.media_errors_total)
        for device in hardware.pcie:
            part = Part(device.device, f"PCIe device {device.device}")
            yield ErrorCount(part, "uncorrected errors", device.nonfatal_errors_total)
            yield ErrorCount(part, "fatal errors", device.fatal_errors_total)


def _pcie(part: Part, gpu: GpuState) -> Iterator[Level | ErrorCount]:
    if (reading := gpu.reading) is None:
        return
    is_busy = (reading.work_utilization_ratio or 0.0) >= _BUSY_RATIO
    is_conclusive = is_busy and (reading.performance_state or 0) <= _FULL_SPEED_STATE_MAX
    if generation := reading.pcie_link_generation:
        yield Level(part, "PCIe generation", generation, is_conclusive=is_conclusive)
    if width := reading.pcie_link_width:
        template = "the PCIe link fell from {best:g} lanes to {value:g}"
        yield Level(part, "PCIe width", width, template, is_conclusive)
    yield ErrorCount(part, "PCIe replays", reading.pcie_replays_total, _REPLAYS_PER_MINUTE_MIN)


def _nvlink(part: Part, gpu: GpuState) -> Iterator[Level | ErrorCount]:
    if gpu.reading is None or (detail := gpu.detail) is None:
        return
    if gpu.reading.is_mig_enabled:  # MIG switches NVLink off
        yield Level(part, "NVLinks", None)
        yield Level(part, "fabric", None)
        return
    if detail.links and all(link.state for link in detail.links):
        count = sum(link.state in ("active", "sleep") for link in detail.links)
        yield Level(part, "NVLinks", count, "{value:g} of {best:g} NVLinks are up")
    if detail.fabric and detail.fabric.is_ready and detail.fabric.problems is not None:
        problems = ", ".join(detail.fabric.problems).replace("_", " ")
        yield Level(part, "fabric", float(not problems), f"the NVLink fabric reports {problems}")
    errors = [error for link in detail.links for error in link.errors]
    replays = sum(total for kind, total in errors if kind == "replay")
    yield ErrorCount(part, "NVLink replays", replays, _REPLAYS_PER_MINUTE_MIN)
    recoveries = sum(total for kind, total in errors if kind == "recovery")
    yield ErrorCount(part, "NVLink recoveries", recoveries)


def _interfaces(snapshot: Snapshot) -> Iterator[Level | ErrorCount]:
    if snapshot.network is None or snapshot.network_detail is None:
        return
    links = {link.interface: link for link in snapshot.network_detail.links if link.is_wired}
    for interface in snapshot.network.interfaces:
        link = links.get(interface.interface)
        if link is None or not interface.receive_packets_total:
            continue
        part = Part(link.interface, f"Interface {link.interface}")
        if link.has_carrier is None:  # `ip link set down`
            yield Level(part, "link", None)
            yield Level(part, "speed", None)
        else:
            yield from _link(part, link.has_carrier, interface.speed_bytes_per_second)
            yield ErrorCount(part, "link losses", link.carrier_downs_total)


def _infiniband(snapshot: Snapshot) -> Iterator[Level | ErrorCount]:
    for port in snapshot.rdma.ports if snapshot.rdma else ():
        # A RoCE port is also a network interface.
        if port.link_layer.lower() == "ethernet" or port.state_number is None:
            continue
        name = f"{port.device}/{port.port}"
        part = Part(name, f"InfiniBand port {name}")
        yield from _link(part, port.state_number == _RDMA_ACTIVE, port.rate_bytes_per_second)
        yield ErrorCount(part, "link losses", dict(port.counters).get("link_downed"))


def _link(part: Part, is_up: bool, bytes_per_second: float | None) -> Iterator[Level]:
    yield Level(part, "link", float(is_up), "the link is down")
    if is_up and bytes_per_second:
        template = "the link fell from {best:g} to {value:g} Gb/s"
        yield Level(part, "speed", bytes_per_second / _BYTES_PER_GIGABIT, template)
