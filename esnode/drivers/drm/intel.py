"""Intel GPUs, read from the sysfs files of i915 and xe.

Utilization and memory use are summed from per-process fdinfo (`clients`); draw is derived from the
energy counter. Source: kernel documentation, ABI/testing/sysfs-driver-intel-i915-hwmon and
-xe-hwmon, gpu/xe.

i915 and xe are Intel's two kernel drivers. A card has one or more *tiles* (dies), and a tile has
one or more *GTs* (groups of engines with their own clock). A `SysfsFieldReader` named `quiet` reads
optional values, whose absence needs no reason.
"""

import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds
from esnode.drivers.drm.cards import Card, joined_id, list_cards, numa_node
from esnode.drivers.drm.clients import DrmClient, DrmClients, busiest_ratio
from esnode.drivers.drm.fields import SysfsFieldReader, hwmon_folder, labelled, with_absence_reasons
from esnode.drivers.drm.highest_limits import HighestLimits
from esnode.drivers.drm.vendor import Cap
from esnode.drivers.files import ReadFile, Unreadable, list_folder, read_text
from esnode.drivers.pci import read_link
from esnode.model.readings.gpu import GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.gpu_detail import GpuInstance
from esnode.model.readings.host import Absence

DRAW_SECONDS = 0.1
"""Minimum interval for deriving draw, because the energy counter advances in steps."""

INTEGRATED = "0000:00:02.0"
"""Fixed PCI address of Intel integrated graphics."""

_REASONS = (
    ("sw_power_cap", ("pl1", "pl2", "pl4")),
    ("sw_thermal_slowdown", ("thermal", "soc_thermal", "mem_thermal", "vr_thermal", "ratl")),
    ("hw_thermal_slowdown", ("prochot", "vr_thermalert")),
    ("hw_power_brake_slowdown", ("vr_tdc",)),
)
"""Intel throttle reasons, mapped to the NVML names used in all readings."""

_LIMIT_FILES = {
    "power1_max": "power1_rated_max",
    "power2_max": "power2_rated_max",
    "power1_cap": "power1_cap_max",
    "power2_cap": "power2_cap_max",
}
"""Each limit, and the file of its rated value, which most cards lack or report as 0.

Channel 1 is the card, and 2 the package. `max` is the sustained limit. `cap` is the burst limit,
the only one of B-series cards. `power1_crit` is a protection threshold, and is never written.
"""

_RENDER_ENGINES = ("rcs", "render")


class _EnergySample(NamedTuple):
    at_seconds: float
    joules: float
    watts: float | None
    """The mean draw since the previous sample."""


def _is_computing(client: DrmClient) -> bool:
    """Whether a client holds memory and has never drawn. Desktops open every card that they see."""
    has_drawn = any(client.engines.get(name, (0.0, 0.0))[0] for name in _RENDER_ENGINES)
    return client.memory_used_bytes > 0 and not has_drawn


class Intel:
    """Reads i915 and xe sysfs attributes."""

    name = "intel"
    drivers = frozenset({"i915", "xe"})

    def __init__(
        self,
        *,
        procfs: Path = Path("/proc"),
        read: ReadFile = read_text,
        clock: Callable[[], float] = monotonic_seconds,
        memory: Path | None = None,
    ) -> None:
        """`memory` is a directory for the highest limit seen on each card."""
        self._highest_limits = HighestLimits(memory)
        self._procfs = procfs
        self._read = read
        self._clock = clock
        self._clients = DrmClients(procfs, read, clock)
        self._lock = threading.Lock()
        self._runtime_ids: dict[str, tuple[str, ...]] = {}
        self._energy: dict[str, _EnergySample] = {}
        """By PCI address."""
        self._users: dict[str, tuple[DrmClient, ...]] = {}
        """Clients at the previous reading, by PCI address."""

    def is_integrated(self, card: Card) -> bool:
        """Whether the GPU is integrated, judging by its PCI address."""
        return card.address == INTEGRATED

    def identify(self, card: Card, index: int) -> GpuIdentity:
        """Identify the card by PCI address; these drivers expose no serial number."""
        self._runtime_ids[card.address] = self._level_zero_ids(card)
        return GpuIdentity(
            uuid=card.uuid,
            index=index,
            name=f"Intel GPU {card.pci_id.lower()}",
            vendor="intel",
            pci_bus_id=card.address,
            numa_node=numa_node(card, self._read),
            pci_device_id=joined_id(card.pci_id),
            pci_subsystem_id=joined_id(card.subsystem_id),
        )

    def _level_zero_ids(self, card: Card) -> tuple[str, ...]:
        """Return the card's position among the discrete Intel cards, in PCI order."""
        cards = list_cards(Path(card.card).parents[2], self._read)
        if isinstance(cards, Unreadable):
            return ()
        discrete = (
            other
            for other in cards
            if other.driver in self.drivers and not self.is_integrated(other)
        )
        return (str(sum(other.address < card.address for other in discrete)),)

    def read(self, card: Card, gpu: GpuIdentity) -> GpuReading:
        """Read the card's inexpensive metrics."""
        fields = SysfsFieldReader(self._read)
        tiles = [f"{card.device}/{name}" for name in self._names(card.device, "tile")]
        sizes = [
            fields.count("memory_total_bytes", f"{tile}/physical_vram_size_bytes") for tile in tiles
        ]
        total = sum(size for size in sizes if size is not None) or None
        generation, width = read_link(Path(card.device), "current")
        generation_max, width_max = read_link(Path(card.device), "max")
        clocks = self._clock_folders(card)
        reading = GpuReading(
            identity=gpu,
            runtime_ids=self._runtime_ids.get(card.address, ()),
            memory_total_bytes=total,
            clock_graphics_hertz=self._highest(clocks, "act_freq", "rps_act_freq_mhz"),
            clock_graphics_max_hertz=self._highest(clocks, "rp0_freq", "rps_RP0_freq_mhz"),
            throttle_reasons=self._throttle(clocks, fields),
            pcie_link_generation=generation,
            pcie_link_generation_max=generation_max,
            pcie_link_width=width,
            pcie_link_width_max=width_max,
        )
        reading = self._with_sensors(card, self._with_clients(card, reading, fields), fields)
        return with_absence_reasons(reading, fields.absent, f"not exposed by {card.driver}")

    def read_instances(self, card: Card) -> tuple[GpuInstance, ...] | Absence | None:
        """Return an absence: these drivers expose partitions as separate cards."""
        return Absence(what="instances", reason=f"not exposed in sysfs by {card.driver}")

    def read_cap(self, card: Card) -> Cap | Absence:
        """Read the first of `_LIMIT_FILES` that has a known maximum. A limit of 0 is disabled."""
        folder = hwmon_folder(card.device, self._read, card.driver)
        if folder is None:
            return Absence(what="power_limit", reason=f"{card.device}/hwmon holds no sensors")
        disabled = None
        unreadable = None
        for name, rated_name in _LIMIT_FILES.items():
            path = f"{folder}/{name}"
            fields = SysfsFieldReader(self._read)
            watts = fields.watts("power_limit", path)
            rated = None if watts is None else fields.watts("power_limit", f"{folder}/{rated_name}")
            if fields.passing:
                return fields.passing
            if watts is None:
                if os.path.exists(path):
                    unreadable = unreadable or fields.absent[0]
                continue
            cap = Cap(
                path=path,
                watts=watts or None,
                minimum_watts=0.0,
                maximum_watts=rated or self._highest_limits.update(card, path, watts),
                default_watts=rated or None,
            )
            if cap.maximum_watts:
                return cap
            disabled = disabled or cap
        reason = f"{folder} has none of {', '.join(_LIMIT_FILES)}; a newer kernel may add one"
        return disabled or unreadable or Absence(what="power_limit", reason=reason)

    def read_draw(self, card: Card) -> float | None:
        """Return the average draw since the previous call; None on the first."""
        return self._draw(card, SysfsFieldReader(self._read))[1]

    def _draw(self, card: Card, fields: SysfsFieldReader) -> tuple[float | None, float | None]:
        """Return (total joules, watts)."""
        folder = hwmon_folder(card.device, self._read, card.driver)
        if folder is None:
            fields.mark_absent("energy_joules_total", f"{card.device}/hwmon holds no sensors")
            return None, None
        # Under xe, Max and Flex cards have only the package's channel.
        counters = [name for name in self._names(folder, "energy") if name.endswith("_input")]
        counter = min(counters, default="energy1_input")
        microjoules = fields.count("energy_joules_total", f"{folder}/{counter}")
        if microjoules is None:
            return None, None
        joules = microjoules / 1e6
        now = self._clock()
        with self._lock:
            before = self._energy.get(card.address)
            if before is None or joules < before.joules:
                self._energy[card.address] = _EnergySample(now, joules, None)
            elif now - before.at_seconds >= DRAW_SECONDS:
                watts = (joules - before.joules) / (now - before.at_seconds)
                self._energy[card.address] = _EnergySample(now, joules, watts or None)
            return joules, self._energy[card.address].watts

    def _with_sensors(
        self, card: Card, reading: GpuReading, fields: SysfsFieldReader
    ) -> GpuReading:
        """Add the energy, the draw, the power limits and the temperatures from hwmon."""
        joules, watts = self._draw(card, fields)
        if joules is not None and watts is None:
            fields.mark_absent("power_average_watts", "requires two readings", is_passing=True)
        cap = self.read_cap(card)
        if isinstance(cap, Absence):
            fields.leave_out_cap(cap)
            cap = Cap(path="", watts=None, minimum_watts=None, maximum_watts=None)
        folder = hwmon_folder(card.device, self._read, card.driver)
        sensors = {} if folder is None else labelled(folder, "temp", self._read)
        core = sensors.get("pkg") or (folder and f"{folder}/temp1")
        # A reader of its own, so that these optional files are not reported as absent.
        quiet = SysfsFieldReader(self._read)
        return replace(
            reading,
            energy_joules_total=joules,
            power_average_watts=watts,
            power_limit_requested_watts=cap.watts,
            power_limit_enforced_watts=cap.watts,
            power_limit_min_watts=cap.minimum_watts,
            power_limit_max_watts=cap.maximum_watts,
            power_limit_default_watts=cap.default_watts,
            temperature_celsius=(
                fields.celsius("temperature_celsius", f"{core}_input") if core else None
            ),
            slowdown_celsius=quiet.celsius("", f"{core}_max") if core else None,
            shutdown_celsius=quiet.celsius("", f"{core}_crit") if core else None,
            memory_temperature_celsius=(
                quiet.celsius("", f"{sensors['vram']}_input") if "vram" in sensors else None
            ),
        )

    def _with_clients(
        self, card: Card, reading: GpuReading, fields: SysfsFieldReader
    ) -> GpuReading:
        """Add utilization, memory use and processes from DRM clients."""
        clients = self._clients.of(card.address)
        if isinstance(clients, Unreadable):
            for what in ("utilization_ratio", "memory_used_bytes", "processes"):
                fields.mark_absent(what, clients.reason)
            return reading
        with self._lock:
            previous_clients = self._users.get(card.address)
            self._users[card.address] = clients
        if previous_clients is None:
            fields.mark_absent("utilization_ratio", "requires two readings")
        memory_bytes_by_pid: dict[int, int] = {}
        for client in clients:
            memory_bytes_by_pid[client.pid] = (
                memory_bytes_by_pid.get(client.pid, 0) + client.memory_used_bytes
            )
        computing_pids = {client.pid for client in clients if _is_computing(client)}
        return replace(
            reading,
            utilization_ratio=None
            if previous_clients is None
            else busiest_ratio(previous_clients, clients),
            memory_used_bytes=None
            if reading.memory_total_bytes is None
            else sum(memory_bytes_by_pid.values()),
            processes=tuple(
                GpuProcess(
                    pid=pid,
                    kind="compute" if pid in computing_pids else "graphics",
                    name=self._process(pid),
                    memory_used_bytes=memory_bytes_by_pid[pid],
                )
                for pid in sorted(memory_bytes_by_pid)
            ),
        )

    def _process(self, pid: int) -> str | None:
        name = self._read(f"{self._procfs}/{pid}/comm")
        return None if isinstance(name, Unreadable) else name.strip() or None

    def _names(self, folder: str, prefix: str) -> list[str]:
        names = list_folder(folder)
        if isinstance(names, Unreadable):
            return []
        return [name for name in names if name.startswith(prefix)]

    def _clock_folders(self, card: Card) -> list[str]:
        """Return the frequency directory of each GT."""
        folders = [f"{card.card}/gt/{name}" for name in self._names(f"{card.card}/gt", "gt")]
        for tile in self._names(card.device, "tile"):
            folder = f"{card.device}/{tile}"
            folders += [f"{folder}/{name}/freq0" for name in self._names(folder, "gt")]
        return folders

    def _highest(self, folders: list[str], *names: str) -> float | None:
        """Return the highest frequency in hertz in any of these files, which hold megahertz."""
        quiet = SysfsFieldReader(self._read)
        values = [quiet.count("", f"{folder}/{name}") for folder in folders for name in names]
        return max((mhz * 1e6 for mhz in values if mhz is not None), default=None)

    def _throttle(self, folders: list[str], fields: SysfsFieldReader) -> tuple[str, ...] | None:
        """Return the active throttle reasons of all GTs. i915 and xe name the files differently."""
        # A reader of its own, because most of the files that are tried do not exist.
        quiet = SysfsFieldReader(self._read)
        active: set[str] = set()
        is_reported = False
        for folder in folders:
            for prefix in (f"{folder}/throttle_reason_", f"{folder}/throttle/reason_"):
                for reason, words in _REASONS:
                    values = [quiet.count("", f"{prefix}{word}") for word in words]
                    is_reported = is_reported or any(value is not None for value in values)
                    if any(values):
                        active.add(reason)
        if not is_reported:
            fields.mark_absent("throttle_reasons", "not exposed by the driver")
            return None
        return tuple(reason for reason, _ in _REASONS if reason in active)
