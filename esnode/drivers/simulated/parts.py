"""Catalog of simulated GPU models. Figures without a source are marked as fitted.

Names and power limits come from `esnode.model.gpu_models`.
"""

import hashlib
import re
from functools import lru_cache
from typing import Any

from cluster.base.structs import dataclass, replace
from esnode.model.gpu_models import MODELS

MEBIBYTE = 1024 * 1024
MEGAHERTZ = 1_000_000.0
GPUS_MAX = 64
"""Guards against a mistyped count; more than any real chassis holds."""


class UnknownSpec(ValueError):
    """The machine specification is invalid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Curve:
    """Throughput against power: ``((p - p0) / (knee - p0)) ^ exponent``, flat above the knee.

    Source: the shapes are fitted by us to published sweeps. Compute-bound work follows the SM
    clock (H100/H200 DGEMM, 200 to 700 W, arXiv 2604.11391; H100 training at 600 of 700 W runs 10 to
    15 % slower). Mixed work: V100 image generation at 70 / 80 / 100 % of power runs at 88 / 93 /
    100 %. LLM decode draws 137 to 300 W of an H200's 700 W (arXiv 2605.11999), so that no cap above
    that ever binds.
    """

    kind: str
    floor_ratio: float
    """`p0`: the share of the part's maximum below which no work is done."""
    knee_ratio: float
    """Unthrottled draw of this workload type, as a fraction of the maximum."""
    exponent: float
    link_ratio: float
    """Share of the NVLinks' speed that this kind of work uses; fitted by us."""
    memory_utilization_ratio: float
    """Share of time in which memory is busy at full load (H100 gpu-burn: 0.1; decode is bound by
    memory)."""

    def throughput_ratio(self, power_ratio: float) -> float:
        """Return relative throughput at a fraction of the maximum power."""
        if power_ratio >= self.knee_ratio:
            return 1.0
        if power_ratio <= self.floor_ratio:
            return 0.0
        above_floor = (power_ratio - self.floor_ratio) / (self.knee_ratio - self.floor_ratio)
        return float(above_floor**self.exponent)


COMPUTE = Curve(
    kind="compute",
    floor_ratio=0.1,
    knee_ratio=1.0,
    exponent=0.9,
    link_ratio=0.3,
    memory_utilization_ratio=0.15,
)
MIXED = Curve(
    kind="mixed",
    floor_ratio=0.1,
    knee_ratio=1.0,
    exponent=0.3,
    link_ratio=0.1,
    memory_utilization_ratio=0.5,
)
DECODE = Curve(
    kind="decode",
    floor_ratio=0.05,
    knee_ratio=0.4,
    exponent=0.4,
    link_ratio=0.05,
    memory_utilization_ratio=0.9,
)
CURVES = {curve.kind: curve for curve in (COMPUTE, MIXED, DECODE)}


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuModel:
    """Specification of a GPU model."""

    key: str
    """Name in machine specifications, such as ``h100``."""
    name: str
    architecture: str
    pci_device_id: str
    memory_total_bytes: int
    memory_reserved_bytes: int
    bar1_total_bytes: int
    limit_default_watts: int
    limit_min_watts: int
    limit_max_watts: int
    idle_watts: float
    clock_idle_hertz: float
    clock_max_hertz: float
    clock_memory_idle_hertz: float
    clock_memory_hertz: float
    clock_video_max_hertz: float
    idle_performance_state: int
    thermal_resistance_celsius_per_watt: float
    thermal_time_constant_seconds: float
    max_operating_celsius: float
    slowdown_celsius: float
    shutdown_celsius: float
    memory_temperature_offset_celsius: float | None
    """How much hotter memory reads than the core; ``None`` where there is no such sensor."""
    settle_seconds: float
    """Delay before a new limit takes effect."""
    pcie_link_generation: int
    links: int
    """NVLinks, all of them to switches."""
    link_bytes_per_second: float
    """Per link and direction."""
    link_version: str
    multiprocessors: int
    has_activity: bool
    """Whether it has the counters of GPM: Hopper and later."""
    is_mig_supported: bool
    chassis_share_watts: float
    """This GPU's share of everything else in the machine: CPUs, memory, fans, network cards."""
    fans_watts: float = 0.0
    """The part of that share which the chassis fans draw at full heat, and less in a cooler GPU."""
    host_watts: float = 0.0
    """What a workstation draws once, however many cards it has."""
    module_watts: int | None = None
    """The limit of the superchip that holds two such GPUs."""

    @property
    def is_workstation_card(self) -> bool:
        """Such a card has fans and a display server, and its machine has no power meter."""
        return self.host_watts > 0


def _variant(base: GpuModel, key: str, **differences: Any) -> GpuModel:
    power = MODELS[key]
    return replace(
        base,
        key=key,
        name=power.name,
        limit_default_watts=power.default_watts,
        limit_min_watts=power.lowest_watts,
        limit_max_watts=power.default_watts,
        module_watts=power.module_watts,
        **differences,
    )


H100 = GpuModel(
    key="h100",
    name=MODELS["h100"].name,
    architecture="hopper",
    pci_device_id="0x233010de",
    memory_total_bytes=81559 * MEBIBYTE,
    memory_reserved_bytes=479 * MEBIBYTE,
    bar1_total_bytes=131072 * MEBIBYTE,
    limit_default_watts=MODELS["h100"].default_watts,
    limit_min_watts=MODELS["h100"].lowest_watts,
    limit_max_watts=MODELS["h100"].default_watts,
    idle_watts=69.6,
    clock_idle_hertz=345 * MEGAHERTZ,
    clock_max_hertz=1980 * MEGAHERTZ,
    clock_memory_idle_hertz=2619 * MEGAHERTZ,
    clock_memory_hertz=2619 * MEGAHERTZ,
    clock_video_max_hertz=1545 * MEGAHERTZ,
    idle_performance_state=0,
    thermal_resistance_celsius_per_watt=0.06,
    thermal_time_constant_seconds=20.0,
    max_operating_celsius=87.0,
    slowdown_celsius=89.0,
    shutdown_celsius=95.0,
    memory_temperature_offset_celsius=7.0,
    settle_seconds=1.2,
    pcie_link_generation=5,
    links=18,
    link_bytes_per_second=26.562e9,
    link_version="4.0",
    multiprocessors=132,
    has_activity=True,
    is_mig_supported=True,
    chassis_share_watts=300.0,
)
"""Source: everything but the thermal constants from a driver 590.48.01 capture of an H100 SXM
(nvidia_gpu_exporter), whose T.Limit of 46 at 41 C puts the operating maximum at 87 C, slowdown
2 C and shutdown 8 C above it. Thermal constants fitted by us to the same capture (65 C and rising
after some 30 s at 634 W). Settle: an initial estimate, not calibrated.
Chassis share: a DGX H100 draws 8.4 kW in training of which its GPUs draw some 5.4 kW (IEEE Access
2025), through power supplies of `SUPPLY_EFFICIENCY_RATIO`."""

H200 = _variant(
    H100,
    "h200",
    pci_device_id="0x233510de",
    memory_total_bytes=143771 * MEBIBYTE,
    memory_reserved_bytes=640 * MEBIBYTE,
    bar1_total_bytes=262144 * MEBIBYTE,
    idle_watts=75.0,
    clock_memory_idle_hertz=3201 * MEGAHERTZ,
    clock_memory_hertz=3201 * MEGAHERTZ,
    fans_watts=110.0,
)
"""Source: an H100 with larger memory, same 200 to 700 W range; idle from the 64 to 80 W that
700 W parts show. Memory sizes and clocks are as commonly listed, not from a capture of our own."""

B200 = _variant(
    H100,
    "b200",
    architecture="blackwell",
    pci_device_id="0x290110de",
    memory_total_bytes=183359 * MEBIBYTE,
    memory_reserved_bytes=717 * MEBIBYTE,
    bar1_total_bytes=262144 * MEBIBYTE,
    idle_watts=197.0,
    clock_idle_hertz=120 * MEGAHERTZ,
    clock_max_hertz=1965 * MEGAHERTZ,
    clock_memory_idle_hertz=3996 * MEGAHERTZ,
    clock_memory_hertz=3996 * MEGAHERTZ,
    thermal_resistance_celsius_per_watt=0.045,
    link_bytes_per_second=53.125e9,
    link_version="5.0",
    multiprocessors=148,
    chassis_share_watts=450.0,
    fans_watts=180.0,
)
"""Source: 1000 W rating (DGX B200 guide, 14.3 kW for eight); memory clock of 3996 MHz (pytorch/ao
pull request 4002). Some boards idle above their lowest limit, as captured. The rest is fitted."""

EARLIER_LOWEST_WATTS = {"b200": 500}
"""Machines that a release before 0.6.0 created keep the lowest limit that they had."""

A100 = _variant(
    H100,
    "a100",
    architecture="ampere",
    pci_device_id="0x20b210de",
    memory_total_bytes=81920 * MEBIBYTE,
    memory_reserved_bytes=571 * MEBIBYTE,
    idle_watts=55.0,
    clock_idle_hertz=210 * MEGAHERTZ,
    clock_max_hertz=1410 * MEGAHERTZ,
    clock_memory_idle_hertz=1593 * MEGAHERTZ,
    clock_memory_hertz=1593 * MEGAHERTZ,
    clock_video_max_hertz=1290 * MEGAHERTZ,
    thermal_resistance_celsius_per_watt=0.1,
    max_operating_celsius=85.0,
    slowdown_celsius=89.0,
    shutdown_celsius=92.0,
    memory_temperature_offset_celsius=5.0,
    pcie_link_generation=4,
    links=12,
    link_bytes_per_second=25e9,
    link_version="3.1",
    multiprocessors=108,
    has_activity=False,
    chassis_share_watts=260.0,
    fans_watts=80.0,
)
"""Source: 100 to 400 W and 1410 MHz as nvidia-smi lists them for the SXM4 part (nvidia-docker
issue 1648); chassis from the 6.5 kW DGX A100. Memory, temperatures and thermal constants are taken
by us without a capture of the 80 GB part."""

L40S = _variant(
    H100,
    "l40s",
    architecture="ada",
    pci_device_id="0x26b910de",
    memory_total_bytes=46068 * MEBIBYTE,
    memory_reserved_bytes=569 * MEBIBYTE,
    bar1_total_bytes=65536 * MEBIBYTE,
    idle_watts=35.0,
    clock_idle_hertz=210 * MEGAHERTZ,
    clock_max_hertz=2520 * MEGAHERTZ,
    clock_memory_idle_hertz=405 * MEGAHERTZ,
    clock_memory_hertz=9001 * MEGAHERTZ,
    clock_video_max_hertz=1965 * MEGAHERTZ,
    idle_performance_state=8,
    thermal_resistance_celsius_per_watt=0.12,
    thermal_time_constant_seconds=30.0,
    max_operating_celsius=90.0,
    slowdown_celsius=92.0,
    shutdown_celsius=98.0,
    memory_temperature_offset_celsius=None,
    pcie_link_generation=4,
    links=0,
    multiprocessors=142,
    has_activity=False,
    is_mig_supported=False,
    chassis_share_watts=180.0,
    fans_watts=50.0,
)
"""Source: memory layout of the 46068 MiB Ada boards (open-gpu-kernel-modules issue 874); the data
sheet's 350 W and 2520 MHz; GDDR6 without a memory sensor. The 100 W minimum, temperatures and
thermal constants are taken by us without a capture of the part."""

_GB200 = _variant(
    B200,
    "gb200",
    pci_device_id="0x294110de",
    idle_watts=164.0,
    thermal_resistance_celsius_per_watt=0.035,
    chassis_share_watts=250.0,
    fans_watts=20.0,
)
"""A liquid-cooled B200; four make a tray. The chassis share, with the Grace CPU, is assumed."""

MODULE_CPU_WATTS = 100.0
"""The assumed draw of a Grace CPU, which keeps a module within its limit."""

_RTX4090 = _variant(
    L40S,
    "rtx4090",
    pci_device_id="0x268410de",
    memory_total_bytes=24564 * MEBIBYTE,
    memory_reserved_bytes=480 * MEBIBYTE,
    bar1_total_bytes=32768 * MEBIBYTE,
    idle_watts=22.0,
    clock_memory_hertz=10501 * MEGAHERTZ,
    thermal_resistance_celsius_per_watt=0.1,
    max_operating_celsius=88.0,
    multiprocessors=128,
    chassis_share_watts=20.0,
    fans_watts=0.0,
    host_watts=260.0,
)
"""With two cards, the rest of the machine draws the 300 W that one Threadripper workstation did.
Memory and clocks are as commonly listed, and the thermal constants are fitted."""
_RTX3090 = _variant(
    _RTX4090,
    "rtx3090",
    architecture="ampere",
    pci_device_id="0x220410de",
    clock_max_hertz=2100 * MEGAHERTZ,
    clock_memory_hertz=9751 * MEGAHERTZ,
    thermal_resistance_celsius_per_watt=0.13,
    multiprocessors=82,
)
_RTX5090 = _variant(
    _RTX4090,
    "rtx5090",
    architecture="blackwell",
    pci_device_id="0x2b8510de",
    memory_total_bytes=32607 * MEBIBYTE,
    clock_memory_hertz=14001 * MEGAHERTZ,
    thermal_resistance_celsius_per_watt=0.08,
    pcie_link_generation=5,
    multiprocessors=170,
)

PARTS = {
    model.key: model
    for model in (H100, H200, B200, A100, L40S, _GB200, _RTX3090, _RTX4090, _RTX5090)
}

SUPPLY_EFFICIENCY_RATIO = 0.94
"""Near the peak efficiency of an 80 PLUS Titanium supply."""

MIXED_SPEC = "h100x4+l40sx2"
"""Expansion of ``mixed``: two GPU models with different power ranges."""

# One group of a specification, such as "h100x8" or "l40sx2".
_GROUP = re.compile(r"(?P<part>[a-z][a-z0-9]*?)x(?P<count>[0-9]+)")


def parse_spec(text: str) -> tuple[GpuModel, ...]:
    """Expand ``h100x8``, ``h100x4+l40sx2`` or ``mixed`` to one model per GPU.

    Raises:
        UnknownSpec: the specification is invalid.
    """
    spec = text.strip().lower()
    choices = ", ".join(sorted(PARTS))
    parts: list[GpuModel] = []
    for group in (MIXED_SPEC if spec == "mixed" else spec).split("+"):
        match = _GROUP.fullmatch(group)
        if match is None:
            raise UnknownSpec(
                f"{text!r} is not a simulated machine: write PARTxCOUNT, joined by +, such as"
                f" h100x8 or {MIXED_SPEC}, or mixed (parts: {choices})"
            )
        model = PARTS.get(match["part"])
        if model is None:
            raise UnknownSpec(f"{text!r} has no known part {match['part']!r} (parts: {choices})")
        count = int(match["count"]) if len(match["count"]) <= len(str(GPUS_MAX)) else GPUS_MAX + 1
        if not 1 <= count <= GPUS_MAX - len(parts):
            raise UnknownSpec(f"{text!r} has no GPU or more than {GPUS_MAX} (parts: {choices})")
        parts.extend([model] * count)
    return tuple(parts)


def canonical_spec(text: str) -> str:
    """Normalize a specification for storage and comparison.

    Raises:
        UnknownSpec: as `parse_spec`.
    """
    groups: list[tuple[str, int]] = []
    for model in parse_spec(text):
        if groups and groups[-1][0] == model.key:
            groups[-1] = (model.key, groups[-1][1] + 1)
        else:
            groups.append((model.key, 1))
    return "+".join(f"{key}x{count}" for key, count in groups)


@dataclass(frozen=True, slots=True, kw_only=True)
class BoardVariation:
    """One board's deviation from its model's data sheet."""

    idle_watts: float
    demand_ratio: float
    """Share of the part's full power that the same work draws on this board."""
    thermal_resistance_celsius_per_watt: float


@lru_cache(maxsize=4 * GPUS_MAX)
def board_variation(part_key: str, uuid: str) -> BoardVariation:
    """Derive a board's deviation deterministically from its UUID.

    Real boards differ in idle draw and cooling. The assumed spreads of a few percent keep each
    board within its model's range.
    """
    model = PARTS[part_key]
    digest = hashlib.sha256(uuid.encode()).digest()
    idle, demand, cooling = (byte / 255 for byte in digest[:3])
    return BoardVariation(
        idle_watts=model.idle_watts * (0.95 + 0.1 * idle),
        demand_ratio=0.97 + 0.03 * demand,
        thermal_resistance_celsius_per_watt=model.thermal_resistance_celsius_per_watt
        * (0.94 + 0.12 * cooling),
    )
