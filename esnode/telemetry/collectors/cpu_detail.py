"""Per-CPU frequency, thermal throttling and run queue statistics.

Sources: kernel documentation, admin-guide/pm/cpufreq and scheduler/sched-stats (version 15 to 17);
arch/x86/kernel/cpu/mce/therm_throt.c.
"""

import re

from esnode.drivers.files import Unreadable, list_folder, parse_count, read_number, read_text
from esnode.model.readings.system import ProcessorReading, RunQueueReading
from esnode.telemetry.collectors.root import HostRoot

_CPU = re.compile(r"cpu(\d{1,5})")
_RUN_QUEUE = re.compile(r"^cpu(\d{1,5})((?: \d{1,20}){9})$", re.MULTILINE)
"""A CPU's line of `/proc/schedstat`. Its last three numbers are the ones that are used."""
_NANOSECONDS = 1e9


def read_processors(root: HostRoot) -> tuple[ProcessorReading, ...]:
    """Read every CPU in sysfs, in numerical order."""
    base = root.sys("devices/system/cpu")
    names = list_folder(base)
    numbers = [
        int(match[1])
        for name in (() if isinstance(names, Unreadable) else names)
        if (match := _CPU.fullmatch(name))
    ]
    return tuple(_read_processor(f"{base}/cpu{number}", number) for number in sorted(numbers))


def _read_processor(folder: str, number: int) -> ProcessorReading:
    # One failed listing is cheaper than a failed open per file; VMs have neither directory.
    has_cpufreq = not isinstance(list_folder(f"{folder}/cpufreq"), Unreadable)
    has_thermal_throttle = not isinstance(list_folder(f"{folder}/thermal_throttle"), Unreadable)

    def kilohertz(name: str) -> int | None:
        value = _count(f"{folder}/cpufreq/{name}") if has_cpufreq else None
        return None if value is None else value * 1000

    def throttles(name: str) -> int | None:
        return _count(f"{folder}/thermal_throttle/{name}") if has_thermal_throttle else None

    return ProcessorReading(
        cpu=number,
        package=_text(f"{folder}/topology/physical_package_id") if has_thermal_throttle else "",
        core=_text(f"{folder}/topology/core_id") if has_thermal_throttle else "",
        frequency_hertz=kilohertz("scaling_cur_freq"),
        frequency_min_hertz=kilohertz("scaling_min_freq"),
        frequency_max_hertz=kilohertz("scaling_max_freq"),
        core_throttles_total=throttles("core_throttle_count"),
        package_throttles_total=throttles("package_throttle_count"),
    )


def parse_run_queues(text: str) -> tuple[RunQueueReading, ...] | None:
    """Parse the per-CPU lines of `/proc/schedstat`; ``None`` if there are none."""
    queues = []
    for match in _RUN_QUEUE.finditer(text):
        running, waiting, timeslices = map(int, match[2].split()[6:])
        queues.append(
            RunQueueReading(
                cpu=int(match[1]),
                running_seconds_total=running / _NANOSECONDS,
                waiting_seconds_total=waiting / _NANOSECONDS,
                timeslices_total=timeslices,
            )
        )
    return tuple(queues) or None


def _count(path: str) -> int | None:
    value = read_number(path, parse_count, read_text)
    return None if isinstance(value, Unreadable) else value


def _text(path: str) -> str:
    text = read_text(path)
    return "" if isinstance(text, Unreadable) else text.strip()
