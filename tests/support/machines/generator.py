"""Generates test machines by mixing recorded NVIDIA GPUs with fake AMD and Intel cards.

The cards get random missing values and errors.
"""

import errno
import random
from dataclasses import dataclass, field
from pathlib import Path

import pynvml

from tests.support.builders.drm_trees import MIB, write_amd, write_client, write_xe
from tests.support.builders.host_trees import write_tree
from tests.support.machines.captures import OWN, RECORDED, Machine, load
from tests.support.machines.expectations import SHOWN, is_healthy

NVML_ERRORS = sorted(
    {code for name, code in vars(pynvml).items() if name.startswith("NVML_ERROR_")}
    - {pynvml.NVML_ERROR_UNINITIALIZED, pynvml.NVML_ERROR_DRIVER_NOT_LOADED}
)
"""The NVML error codes that affect a single device.

The two excluded codes mean that the whole library is unusable.
"""
_GONE = (15, 16, 28)
"""Error codes that mean, from any function, that the whole device is gone."""
_FILE_ERRORS = (errno.EPERM, errno.EBUSY, errno.EIO, errno.ENODEV, errno.ETIMEDOUT)
_FUNCTIONS = sorted(
    {f"nvmlDeviceGet{name}" for _, _, names in SHOWN.values() for name in names}
    | {
        "nvmlDeviceGetPowerUsage", "nvmlDeviceGetCurrentClocksEventReasons", "nvmlDeviceGetNumFans",
        "nvmlDeviceGetComputeRunningProcesses_v3", "nvmlDeviceGetGraphicsRunningProcesses_v3",
        "nvmlDeviceGetPersistenceMode", "nvmlDeviceGetTotalEccErrors", "nvmlDeviceGetPciInfo_v3",
        "nvmlDeviceGetArchitecture", "nvmlDeviceGetName", "nvmlDeviceGetMigMode",
    }
)  # fmt: skip
_REMOVABLE = [name for name in _FUNCTIONS if "FanSpeed" not in name]
"""The functions that a generated NVML library may lack.

Those for fan speeds are always present, because a real library that can count fans can also read
their speed.
"""
_VALUE_GROUPS = (
    ("utilization_",), ("memory_",), ("temperature",), ("field.82",), ("fan",), ("clock",),
    ("power_usage", "field.18"), ("field.18",), ("power_limit", "enforced_"), ("enforced_",),
    ("power_limit_m",), ("power_limit_default",), ("performance_state",), ("ecc",),
    ("persistence",),
)  # fmt: skip
"""Groups of related values. A card lacks either all values of a group or none."""
_SENSOR_FILES = ("busy_percent", "_input", "gpu_metrics", "_cap", "_max", "_freq")


@dataclass(kw_only=True)
class Card:
    """The faults that are injected into one generated GPU."""

    failing: dict[str, int] = field(default_factory=dict)
    """Error codes by NVML function, or by file."""
    device_error: int | None = None
    """An error code that every call, or every sensor's file, returns."""
    device: Path | None = None
    """The sysfs directory of an AMD or Intel card."""
    is_suspended: bool = False
    has_work: bool = False

    def sensor_files(self) -> list[str]:
        return [str(path) for path in self.device.rglob("*") if path.name.endswith(_SENSOR_FILES)]


@dataclass(kw_only=True)
class GeneratedMachine:
    machine: Machine
    cards: list[Card]
    """The cards in order: NVIDIA's, AMD's, and then Intel's."""
    fails_from_start: bool

    @property
    def has_errors(self) -> bool:
        return any(card.failing or card.device_error for card in self.cards)

    @property
    def is_healthy(self) -> bool:
        return all(map(is_healthy, self.machine.gpus))


def generate(seed: int, folder: Path) -> GeneratedMachine:
    """Return a machine. The files of AMD's and Intel's cards are written below `folder`."""
    rng = random.Random(seed)
    nvidia_count, amd_count, intel_count = rng.choice(
        [(1, 0, 0)] * 3 + [(2, 0, 0), (3, 0, 0), (0, 1, 0), (0, 2, 0), (0, 0, 2), (1, 1, 1)]
    )
    sources = [load(rng.choice([*OWN, *RECORDED])) for _ in range(nvidia_count)]
    machine = Machine(gpus=[rng.choice(source.gpus) for source in sources])
    if sources:
        machine.driver_version = max(source.driver_version for source in sources)
        machine.removed_functions = set(rng.sample(_REMOVABLE, rng.choice((0, 0, 1, 3))))
    for index, gpu in enumerate(machine.gpus):
        _remove_values(rng, gpu)
        machine.gpus[index] = _with_own_pids(gpu, 100_000 * index)
    cards = [Card() for _ in machine.gpus]
    cards += [_amd_card(rng, folder, number) for number in range(amd_count)]
    cards += [_intel_card(rng, folder, 4 + number) for number in range(intel_count)]
    for card in cards:
        _add_errors(rng, card)
    return GeneratedMachine(machine=machine, cards=cards, fails_from_start=rng.random() < 0.4)


def _remove_values(rng: random.Random, gpu: dict) -> None:
    for group in rng.sample(_VALUE_GROUPS, rng.choice((0, 0, 1, 2, 6))):
        for name in [name for name in gpu if name.startswith(group)]:
            del gpu[name]
    if rng.random() < 0.1:  # as in a laptop
        gpu.pop("power_limit", None)
    if rng.random() < 0.1:  # as in a virtual GPU
        gpu["temperature.0"] = 0
    gpu["fans"] = int("fan_speed.0" in gpu)


def _with_own_pids(gpu: dict, offset: int) -> dict:
    """Return a GPU's values with `offset` added to each PID, so that GPUs from different recordings
    share no process.
    """
    moved = {}
    for name, value in gpu.items():
        if name.startswith("comm."):
            moved[f"comm.{int(name[5:]) + offset}"] = value
        elif "_process." in name:
            pid, used_bytes = value.split()
            moved[name] = f"{int(pid) + offset} {used_bytes}"
        else:
            moved[name] = value
    return moved


def _amd_card(rng: random.Random, folder: Path, number: int) -> Card:
    card = Card(device=write_amd(folder, number), has_work=rng.random() < 0.3)
    files = {"ras/umc_err_count": "ue: 0\nce: 7\n"}
    if not card.has_work:
        (folder / f"sys/class/kfd/kfd/proc/4242/vram_{5000 + number}").unlink()
        has_desktop = rng.random() < 0.4
        card.is_suspended = not has_desktop and rng.random() < 0.3
        files |= {
            "gpu_busy_percent": "2\n",
            "mem_info_vram_used": f"{(1900 if has_desktop else 280) * MIB}\n",
            f"../card{number}-DP-1/enabled": "enabled\n" if has_desktop else "disabled\n",
            "power/runtime_status": "suspended\n" if card.is_suspended else "active\n",
        }
    write_tree(card.device, files)
    _remove_files(rng, card)
    return card


def _intel_card(rng: random.Random, folder: Path, number: int) -> Card:
    card = Card(device=write_xe(folder, number), has_work=rng.random() < 0.3)
    pid = 7000 + number
    write_client(folder, pid, number, cycles=5, total=1000)
    if not card.has_work:  # a compositor
        fdinfo = folder / f"proc/{pid}/fdinfo/7"
        fdinfo.write_text(fdinfo.read_text().replace("ccs", "rcs"))
    _remove_files(rng, card)
    return card


def _remove_files(rng: random.Random, card: Card) -> None:
    for path in rng.sample(sorted(card.sensor_files()), rng.choice((0, 0, 1, 3))):
        Path(path).unlink()


def _add_errors(rng: random.Random, card: Card) -> None:
    kind = rng.choice(("none", "none", "none", "some", "all"))
    if kind == "all" and not card.is_suspended:
        card.device_error = rng.choice(_FILE_ERRORS if card.device else NVML_ERRORS)
    elif kind == "some" and card.device:
        card.failing = {rng.choice(sorted(card.sensor_files())): rng.choice(_FILE_ERRORS)}
    elif kind == "some":
        codes = [code for code in NVML_ERRORS if code not in _GONE]
        card.failing = {name: rng.choice(codes) for name in rng.sample(_FUNCTIONS, 2)}
