"""AMD GPUs, read from the sysfs files of amdgpu and its compute driver (KFD).

amdsmi is not used because it reads the same files. Source: kernel documentation, gpu/amdgpu/thermal
and gpu/amdgpu/driver-misc.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds
from esnode.drivers.base import DeviceFault
from esnode.drivers.drm.amd_metrics import AmdMetrics, parse_metrics, reasons_between
from esnode.drivers.drm.cards import Card, joined_id, numa_node
from esnode.drivers.drm.fields import SysfsFieldReader, hwmon_folder, labelled, with_absence_reasons
from esnode.drivers.drm.kfd import (
    KfdNode,
    KfdPart,
    partition_devices,
    read_generation,
    read_memory_use,
    read_processes,
    read_topology,
    rocm_ids,
    slot_of,
)
from esnode.drivers.drm.vendor import Cap
from esnode.drivers.files import (
    ReadFile,
    Unreadable,
    explain_error,
    list_folder,
    parse_count,
    read_number,
    read_text,
)
from esnode.drivers.pci import read_link
from esnode.model.readings.gpu import EccCount, GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.gpu_detail import GpuInstance
from esnode.model.readings.host import Absence

ECC_SECONDS = 10.0
"""Cache lifetime of ECC counts, which need a slow firmware query per block."""

SMALLEST_BYTES = 4 << 30
"""GPUs with less VRAM are treated as integrated."""

UNKNOWN_TO_KFD = "AMD's compute driver (KFD) does not list this card"

# PCI IDs of the MI250X and MI250, whose two dies appear as two cards.
_TWO_DIE_IDS = ("1002:7408", "1002:740C")
_SECONDARY_DIE = Absence(
    what="power_limit",
    reason="power1_cap is 0: on an MI250, the first die's limit and draw cover the package",
)

# Maps amdgpu's block names to NVML's. `umc` is the memory controller.
_LOCATIONS = {"umc": "device_memory"}
_ERROR_KINDS = {"corrected": ("ce",), "uncorrected": ("ue", "de")}
"""A deferred error (`de`) is uncorrectable data that nothing has read yet."""
# A clock level, such as "1: 2100Mhz *".
_LEVEL = re.compile(r"^\d+:\s*(\d+)\s*mhz", re.IGNORECASE | re.MULTILINE)
# A line of a `*_err_count` file: uncorrectable, correctable or deferred errors, as in "ce: 3".
_ERRORS = re.compile(r"^(ue|ce|de):\s*(\d+)$", re.MULTILINE)


class Amd:
    """Reads amdgpu sysfs attributes.

    `read` combines four sources: the PCI device's own files, its hwmon sensors, the binary
    `gpu_metrics` table, and KFD's topology and processes. A `SysfsFieldReader` named `fields`
    records why a value is missing; one named `quiet` reads optional values, whose absence needs no
    reason.
    """

    name = "amdgpu"
    drivers = frozenset({"amdgpu"})

    def __init__(
        self,
        *,
        sysfs: Path = Path("/sys"),
        procfs: Path = Path("/proc"),
        read: ReadFile = read_text,
        clock: Callable[[], float] = monotonic_seconds,
    ) -> None:
        self._sysfs = sysfs
        self._procfs = procfs
        self._read = read
        self._clock = clock
        self._ecc: dict[str, tuple[float, tuple[EccCount, ...]]] = {}
        """(time of the read, counts), by PCI address."""
        self._board_ids: dict[str, str] = {}
        self._last_metrics: dict[str, AmdMetrics] = {}
        self._nodes: Mapping[str, KfdNode] = {}
        self._generation = ""
        """Topology generation of `_nodes`; a card can be repartitioned at any time."""

    def is_integrated(self, card: Card) -> bool:
        """Whether the GPU is integrated, judging by its VRAM size and its sensors."""
        own = read_number(f"{card.device}/mem_info_vram_total", parse_count, self._read)
        if isinstance(own, Unreadable):
            return False
        if own != SMALLEST_BYTES:
            return own < SMALLEST_BYTES
        # Both small cards and APUs come with this size. Only an APU has a northbridge voltage.
        folder = hwmon_folder(card.device, self._read, self.name)
        return folder is not None and "vddnb" in labelled(folder, "in", self._read)

    def identify(self, card: Card, index: int) -> GpuIdentity:
        """Identify the card by its board ID, or else its PCI address.

        Raises:
            DeviceFault: the ID is temporarily unreadable, and was never read before.
        """
        unique_id = self._board_id(card)
        generation = read_generation(self._sysfs, self._read)
        if slot_of(card.address) not in self._nodes or generation != self._generation:
            self._nodes = read_topology(self._sysfs, self._read)
            self._generation = generation
        node = self._nodes.get(slot_of(card.address))
        name = self._read_stripped(f"{card.device}/product_name")
        return GpuIdentity(
            uuid=f"GPU-{unique_id}" if unique_id else card.uuid,
            index=index,
            name=name or f"AMD GPU {card.pci_id.lower()}",
            vendor="amd",
            pci_bus_id=card.address,
            serial=self._read_stripped(f"{card.device}/serial_number") or None,
            vbios_version=self._read_stripped(f"{card.device}/vbios_version") or None,
            architecture=node.architecture if node else None,
            numa_node=numa_node(card, self._read),
            pci_device_id=joined_id(card.pci_id),
            pci_subsystem_id=joined_id(card.subsystem_id),
        )

    def _board_id(self, card: Card) -> str:
        """Read `unique_id`. A reset makes it unreadable, and must not rename the card."""
        text = self._read(f"{card.device}/unique_id")
        if isinstance(text, Unreadable):
            if text.is_passing and card.address not in self._board_ids:
                raise DeviceFault(
                    f"the card at {card.address} is resetting or hung: its ID is unreadable"
                )
        elif (board_id := text.strip().lower().removeprefix("0x")).strip("0"):
            self._board_ids[card.address] = board_id
        return self._board_ids.setdefault(card.address, "")

    def read(self, card: Card, gpu: GpuIdentity) -> GpuReading:
        """Read the card's inexpensive metrics."""
        fields = SysfsFieldReader(self._read)
        device = card.device
        total = fields.count("memory_total_bytes", f"{device}/mem_info_vram_total")
        used = fields.count("memory_used_bytes", f"{device}/mem_info_vram_used")
        folder = hwmon_folder(device, self._read, self.name)
        sensors = labelled(folder, "temp", self._read) if folder else {}
        margins = _margins(sensors, SysfsFieldReader(self._read))
        metrics = self._metrics(card, margins, fields)
        generation, width = read_link(Path(device), "current")
        generation_max, width_max = read_link(Path(device), "max")
        reading = GpuReading(
            identity=gpu,
            partition_devices=partition_devices(self._nodes.get(slot_of(card.address))),
            runtime_ids=rocm_ids(
                self._nodes.get(slot_of(card.address)), self._board_ids.get(card.address, "")
            ),
            utilization_ratio=fields.ratio("utilization_ratio", f"{device}/gpu_busy_percent"),
            memory_utilization_ratio=fields.ratio(
                "memory_utilization_ratio", f"{device}/mem_busy_percent"
            ),
            memory_total_bytes=total,
            memory_used_bytes=used,
            memory_free_bytes=None if total is None or used is None else max(0, total - used),
            bar1_total_bytes=fields.count("bar1_total_bytes", f"{device}/mem_info_vis_vram_total"),
            bar1_used_bytes=fields.count("bar1_used_bytes", f"{device}/mem_info_vis_vram_used"),
            energy_joules_total=metrics.energy_joules_total if metrics else None,
            throttle_reasons=metrics.throttle_reasons if metrics else None,
            clock_graphics_max_hertz=self._highest_clock(f"{device}/pp_dpm_sclk"),
            clock_memory_max_hertz=self._highest_clock(f"{device}/pp_dpm_mclk"),
            pcie_link_generation=generation,
            pcie_link_generation_max=generation_max,
            pcie_link_width=width,
            pcie_link_width_max=width_max,
            pcie_replays_total=fields.count("pcie_replays_total", f"{device}/pcie_replay_count"),
            temperature_margin_celsius=min(margins.values(), default=None),
            is_memory_in_margin="mem" in margins,
            ecc=self._ecc_counts(card),
            processes=self._processes(card, fields),
        )
        reading = self._with_sensors(card, reading, fields, folder, sensors)
        return with_absence_reasons(reading, fields.absent, "not exposed by amdgpu")

    def read_instances(self, card: Card) -> tuple[GpuInstance, ...] | Absence | None:
        """Return the card's KFD partitions, or None if it is not partitioned."""
        node = self._nodes.get(slot_of(card.address))
        if node is None:
            return Absence(what="instances", reason=UNKNOWN_TO_KFD)
        if len(node.parts) < 2:
            return None
        mode = self._read_stripped(f"{card.device}/current_compute_partition")
        return tuple(
            GpuInstance(
                gpu_instance=part.number,
                profile=mode or "unknown",
                memory_total_bytes=part.memory_total_bytes,
                memory_used_bytes=self._used(part),
            )
            for part in node.parts
        )

    def _used(self, part: KfdPart) -> int | None:
        usage = read_memory_use(self._sysfs, part, self._read)
        return None if isinstance(usage, Unreadable) else sum(usage.values())

    def read_cap(self, card: Card) -> Cap | Absence:
        """Read `power1_cap`, which persists until a driver unload or card reset."""
        folder = hwmon_folder(card.device, self._read, self.name)
        if folder is None:
            return Absence(what="power_limit", reason=f"{card.device}/hwmon holds no sensors")
        fields = SysfsFieldReader(self._read)
        path = f"{folder}/power1_cap"
        watts = fields.watts("power_limit", path)
        if fields.absent:
            return fields.absent[0]
        if watts == 0 and card.pci_id.upper() in _TWO_DIE_IDS:
            return _SECONDARY_DIE
        if watts == 0:
            return Absence(what="power_limit", reason=f"{path} is 0: the card takes no limit")
        cap = Cap(
            path=path,
            watts=watts,
            minimum_watts=fields.watts("power_limit", f"{path}_min"),
            maximum_watts=fields.watts("power_limit", f"{path}_max"),
            default_watts=fields.watts("power_limit", f"{path}_default"),
        )
        return fields.passing or cap  # never return a partial range

    def read_draw(self, card: Card) -> float | None:
        """Read the draw from `power1_input`, or else `power1_average`."""
        folder = hwmon_folder(card.device, self._read, self.name)
        fields = SysfsFieldReader(self._read)
        for file in ("power1_input", "power1_average") if folder else ():
            watts = fields.watts("", f"{folder}/{file}", is_draw=True)
            if watts is not None:
                return watts
        return None

    def _with_sensors(
        self,
        card: Card,
        reading: GpuReading,
        fields: SysfsFieldReader,
        folder: str | None,
        sensors: Mapping[str, str],
    ) -> GpuReading:
        cap = self.read_cap(card)
        is_secondary_die = cap is _SECONDARY_DIE
        if isinstance(cap, Absence):
            fields.leave_out_cap(cap)
            cap = Cap(path="", watts=None, minimum_watts=None, maximum_watts=None)
        if folder is None:
            return reading
        # Like amdgpu, use the junction temperature if there is no edge sensor.
        core = sensors.get("edge") or sensors.get("junction") or f"{folder}/temp1"
        quiet = SysfsFieldReader(self._read)
        clocks = labelled(folder, "freq", self._read)
        fan = quiet.count("", f"{folder}/pwm1")
        instant = self._read(f"{folder}/power1_input")
        # A sensor that fails for the moment is still the card's sensor.
        is_instant = not isinstance(instant, Unreadable) or instant.is_passing
        draw = f"{folder}/power1_{'input' if is_instant else 'average'}"
        watts = fields.watts("power_instant_watts", draw, is_draw=True)
        return replace(
            reading,
            temperature_celsius=fields.celsius("temperature_celsius", f"{core}_input"),
            slowdown_celsius=quiet.celsius("", f"{core}_crit"),
            shutdown_celsius=quiet.celsius("", f"{core}_emergency"),
            memory_temperature_celsius=(
                fields.celsius("memory_temperature_celsius", f"{sensors['mem']}_input")
                if "mem" in sensors
                else None
            ),
            is_secondary_die=is_secondary_die,
            power_instant_watts=watts if is_instant else None,
            power_average_watts=None if is_instant else watts,
            power_limit_requested_watts=cap.watts,
            power_limit_enforced_watts=cap.watts,
            power_limit_min_watts=cap.minimum_watts,
            power_limit_max_watts=cap.maximum_watts,
            power_limit_default_watts=cap.default_watts,
            clock_graphics_hertz=_clock(clocks, "sclk", quiet),
            clock_memory_hertz=_clock(clocks, "mclk", quiet),
            fan_speed_ratios=() if fan is None else (min(fan, 255) / 255,),
        )

    def _metrics(
        self, card: Card, margins: Mapping[str, float], fields: SysfsFieldReader
    ) -> AmdMetrics | None:
        """Read `gpu_metrics`, and record in `fields` why energy or throttle reasons are missing."""
        path = f"{card.device}/gpu_metrics"
        try:
            metrics = parse_metrics(Path(path).read_bytes(), margins)
        except OSError as error:
            reason = explain_error(path, error).reason
            metrics = None
        else:
            version = metrics.version if metrics else "unknown"
            reason = f"{path} version {version} does not report this value in a known unit"
        if metrics is None or metrics.energy_joules_total is None:
            fields.mark_absent("energy_joules_total", reason)
        if metrics is not None and metrics.residencies:
            before = self._last_metrics.get(card.address, metrics)
            metrics = replace(metrics, throttle_reasons=reasons_between(before, metrics))
            self._last_metrics[card.address] = metrics
            reason = f"the throttle counters in {path} have not advanced yet"
        if metrics is None or metrics.throttle_reasons is None:
            fields.mark_absent("throttle_reasons", reason)
        return metrics

    def _processes(self, card: Card, fields: SysfsFieldReader) -> tuple[GpuProcess, ...] | None:
        node = self._nodes.get(slot_of(card.address))
        if node is None:
            fields.mark_absent("processes", UNKNOWN_TO_KFD)
            return None
        processes = read_processes(self._sysfs, self._procfs, node, self._read)
        if isinstance(processes, Unreadable):
            fields.mark_absent("processes", processes.reason)
            return None
        return processes

    def _ecc_counts(self, card: Card) -> tuple[EccCount, ...]:
        """Return ECC counts since the driver was loaded, cached for `ECC_SECONDS`."""
        now = self._clock()
        at, counts = self._ecc.get(card.address, (float("-inf"), ()))
        if now - at < ECC_SECONDS:
            return counts
        errors = list(self._block_errors(f"{card.device}/ras"))
        totals = [
            (error, "total", sum(count for name, _, count in errors if name == error))
            for error in dict.fromkeys(error for error, _, _ in errors)
        ]
        counts = tuple(
            EccCount(error=error, scope="volatile", location=location, errors_total=count)
            for error, location, count in (*totals, *errors)
        )
        self._ecc[card.address] = now, counts
        return counts

    def _block_errors(self, folder: str) -> Iterator[tuple[str, str, int]]:
        """Yield (error, location, count) for every hardware block that counts errors."""
        names = list_folder(folder)
        for name in () if isinstance(names, Unreadable) else names:
            block = name.removesuffix("_err_count")
            counts = (
                _ERRORS.findall(self._read_stripped(f"{folder}/{name}")) if block != name else []
            )
            for error, words in _ERROR_KINDS.items():
                if matching := [int(count) for word, count in counts if word in words]:
                    yield error, _LOCATIONS.get(block, block), sum(matching)

    def _highest_clock(self, path: str) -> float | None:
        """Return the highest clock level in hertz, from lines like ``1: 2100Mhz *``."""
        text = self._read(path)
        levels = [] if isinstance(text, Unreadable) else _LEVEL.findall(text)
        return max(map(float, levels)) * 1e6 if levels else None

    def _read_stripped(self, path: str) -> str:
        text = self._read(path)
        return "" if isinstance(text, Unreadable) else text.strip()


def _clock(clocks: Mapping[str, str], label: str, quiet: SysfsFieldReader) -> float | None:
    return quiet.hertz("", f"{clocks[label]}_input") if label in clocks else None


def _margins(sensors: Mapping[str, str], quiet: SysfsFieldReader) -> dict[str, float]:
    """Return each sensor's distance to its critical temperature."""
    margins = {}
    for label, sensor in sensors.items():
        celsius = quiet.celsius("", f"{sensor}_input")
        critical = quiet.celsius("", f"{sensor}_crit")
        if celsius is not None and critical is not None:
            margins[label] = critical - celsius
    return margins
