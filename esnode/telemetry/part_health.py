"""Reads from a snapshot how well each link and fan works, and the hardware's error counts.

A figure has an expected value where the hardware itself tells one. The GPUs on NVSwitches are all
wired alike, so the best of them tells what the others should have.
"""

import hashlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from esnode.model.readings.gpu_detail import SWITCH, GpuDetail
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.gpu_problems import gpus_on_local_switches, is_registered

ROTATION = "rotation"
"""The `what` of a fan's level, which is 1 while the fan turns."""

_BUSY_RATIO = 0.5
_FULL_SPEED_STATE_MAX = 2
"""In higher performance states, NVIDIA's GPUs slow their PCIe link to save power."""
_RDMA_ACTIVE = 4
_BYTES_PER_GIGABIT = 1e9 / 8
_REPLAYS_PER_MINUTE_MIN = 60
"""A healthy link repeats a packet now and then."""
_PCIE_6_REPLAYS_PER_MINUTE_MIN = 120
"""DCGM allows 16 lanes 31 replays a minute with PCIe 5, and 62 with PCIe 6."""
_RECOVER_IMEX_DOMAIN = 5
"""A recovery action. IMEX shares GPU memory between the nodes of an NVLink domain."""

# NVLink's error kinds. Blackwell has none of the earlier counters: it repeats the packets with
# `effective` errors, which are those that forward error correction has left.
_REPLAYS = ("replay", "effective")
_RECOVERIES = ("recovery", "recovery_event")
_PACKET_ERRORS = ("symbol", "receive", "malformed_packet", "link_integrity")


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
    expected: float = 0.0
    """What a healthy part has, if that is known without an earlier reading."""
    expected_template: str = ""
    """Replaces `template` if the part was never seen at the expected value."""
    earlier_template: str = ""
    """Set if the part should be as good as in earlier boots with the same `gpu_layout`."""


class ErrorCount(NamedTuple):
    """A counter that hardly rises on healthy hardware."""

    part: Part
    what: str
    total: int | None
    per_minute_min: int = 1


def part_figures(snapshot: Snapshot) -> Iterator[Level | ErrorCount]:
    """Yield the figures that the snapshot has a reading for."""
    switched = _gpus_on_switches(snapshot)
    for gpu in snapshot.gpus:
        part = Part(gpu.uuid, f"GPU {gpu.index}")
        alike = [other for other in switched if _model(other) == _model(gpu)]
        yield from _pcie(part, gpu, alike)
        yield from _nvlink(part, gpu, alike, _are_links_trained(gpu, snapshot))
    yield from _fabric_manager(snapshot)
    yield from _interfaces(snapshot)
    yield from _infiniband(snapshot)
    # Only a BMC's fans count: those of desktops and graphics cards stop when they are cool.
    for sensor in snapshot.ipmi.sensors if snapshot.ipmi else ():
        if sensor.fan_speed_rpm is not None:
            part = Part(sensor.sensor, f"Fan sensor {sensor.sensor}")
            # Most BMCs rate an empty header's 0 RPM as fine, and a dead fan's as critical.
            turns = float(sensor.fan_speed_rpm > 0)
            expected = float(sensor.is_critical)
            yield Level(part, ROTATION, turns, "the fan has stopped", expected=expected)
    if hardware := snapshot.hardware:
        for drive in hardware.drives:
            if drive.health:
                part = Part(drive.device, f"Drive {drive.device}")
                yield ErrorCount(part, "media errors", drive.health.media_errors_total)
        for device in hardware.pcie:
            part = Part(device.device, f"PCIe device {device.device}")
            yield ErrorCount(part, "uncorrected errors", device.nonfatal_errors_total)
            yield ErrorCount(part, "fatal errors", device.fatal_errors_total)


def gpu_layout(snapshot: Snapshot) -> str | None:
    """Return a digest of which GPU is in which slot, and in MIG mode; None unless all answer.

    A card that was moved, added, removed or split can change the links of the others on purpose.
    """
    places = []
    for gpu in snapshot.gpus:
        if gpu.reading is None or gpu.reading.identity.pci_bus_id is None:
            return None
        places.append((gpu.uuid, gpu.reading.identity.pci_bus_id, bool(gpu.reading.is_mig_enabled)))
    hidden = snapshot.gpu_inventory.hidden if snapshot.gpu_inventory else ()
    places += [(identity.uuid, identity.pci_bus_id or "", False) for identity in hidden]
    return hashlib.sha256(repr(sorted(places)).encode()).hexdigest()[:16] if places else None


def _gpus_on_switches(snapshot: Snapshot) -> Sequence[GpuState]:
    """Return all GPUs of a server or tray with NVSwitches; none of any other machine."""
    has_switches = (snapshot.gpu_inventory and snapshot.gpu_inventory.has_nvswitches) or any(
        link.peer_kind == SWITCH for gpu in snapshot.gpus if gpu.detail for link in gpu.detail.links
    )
    return snapshot.gpus if has_switches else ()


def _model(gpu: GpuState) -> str | None:
    return gpu.reading.identity.name if gpu.reading else None


def _pcie(part: Part, gpu: GpuState, alike: Sequence[GpuState]) -> Iterator[Level | ErrorCount]:
    if (reading := gpu.reading) is None:
        return
    is_busy = (reading.work_utilization_ratio or 0.0) >= _BUSY_RATIO
    is_conclusive = is_busy and (reading.performance_state or 0) <= _FULL_SPEED_STATE_MAX
    others = [other.reading for other in alike if other.reading]
    if generation := reading.pcie_link_generation:
        yield Level(
            part,
            "PCIe generation",
            generation,
            is_conclusive=is_conclusive,
            expected=max((other.pcie_link_generation or 0 for other in others), default=0),
            expected_template="the PCIe generation is {value:g}, and another GPU's is {best:g}",
            earlier_template="the PCIe generation is {value:g}, and was {best:g} before a reboot",
        )
    if width := reading.pcie_link_width:
        yield Level(
            part,
            "PCIe width",
            width,
            "the PCIe link fell from {best:g} lanes to {value:g}",
            is_conclusive,
            expected=max((other.pcie_link_width or 0 for other in others), default=0),
            expected_template="the PCIe link has {value:g} lanes, and another GPU's has {best:g}",
            earlier_template="the PCIe link has {value:g} lanes, and had {best:g} before a reboot",
        )
    is_pcie_6 = (generation or 0) >= 6
    replays_min = _PCIE_6_REPLAYS_PER_MINUTE_MIN if is_pcie_6 else _REPLAYS_PER_MINUTE_MIN
    yield ErrorCount(part, "PCIe replays", reading.pcie_replays_total, replays_min)


def _are_links_trained(gpu: GpuState, snapshot: Snapshot) -> bool:
    """Whether the GPU's NVLinks should be up. Behind NVSwitches, they wait for Fabric Manager."""
    inventory = snapshot.gpu_inventory
    if gpu.detail is None or (inventory and inventory.is_nvlink_disabled):
        return False
    if gpu.detail.fabric:
        return gpu.detail.fabric.is_ready
    return _count_links_up(gpu.detail) > 0 or not (inventory and inventory.has_nvswitches)


def _nvlink(
    part: Part, gpu: GpuState, alike: Sequence[GpuState], is_trained: bool
) -> Iterator[Level | ErrorCount]:
    if gpu.reading is None or (detail := gpu.detail) is None:
        return
    if gpu.reading.is_mig_enabled:  # MIG switches NVLink off
        yield Level(part, "NVLinks", None)
        yield Level(part, "fabric", None)
        return
    if detail.links and all(link.state for link in detail.links):
        template = "{value:g} of {best:g} NVLinks are up"
        yield Level(
            part,
            "NVLinks",
            _count_links_up(detail),
            template,
            earlier_template=template if is_trained else "",
            expected=max((_count_links_up(one.detail) for one in alike if one.detail), default=0),
        )
    if detail.fabric and detail.fabric.is_ready and detail.fabric.problems is not None:
        problems = [problem.replace("_", " ") for problem in detail.fabric.problems]
        if gpu.reading.recovery_action == _RECOVER_IMEX_DOMAIN:
            problems.append("an IMEX domain that needs recovery")
        text = f"the NVLink fabric reports {', '.join(problems)}"
        yield Level(part, "fabric", float(not problems), text, expected=1.0)
    yield ErrorCount(part, "NVLink replays", _total(detail, _REPLAYS), _REPLAYS_PER_MINUTE_MIN)
    yield ErrorCount(part, "NVLink recoveries", _total(detail, _RECOVERIES))
    yield ErrorCount(part, "NVLink packet errors", _total(detail, _PACKET_ERRORS))


def _fabric_manager(snapshot: Snapshot) -> Iterator[Level]:
    """Yield the unit's state where it stops no job, because the GPUs have registered."""
    gpus = gpus_on_local_switches(snapshot)
    if snapshot.units and gpus and all(is_registered(gpu) for gpu in gpus):
        yield Level(
            Part("nvidia-fabricmanager", "Fabric Manager"),
            "unit",
            float(snapshot.units.fabric_manager != "failed"),
            "the unit has failed, but the GPUs are still registered; "
            "see `systemctl status nvidia-fabricmanager`",
            expected=1.0,
        )


def _count_links_up(detail: GpuDetail) -> int:
    return sum(link.is_up for link in detail.links)


def _total(detail: GpuDetail, kinds: tuple[str, ...]) -> int:
    return sum(total for link in detail.links for kind, total in link.errors if kind in kinds)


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
