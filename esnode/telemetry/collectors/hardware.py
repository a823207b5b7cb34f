"""EDAC, NVMe, PCIe AER and hwmon collector. Polled slowly: many sensors are on a 100 kHz bus.

Sources: kernel documentation, admin-guide/ras, PCI/pcieaer-howto, hwmon/sysfs-interface.

EDAC is the kernel's reporting of memory errors, AER is PCIe's Advanced Error Reporting, and hwmon
is the kernel's interface for sensors. Each reader appends the reasons for missing values to
`absent`.
"""

import os
import re
from collections.abc import Callable

from esnode.drivers.files import (
    ReadFile,
    Unreadable,
    list_folder,
    parse_count,
    read_number,
    read_text,
)
from esnode.drivers.hwmon import list_chips, read_fans, read_temperatures
from esnode.drivers.nvme import NvmeDrives
from esnode.model.readings.hardware import (
    FanReading,
    HardwareReading,
    KernelReading,
    MemoryErrorsReading,
    NvmeReading,
    PcieErrorsReading,
)
from esnode.model.readings.host import Absence, TemperatureReading
from esnode.telemetry.collectors.root import HostRoot, require_sysfs

_CONTROLLER = re.compile(r"mc(\d{1,5})")
_PLACE = re.compile(r"(?:csrow|dimm|rank)\d{1,5}")
"""A directory for one part of a controller's memory: a chip-select row, a DIMM or a rank."""
_NVME = re.compile(r"nvme\d{1,5}")
_CLASSES = {"0x01": "storage", "0x02": "network", "0x06": "bridge"}
"""Device kind by PCI class. GPUs are covered by their own drivers."""
_AER_TOTAL = re.compile(r"^TOTAL_ERR_(?:COR|NONFATAL|FATAL) (\d{1,20})$", re.MULTILINE)


class HardwareCollector:
    """Reads hardware error counters and sensors."""

    name = "hardware"

    def __init__(
        self,
        root: HostRoot,
        *,
        read: ReadFile = read_text,
        skipped_chips: frozenset[str] = frozenset(),
        nvme: NvmeDrives | None = None,
    ) -> None:
        self._root = root
        self._skipped_chips = skipped_chips
        self._read_file = read
        self._nvme = nvme or NvmeDrives()

    def read(self) -> HardwareReading:
        """Read all hardware; missing components are reported in `absent`.

        Raises:
            CollectFailed: there is no sysfs.
        """
        require_sysfs(self._root)
        absent: list[Absence] = []
        errors = self._read_memory_errors(absent)
        drives = self._read_drives(absent)
        pcie = self._read_pcie(absent)
        chips, temperatures, fans = self._read_sensors(absent)
        taint = read_number(self._root.proc("sys/kernel/tainted"), parse_count, self._read_file)
        if isinstance(taint, Unreadable):
            absent.append(Absence(what="taint", reason=taint.reason))
        return HardwareReading(
            memory_errors=errors,
            drives=drives,
            pcie=pcie,
            chips=chips,
            temperatures=temperatures,
            fans=fans,
            kernel=self._read_kernel(),
            taint_bits=None if isinstance(taint, Unreadable) else taint,
            absent=tuple(absent),
        )

    def _read_kernel(self) -> KernelReading:
        """Read the uname(2) fields from the host's /proc."""
        hostname, domain, release, version = (
            self._text(self._root.proc(f"sys/kernel/{name}"))
            for name in ("hostname", "domainname", "osrelease", "version")
        )
        return KernelReading(
            hostname=hostname,
            domain=domain,
            release=release,
            version=version,
            machine=os.uname().machine,
        )

    def _read_memory_errors(self, absent: list[Absence]) -> tuple[MemoryErrorsReading, ...]:
        """Read the EDAC counters of each controller, and of its rows and DIMMs."""
        base = self._root.sys("devices/system/edac/mc")
        names = list_folder(base)
        entries = () if isinstance(names, Unreadable) else names
        controllers = [match for name in entries if (match := _CONTROLLER.fullmatch(name))]
        if not controllers:
            reason = (
                "no EDAC memory controller found: load the EDAC driver for this CPU (i10nm_edac, "
                "skx_edac, amd64_edac ...); normal without ECC memory and in virtual machines"
            )
            absent.append(Absence(what="memory_errors", reason=reason))
        readings: list[MemoryErrorsReading] = []
        for match in controllers:
            folder = f"{base}/{match[0]}"
            number = match[1]
            # `ce` and `ue` are corrected and uncorrected errors. The `noinfo` files count the
            # errors whose DIMM is unknown.
            readings.append(self._count_errors(folder, number, "", ("ce_count", "ue_count")))
            unplaced = ("ce_noinfo_count", "ue_noinfo_count")
            readings.append(self._count_errors(folder, number, "unknown", unplaced))
            places = list_folder(folder)
            for place in () if isinstance(places, Unreadable) else places:
                if _PLACE.fullmatch(place):
                    is_row = place.startswith("csrow")
                    files = (
                        ("ce_count", "ue_count") if is_row else ("dimm_ce_count", "dimm_ue_count")
                    )
                    readings.append(self._count_errors(f"{folder}/{place}", number, place, files))
        return tuple(
            reading
            for reading in readings
            if (reading.corrected_errors_total, reading.uncorrected_errors_total) != (None, None)
        )

    def _count_errors(
        self, folder: str, controller: str, place: str, files: tuple[str, str]
    ) -> MemoryErrorsReading:
        counts = [read_number(f"{folder}/{name}", parse_count, self._read_file) for name in files]
        corrected, uncorrected = (
            None if isinstance(count, Unreadable) else count for count in counts
        )
        has_label = place.startswith(("dimm", "rank"))
        return MemoryErrorsReading(
            controller=controller,
            place=place,
            label=self._text(f"{folder}/dimm_label") if has_label else "",
            corrected_errors_total=corrected,
            uncorrected_errors_total=uncorrected,
        )

    def _read_drives(self, absent: list[Absence]) -> tuple[NvmeReading, ...]:
        """Read each NVMe drive's identity, and its SMART data where that is permitted."""
        base = self._root.sys("class/nvme")
        listed = list_folder(base)
        names = () if isinstance(listed, Unreadable) else tuple(filter(_NVME.fullmatch, listed))
        if not names:
            absent.append(Absence(what="drives", reason=f"no NVMe drive: {base} lists none"))
            return ()
        health_by_drive = self._nvme.read(
            {name: self._root.within(f"/dev/{name}") for name in names}
        )

        # In place of a drive's health, the reader returns a string that says why it has none.
        errors = {
            name: result for name, result in health_by_drive.items() if isinstance(result, str)
        }
        # An error that all drives share is reported once.
        if len(errors) == len(names) and len(set(errors.values())) == 1:
            absent.append(Absence(what="drive_wear", reason=errors[names[0]]))
        else:
            absent.extend(
                Absence(what=f"drive_wear:{drive}", reason=reason)
                for drive, reason in errors.items()
            )
        return tuple(
            NvmeReading(
                device=name,
                model=self._text(f"{base}/{name}/model"),
                serial=self._text(f"{base}/{name}/serial"),
                firmware=self._text(f"{base}/{name}/firmware_rev"),
                state=self._text(f"{base}/{name}/state"),
                health=None if isinstance(health, str) else health,
            )
            for name, health in health_by_drive.items()
        )

    def _read_pcie(self, absent: list[Absence]) -> tuple[PcieErrorsReading, ...]:
        """Read the AER counters of storage devices, network cards and bridges."""
        base = self._root.sys("bus/pci/devices")
        names = list_folder(base)
        readings = []
        for device in () if isinstance(names, Unreadable) else names:
            kind = _CLASSES.get(self._text(f"{base}/{device}/class")[:4])
            if kind is None:
                continue
            counts = [
                self._section(f"{base}/{device}/aer_dev_{severity}", _parse_aer)
                for severity in ("correctable", "nonfatal", "fatal")
            ]
            # A server has about a hundred bridge ports; report only those with errors.
            if any(counts) or (kind != "bridge" and counts != [None, None, None]):
                corrected, nonfatal, fatal = counts
                readings.append(
                    PcieErrorsReading(
                        device=device,
                        kind=kind,
                        corrected_errors_total=corrected,
                        nonfatal_errors_total=nonfatal,
                        fatal_errors_total=fatal,
                    )
                )
        if not readings:
            reason = "no PCIe error counters: firmware handles AER, or the machine is virtual"
            absent.append(Absence(what="pcie_errors", reason=reason))
        return tuple(readings)

    def _read_sensors(
        self, absent: list[Absence]
    ) -> tuple[tuple[tuple[str, str], ...], tuple[TemperatureReading, ...], tuple[FanReading, ...]]:
        """Return the hwmon chips' names and drivers, their temperatures, and their fans."""
        listed = list_chips(os.fspath(self._root.sysfs), self._read_file)
        chips = () if isinstance(listed, Unreadable) else listed
        chips = tuple(chip for chip in chips if chip.driver not in self._skipped_chips)
        if not chips:
            reason = "no hwmon chip: load the board's sensor driver (normal in virtual machines)"
            absent.append(Absence(what="sensors", reason=reason))
            return (), (), ()
        temperatures: list[TemperatureReading] = []
        fans: list[FanReading] = []
        for chip in chips:
            chip_temperatures, absent_temperatures = read_temperatures(chip, self._read_file)
            chip_fans, absent_fans = read_fans(chip, self._read_file)
            temperatures.extend(chip_temperatures)
            fans.extend(chip_fans)
            absent.extend((*absent_temperatures, *absent_fans))
        names = tuple((chip.chip, chip.driver) for chip in chips)
        return names, tuple(temperatures), tuple(fans)

    def _text(self, path: str) -> str:
        text = self._read_file(path)
        return "" if isinstance(text, Unreadable) else " ".join(text.split())

    def _section(self, path: str, parse: Callable[[str], int | None]) -> int | None:
        text = self._read_file(path)
        return None if isinstance(text, Unreadable) else parse(text)


def _parse_aer(text: str) -> int | None:
    """Parse the total from an AER statistics file."""
    match = _AER_TOTAL.search(text)
    return parse_count(match[1]) if match else None
