"""Reads kernel files and program output as they are, before esnode interprets them.

These are the `raw/` files of a diagnostics bundle. With them, a developer can reproduce a wrong
reading from hardware that they do not have.
"""

import contextlib
import os
import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from cluster.base import system
from esnode.base.clock import monotonic_seconds
from esnode.config import Config
from esnode.drivers.calls import DeviceCalls
from esnode.drivers.ipmi import DCMI_COMMAND, SENSORS_COMMAND, ProcessOutcome, ProcessRunner
from esnode.drivers.ipmi_supplies import SUPPLIES_COMMAND
from esnode.telemetry.collectors.sensor_records import DUMP_DEADLINES, SensorRecords

Source = Callable[[], object]

DEADLINE_SECONDS = 60.0
FILE_BYTES_MAX = 64 << 10
LOG_BYTES_MAX = 16 << 20
LOG_LINES_MAX = 2000
_CARD_FILES = ("*", "ras/*", "power/*", "tile*/*", "hwmon/*/*")
SYSFS_FILES = {
    "hwmon": (
        r"name|(power|energy|temp|fan|in|curr)\d+_(?!serial).*",
        ("class/hwmon/*/*", "class/hwmon/*/device/*"),
    ),
    "powercap": (r"name|enabled|.*energy.*|constraint_.*", ("class/powercap/*/*",)),
    "drm": (
        r"vendor|device|uevent|product_name|gpu_metrics|.*_busy_percent|mem_info_.*|.*_partition"
        r"|.*_err_count|runtime_status|enabled|physical_vram_size_bytes|name"
        r"|(power|energy|temp)\d.*",
        (
            "class/drm/card*/card*/enabled",
            *(f"class/drm/card*/device/{files}" for files in _CARD_FILES),
        ),
    ),
    "dmi": (r"sys_vendor|product_name|bios_version", ("class/dmi/id/*",)),
}
"""For each group, the allowed file names and where to look for them."""
NVIDIA_SMI = ("nvidia-smi", "-q")
_PRIVATE_LINE = re.compile(
    r"^ +(Name|Process ID|[^:\n]*(Serial|PDI|GUID|Licens)[^:\n]*?) *:.*\n", re.MULTILINE
)
"""Lines that are removed from the output of `nvidia-smi -q`: serials, licences, and the names and
IDs of processes. Of each process, only the type and the GPU memory remain.
"""
_HARDWARE_LINE = re.compile(
    r"NVRM|nvidia[-_](nvswitch|nvlink)|amdgpu|\b(i915|xe|pcieport|mlx5_core) [0-9a-f]{4}:"
    r"|habanalabs|\bmce:|Hardware Error|EDAC|AER:|GHES|SError|nvme nvme|md/raid|power_meter"
)
"""Matches the kernel log lines of GPU, PCIe, network, memory and disk drivers."""


def read_raw_sources(config: Config) -> dict[str, object]:
    """Return the content of each archive file. A failed or hung source yields its error."""
    sources: dict[str, Source] = {
        f"raw/{group}.json": partial(_read_tree, Path(config.sysfs_path), *where)
        for group, where in SYSFS_FILES.items()
    }
    sources["raw/mdstat.txt"] = partial(_read_file, Path(config.procfs_path, "mdstat"))
    sources["raw/kernel.txt"] = partial(_read_kernel_log, config.kernel_log_path)
    if config.enable_gpu and config.hardware == "auto":
        sources["raw/nvidia-smi.txt"] = lambda: _PRIVATE_LINE.sub("", _run(NVIDIA_SMI))
    if config.enable_ipmi:
        sources["raw/ipmitool.txt"] = partial(read_bmc, ProcessRunner())
    return {
        name: f"unavailable: {result}\n" if isinstance(result, Exception) else result
        for name, result in DeviceCalls(DEADLINE_SECONDS + 5).run(sources).items()
    }


def _read_tree(root: Path, names: str, patterns: tuple[str, ...]) -> dict[str, str]:
    return {
        str(path.relative_to(root)): _read_file(path).rstrip("\n")
        for pattern in patterns
        for path in sorted(root.glob(pattern))
        if re.fullmatch(names, path.name) and path.is_file()
    }


def _read_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX)
    except OSError as error:
        return f"unavailable: {error.strerror}\n"
    return data.hex() if path.name == "gpu_metrics" else data.decode(errors="backslashreplace")


def _read_kernel_log(path: str) -> str:
    """Return the lines of hardware drivers, including lines that esnode does not recognize."""
    data = bytearray()
    with open(os.open(path, os.O_RDONLY | system.NONBLOCK), "rb", buffering=0) as log:
        if os.fstat(log.fileno()).st_size > LOG_BYTES_MAX:
            log.seek(-LOG_BYTES_MAX, os.SEEK_END)
        with contextlib.suppress(BrokenPipeError):  # the kernel overwrote the next record
            while len(data) < LOG_BYTES_MAX and (chunk := log.read(FILE_BYTES_MAX)):
                data += chunk
    lines = data.decode(errors="backslashreplace").splitlines(keepends=True)
    return "".join([line for line in lines if _HARDWARE_LINE.search(line)][-LOG_LINES_MAX:])


def read_bmc(run: Callable[[Sequence[str], float], ProcessOutcome]) -> str:
    """Query the BMC as the agent does, fetching its sensor records only once."""
    transcripts = []

    def run_ipmitool(words: Sequence[str], seconds: float) -> tuple[ProcessOutcome, str]:
        command = ("ipmitool", *words)
        outcome = run(command, seconds)
        transcripts.append(_transcript(command, outcome))
        return outcome, "failed" if outcome.is_overdue or outcome.exit_status else ""

    listings = (SUPPLIES_COMMAND, SENSORS_COMMAND)
    # Divide the deadline among the power reading, the dump of the sensor records and the listings.
    seconds = DEADLINE_SECONDS / (1 + DUMP_DEADLINES + len(listings))
    run_ipmitool(DCMI_COMMAND, seconds)
    records = SensorRecords(run_ipmitool, seconds, monotonic_seconds)
    records.refresh()
    for listing in listings:
        records.run(listing)
    return "".join(transcripts)


def _run(command: Sequence[str]) -> str:
    return _transcript(command, ProcessRunner()(command, DEADLINE_SECONDS))


def _transcript(command: Sequence[str], outcome: ProcessOutcome) -> str:
    status = "timed out" if outcome.is_overdue else f"exit status {outcome.exit_status}"
    return f"$ {' '.join(command)}  # {status}\n{outcome.output}{outcome.errors}\n"
