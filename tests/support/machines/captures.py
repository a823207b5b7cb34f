"""Loads a machine from `nvidia-smi -q [-x]` or from `esnode diagnostics --bundle`."""

import functools
import gzip
import json
import os
import tarfile
from dataclasses import dataclass, field
from pathlib import Path

from tests.conftest import SHARED_FIXTURES
from tests.support.builders.host_trees import write_tree
from tests.support.fakes.nvml_library.library import NvmlLibrary, Value, uuid_of
from tests.support.machines import nvidia_smi

OWN = sorted(Path(__file__).with_name("own").iterdir())
RECORDED = sorted(
    path
    for folder in (SHARED_FIXTURES / "machines", *os.environ.get("MACHINES", "").split(os.pathsep))
    if folder
    for path in Path(folder).glob("*.gz")
)
"""The recorded machines. The variable `MACHINES` names more folders with bundles or captures."""

FUNCTIONS_SINCE = {
    418: ("SystemGetCudaDriverVersion_v2", "DeviceGetFanSpeed_v2"),
    450: (
        "DeviceGetArchitecture", "DeviceGetMigMode", "DeviceGetMaxMigDeviceCount",
        "DeviceGetRemappedRows", "DeviceGetMemoryAffinity", "EventSetWait_v2",
    ),
    460: (
        "DeviceGetComputeRunningProcesses_v2", "DeviceGetGraphicsRunningProcesses_v2",
        "DeviceGetRowRemapperHistogram",
    ),
    470: ("DeviceGetNvLinkRemoteDeviceType",),
    510: (
        "DeviceGetComputeRunningProcesses_v3", "DeviceGetGraphicsRunningProcesses_v3",
        "DeviceGetMemoryInfo_v2", "DeviceGetNumFans",
    ),
    520: ("GpmQueryDeviceSupport", "GpmSampleAlloc", "GpmSampleGet", "GpmMetricsGet"),
    525: ("DeviceGetGpuFabricInfo",),
    535: ("DeviceGetCurrentClocksEventReasons", "DeviceGetSupportedClocksEventReasons"),
    550: ("DeviceGetGpuFabricInfoV", "DeviceGetSramEccErrorStatus"),
    555: ("DeviceGetDriverModel_v2",),
    565: ("DeviceGetTemperatureV",),
    570: ("DeviceGetMarginTemperature",),
    580: ("DeviceGetRepairStatus",),
    590: ("DeviceGetUnrepairableMemoryFlag_v1",),
}  # fmt: skip
"""The driver branch that introduced each NVML function."""


@dataclass(kw_only=True)
class Machine:
    """One host's GPUs, as its drivers present them."""

    driver_version: str = "580.95.05"
    gpus: list[dict[str, Value]] = field(default_factory=list)
    """NVIDIA's cards, as values of the NVML library."""
    removed_functions: set[str] = field(default_factory=set)
    files: dict[str, str | bytes] = field(default_factory=dict)
    """The files below `sys/` and `proc/`."""

    @property
    def missing_functions(self) -> set[str]:
        branch = int(self.driver_version.partition(".")[0])
        return self.removed_functions | {
            f"nvml{name}"
            for since, names in FUNCTIONS_SINCE.items()
            if since > branch
            for name in names
        }

    def install(self, folder: Path) -> NvmlLibrary:
        """Write the NVML library, `sys` and `proc` into a folder."""
        write_tree(folder, self.files)
        for name in ("sys/class", "proc"):
            (folder / name).mkdir(parents=True, exist_ok=True)
        library = NvmlLibrary(folder, gpu_count=0)
        library.start_blank(self.driver_version, self.missing_functions)
        for index, gpu in enumerate(self.gpus):
            identity = {"uuid": uuid_of(index), "pci_bus_id": f"00000000:{index + 1:02X}:00.0"}
            library.change(gpu | identity | {"utilization_period": 167_000}, gpu=index)
            names = {key[5:]: name for key, name in gpu.items() if key.startswith("comm.")}
            write_tree(folder, {f"proc/{pid}/comm": f"{name}\n" for pid, name in names.items()})
        library.bind(*range(len(self.gpus)))
        return library


def name_of(path: Path) -> str:
    return path.name.partition(".")[0]


def load(path: Path) -> Machine:
    """Return a machine that the caller may change."""
    if path.name.endswith(".tar.gz"):
        return _load_bundle(path)
    version, gpus = _parse(path)
    return Machine(driver_version=version, gpus=[dict(gpu) for gpu in gpus])


@functools.cache
def _parse(path: Path) -> tuple[str, list[dict[str, Value]]]:
    data = path.read_bytes()
    return nvidia_smi.parse((gzip.decompress(data) if path.suffix == ".gz" else data).decode())


def _load_bundle(path: Path) -> Machine:
    with tarfile.open(path) as archive:
        raw = {Path(member.name).name: archive.extractfile(member).read() for member in archive}
    machine = Machine()
    if b"Driver Version" in raw.get("nvidia-smi.txt", b""):
        machine.driver_version, machine.gpus = nvidia_smi.parse(raw["nvidia-smi.txt"].decode())
    for name, text in json.loads(raw["drm.json"]).items():
        if not text.startswith("unavailable: "):
            is_binary = name.endswith("gpu_metrics")
            machine.files[f"sys/{name}"] = bytes.fromhex(text) if is_binary else f"{text}\n"
    return machine
