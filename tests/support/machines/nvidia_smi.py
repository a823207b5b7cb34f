"""Reads the output of `nvidia-smi -q`, as text or XML, into values of the tests' NVML library."""

import re
from collections.abc import Iterator
from xml.etree import ElementTree

from tests.support.fakes.nvml_library.library import Value

MIB = 1 << 20
NO_MEMORY = 2**64 - 1
FIRST_PID = 4_200_000
"""A PID above the kernel's highest, so that no host process is mistaken for a recorded one."""

Lines = list[tuple[str, str]]
"""Each leaf's path in lower case, with `_` for spaces, and its text."""

_POWER = "(gpu_)?power_readings/"
_LINK = "pci/(pci_)?gpu_link_info/"
_NUMBERS = {
    # The library's name: the path in either format, and NVML's units in one of nvidia-smi's.
    "minor_number": ("minor_number", 1),
    "persistence_mode": ("persistence_mode", 1),
    "driver_model": ("driver_model/current(_dm)?", 1),
    "mig_mode": ("mig_mode/current(_mig)?", 1),
    "ecc_mode": ("ecc_mode/current(_ecc)?", 1),
    "performance_state": ("performance_state", 1),
    "fan_speed.0": ("fan_speed", 1),
    "utilization_gpu": ("utilization/gpu(_util)?", 1),
    "utilization_memory": ("utilization/memory(_util)?", 1),
    "utilization_encoder": ("utilization/encoder(_util)?", 1),
    "utilization_decoder": ("utilization/decoder(_util)?", 1),
    **{
        f"memory_{part}": (f"fb_memory_usage/{part}", MIB)
        for part in ("total", "reserved", "used", "free")
    },
    "temperature.0": ("temperature/gpu_(current_)?temp", 1),
    "temperature_margin": ("temperature/gpu_(temp_tlimit|t.limit_temp)", 1),
    "temperature_threshold.0": ("temperature/gpu_(temp_max_threshold|shutdown_temp)", 1),
    "temperature_threshold.1": ("temperature/gpu_(temp_slow_threshold|slowdown_temp)", 1),
    "field.82": ("temperature/memory_(current_)?temp", 1),
    "power_usage": (_POWER + "(average_|instant(aneous)?_)?power_draw", 1000),
    "field.185": (_POWER + "average_power_draw", 1000),
    "field.186": (_POWER + "instant(aneous)?_power_draw", 1000),
    "field.185.1": ("module_power_readings/(average_)?power_draw", 1000),
    "field.190.1": ("module_power_readings/current_power_limit", 1000),
    "power_limit": (_POWER + "(requested_)?power_limit", 1000),
    "enforced_power_limit": (_POWER + "(current|enforced)_power_limit", 1000),
    **{
        f"power_limit_{bound}": (f"{_POWER}{bound}_power_limit", 1000)
        for bound in ("default", "min", "max")
    },
    **{
        f"{name}.{number}": (f"{group}/{clock}(_clock)?", 1)
        for name, group in (("clock", "clocks"), ("clock_max", "max_clocks"))
        for number, clock in enumerate(("graphics", "sm", "mem(ory)?", "video"))
    },
    "pcie_link_generation": (_LINK + "pcie_gen(eration)?/current(_link_gen)?", 1),
    "pcie_link_width": (_LINK + "link_widths?/current(_link_width)?", 1),
    "remapped_rows_corrected": ("remapped_rows/(remapped_row_corr|correctable_error)", 1),
    "remapped_rows_uncorrected": ("remapped_rows/(remapped_row_unc|uncorrectable_error)", 1),
    "remapped_rows_pending": ("remapped_rows/(remapped_row_)?pending", 1),
    "remapped_rows_failed": ("remapped_rows/(remapped_row_failure|remapping_failure_occurred)", 1),
    "field.29": ("retired_pages/(multiple_single_bit_retirement/retired_count|single_bit_ecc)", 1),
    "field.30": ("retired_pages/(double_bit_retirement/retired_count|double_bit_ecc)", 1),
    "fabric_state": ("fabric/state", 1),
    "field.230": ("gpu_recovery_action", 1),
    "sram_threshold_exceeded": ("ecc_errors/.*sram_threshold_exceeded", 1),
    "unrepairable_memory": ("ecc_errors/unrepairable_memory", 1),
    "channel_repair_pending": ("ecc_errors/channel_repair_pending", 1),
    "tpc_repair_pending": ("ecc_errors/tpc_repair_pending", 1),
}
_ECC = {
    f"ecc.{error}.{scope}": f"ecc_errors/{period}/({bits}_bit/total|[sd]ram_{kind}.*)"
    for error, (bits, kind) in enumerate((("single", "correctable"), ("double", "uncorrectable")))
    for scope, period in enumerate(("volatile", "aggregate"))
}
_THROTTLE_REASONS = (
    "(gpu_)?idle", "applications_clocks_setting", "sw_power_cap", "hw_slowdown", "sync_boost",
    "sw_thermal_slowdown", "hw_thermal_slowdown", "hw_power_brake_slowdown",
)  # fmt: skip
_WORDS = {
    "Enabled": 1, "Disabled": 0, "Yes": 1, "No": 0, "Active": 1, "Not Active": 0, "WDDM": 0,
    "TCC": 1, "Not Started": 1, "In Progress": 2, "Completed": 3, "None": 0, "Reset": 1,
}  # fmt: skip
_FABRIC_HEALTH = (
    "bandwidth", "route_recovery_in_progress", "route_unhealthy", "access_timeout_recovery",
)  # fmt: skip
"""The fabric's health fields, which have two bits each in NVML's health mask."""
_HEALTH_BITS = {"Degraded": 1, "True": 1, "Full": 2, "False": 2}
_ARCHITECTURES = ("Kepler", "Maxwell", "Pascal", "Volta", "Turing", "Ampere", "Ada", "Hopper")


def parse(output: str) -> tuple[str, list[dict[str, Value]]]:
    """Return the driver's version and each GPU's values. What is `N/A` has no entry."""
    version = re.search(r"(?:Driver Version +: |<driver_version>)([\d.]+)", output)
    assert version, f"not the output of nvidia-smi -q: {output[:200]!r}"
    if "<nvidia_smi_log>" in output:
        gpus = [list(_xml_lines(gpu)) for gpu in ElementTree.fromstring(output).findall("gpu")]
    else:
        gpus = [list(_text_lines(gpu)) for gpu in re.split(r"(?m)^GPU \S+\n", output)[1:]]
    return version[1], [_values(lines, FIRST_PID + 1000 * at) for at, lines in enumerate(gpus)]


def _xml_lines(element: ElementTree.Element, path: str = "") -> Iterator[tuple[str, str]]:
    for child in element:
        if len(child):
            yield from _xml_lines(child, f"{path}{child.tag}/")
        else:
            yield path + child.tag, (child.text or "").strip()


def _text_lines(text: str) -> Iterator[tuple[str, str]]:
    headings: dict[int, str] = {}
    for line in filter(str.strip, text.splitlines()):
        depth = len(line) - len(line.lstrip())
        name, colon, value = line.partition(" : ")
        name = name.strip().lower().replace(" ", "_")
        headings = {at: heading for at, heading in headings.items() if at < depth}
        if colon:
            yield "/".join((*headings.values(), name)), value.strip()
        else:
            headings[depth] = name


def _number(text: str) -> float | None:
    found = re.match(r"P?(-?[\d.]+)", text)
    return _WORDS.get(text, float(found[1]) if found else None)


def _values(lines: Lines, first_pid: int) -> dict[str, Value]:
    def texts(pattern: str) -> list[str]:
        return [text for path, text in lines if re.fullmatch(pattern, path)]

    def numbers(pattern: str) -> list[float]:
        return [number for number in map(_number, texts(pattern)) if number is not None]

    values: dict[str, Value] = {"name": texts("product_name")[0]}
    for name, (pattern, factor) in _NUMBERS.items():
        if found := numbers(pattern):
            values[name] = round(found[0] * factor)
    values |= {name: int(sum(found)) for name, path in _ECC.items() if (found := numbers(path))}
    reasons = [
        numbers(f"clocks_(event|throttle)_reasons/(clocks_(event|throttle)_reason_)?{reason}")
        for reason in _THROTTLE_REASONS
    ]
    if any(reasons):
        values["clocks_event_reasons"] = sum(any(on) << bit for bit, on in enumerate(reasons))
    for position, name in enumerate(_FABRIC_HEALTH):
        for text in texts(f"fabric/health/{name}"):
            bits = _HEALTH_BITS.get(text, 0) << 2 * position
            values["fabric_health"] = values.get("fabric_health", 0) | bits
    for device_id in texts("pci/(pci_)?device_id"):
        values["pci_device_id"] = int(device_id, 16)
    for architecture in texts("product_architecture"):
        older = (n for n, name in enumerate(_ARCHITECTURES, 2) if architecture.startswith(name))
        values["architecture"] = next(older, 10)
    return values | {"fans": int("fan_speed.0" in values)} | _processes(lines, first_pid)


def _processes(lines: Lines, first_pid: int) -> dict[str, Value]:
    """Return a GPU's lists of compute and graphics processes, as values of the stand-in NVML
    library.

    Each process's name is stored under the key `comm.PID`.
    """
    processes: list[dict[str, str]] = []
    for path, text in lines:
        if path.startswith("processes/"):
            field = path.rpartition("/")[2].removeprefix("process_").replace("_gpu", "")
            if field == "type":
                processes.append({})
            if processes:
                processes[-1][field] = text
    values: dict[str, Value] = {}
    counts = {"compute": 0, "graphics": 0}
    for pid, process in enumerate(processes, first_pid):
        mebibytes = _number(process.get("used_memory", ""))
        used_bytes = NO_MEMORY if mebibytes is None else round(mebibytes * MIB)
        for letter, kind in (("C", "compute"), ("G", "graphics")):
            if letter in process["type"]:
                values[f"{kind}_process.{counts[kind]}"] = f"{pid} {used_bytes}"
                counts[kind] += 1
        if name := process.get("name"):
            values[f"comm.{pid}"] = name.rpartition("/")[2][:15]
    return values
