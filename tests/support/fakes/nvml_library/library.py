"""Compiles the stand-in NVML library, and writes the state file from which it answers.

A name in that file is an NVML value, such as `gpu.0.power_usage`, or controls a call:
`code.FUNCTION`, `delay.FUNCTION` (in seconds) or `hang.FUNCTION`. The prefix `gpu.N.` limits these
to one GPU, where N is its fixed number and not its index. A change applies from the next call on,
in every process.
"""

import _ctypes
import ctypes
import functools
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.fakes.nvml import install

SOURCES = Path(__file__).parent
FILE_NAME = "libnvidia-ml.so.1"
OWN_NAME = "libnvidia-ml-of-tests.so"
LOST = 15
"""The error code NVML_ERROR_GPU_IS_LOST."""

XID_EVENT = 0x8

LINK_COUNT = 18
_OF_EACH_LINK = {
    "nvlink_state": 1,
    "nvlink_version": 6,
    "nvlink_remote_type": 2,
    # Per-link fields: KiB sent and received (data, then raw), errors by kind, speed, state and
    # version.
    **dict.fromkeys(("field.138", "field.139", "field.140", "field.141"), 0),
    **dict.fromkeys(("field.161", "field.162", "field.163"), 0),
    "field.164": 26_562,
    "field.165": 1,
    "field.166": 6,
}
"""The values of each idle NVLink between an H100 and its switches."""

Value = int | float | str | None
"""``None`` removes a GPU's own value, so that the default for all GPUs (`gpu.NAME`) applies."""

UNSUPPORTED = "-"
"""Marks a value as unsupported on one device, whatever the default is."""


@functools.cache
def compile_library(name: str = FILE_NAME) -> bytes:
    """Return the bytes of the compiled library. Each process compiles it only once.

    With another `name` as its soname, a process that loads it does not take it for NVIDIA's.
    """
    compiler = shutil.which("cc") or shutil.which("gcc")
    if compiler is None:
        pytest.skip("no C compiler for the NVML library: apt-get install gcc libc6-dev")
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / FILE_NAME
        done = subprocess.run(
            [
                *(compiler, "-std=gnu11", "-O1", "-Wall", "-Wextra", "-Werror"),
                *("-shared", "-fPIC", "-fvisibility=hidden", "-pthread"),
                *(f"-Wl,-soname,{name}", "-o", str(path)),
                *map(str, sorted(SOURCES.glob("*.c"))),
            ],
            capture_output=True,
            text=True,
            check=False,
        )
        if "stdio.h" in done.stderr:
            pytest.skip("no C headers for the NVML library: apt-get install libc6-dev")
        assert done.returncode == 0, done.stderr
        return path.read_bytes()


def _without_functions(library: bytes, names: Collection[str]) -> bytes:
    """Return the compiled library with these functions renamed, so that the loader does not find
    them.
    """
    for name in names:
        library = library.replace(f"{name}\0".encode(), f"x{name[1:]}\0".encode())
    return library


def uuid_of(gpu: int) -> str:
    return f"GPU-{gpu:x}f3c2b1a-0d4e-4c6b-9a7f-1e2d3c4b5a60"


class NvmlLibrary:
    """A machine's NVML library and its state file. By default, it has identical H100s."""

    def __init__(self, folder: Path, *, gpu_count: int = 2) -> None:
        self._path = folder / "nvml-state.txt"
        self._library_folder = folder / "nvml-library"
        self._library_folder.mkdir()
        self._missing: Collection[str] = ()
        self.install("590.48.01")
        self._event_count = self._parsed_bytes = 0
        self._limits_watts = [700] * gpu_count
        self._path.write_text((SOURCES / "h100.txt").read_text())
        self.change(
            {
                f"gpu.{name}.{link}": value
                for link in range(LINK_COUNT)
                for name, value in _OF_EACH_LINK.items()
            }
        )
        self.bind(*range(gpu_count))
        for gpu in range(gpu_count):
            self.change(
                {
                    "uuid": uuid_of(gpu),
                    "serial": f"165332301488{gpu}",
                    "pci_bus_id": f"00000000:{gpu + 1:02X}:00.0",
                    "minor_number": gpu,
                    "numa_nodes": gpu % 2,
                },
                gpu=gpu,
            )

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that make a process load this library in place of NVIDIA's."""
        return {
            "LD_LIBRARY_PATH": str(self._library_folder),
            "NVML_LIBRARY_STATE": str(self._path),
        }

    @contextmanager
    def loaded_here(self, *, unloads: bool = False) -> Iterator[None]:
        """Load the library into this process too, for NVIDIA's binding.

        With `unloads`, the library is unloaded afterwards, so no call may still be running.
        """
        os.environ["NVML_LIBRARY_STATE"] = str(self._path)
        path = self._library_folder / OWN_NAME
        path.write_bytes(_without_functions(compile_library(OWN_NAME), self._missing))
        loaded = ctypes.CDLL(str(path))
        try:
            with install(loaded):
                yield
        finally:
            if unloads:
                os.environ["NVML_LIBRARY_UNLOADS"] = "1"
                _ctypes.dlclose(loaded._handle)
                del os.environ["NVML_LIBRARY_UNLOADS"]
            del os.environ["NVML_LIBRARY_STATE"]

    def change(self, values: Mapping[str, Value], *, gpu: int | None = None) -> None:
        """Set values by name, atomically. With `gpu`, they apply only to that GPU."""
        scope = "" if gpu is None else f"gpu.{gpu}."
        lines = [
            f"{scope}{name} = {'' if value is None else value}\n" for name, value in values.items()
        ]
        with self._path.open("ab", buffering=0) as file:
            file.write("".join(lines).encode())

    def read(self, name: str) -> str | None:
        """Return a name's current value, which a process may have set, as with a power limit."""
        return self.values().get(name) or None

    def values(self) -> dict[str, str]:
        """Return every name's current value. `changed_by` is the last process that has written."""
        lines = (line.partition(" =") for line in self._path.read_text().splitlines())
        return {name: text.strip() for name, _, text in lines}

    def set_load(
        self, gpu: int, watts: float, *, is_throttled: bool, megahertz: int = 1980
    ) -> None:
        """Set a GPU's draw, power throttle flag and SM clock."""
        draws = dict.fromkeys(("field.185", "field.186", "power_usage"), round(1000 * watts))
        clocks = {"clock.0": megahertz, "clock.1": megahertz}
        self.change(draws | clocks | {"clocks_event_reasons": 4 * is_throttled}, gpu=gpu)

    def limits_watts(self) -> list[int]:
        """Return each GPU's enforced limit. Only new lines are parsed, so a loop can call this."""
        with self._path.open("rb") as file:
            file.seek(self._parsed_bytes)
            text = file.read().rpartition(b"\n")[0]
        self._parsed_bytes += len(text)
        for gpu, milliwatts in re.findall(rb"gpu\.(\d+)\.enforced_power_limit = (\d+)", text):
            self._limits_watts[int(gpu)] = int(milliwatts) // 1000
        return list(self._limits_watts)

    def serialize_calls(self, read_seconds: float, write_seconds: float = 0.02) -> None:
        """Run a process's device calls one at a time, each for this long."""
        self.change({"serial_delay.read": read_seconds, "serial_delay.write": write_seconds})

    def bind(self, *gpus: int) -> None:
        """Set the GPUs that the driver lists, in the order of their indexes."""
        self.change({"gpus": " ".join(map(str, gpus))})

    def hang(self, gpu: int, function: str = "") -> None:
        """Make all calls for a GPU block until `resume`, or only those of one function."""
        self.change({f"hang.{function}".rstrip("."): 1}, gpu=gpu)

    def resume(self, gpu: int, function: str = "") -> None:
        self.change({f"hang.{function}".rstrip("."): None}, gpu=gpu)

    def lose(self, gpu: int, code: int = LOST) -> None:
        """Make a GPU fall off the bus, until `find` is called."""
        self.change({"lost": code}, gpu=gpu)

    def find(self, gpu: int) -> None:
        self.change({"lost": None}, gpu=gpu)

    def fail(self, function: str, code: int | None, *, gpu: int | None = None) -> None:
        """Make a function return an NVML error code. ``None`` makes it work again."""
        self.change({f"code.{function}": code}, gpu=gpu)

    def install(self, version: str) -> None:
        """Replace the library's file with another version, as a package upgrade does."""
        fresh = self._library_folder / "fresh"
        fresh.write_bytes(_without_functions(compile_library(), self._missing))
        (self._library_folder / "version").write_text(version)
        fresh.replace(self._library_folder / FILE_NAME)

    def start_blank(self, version: str, missing: Collection[str]) -> None:
        """Reset the library to a driver version without GPUs and without the
        `missing` functions.
        """
        self._missing = missing
        self._path.write_text(f"driver_version = {version}\n")
        self.install(version)

    def load_module(self, version: str) -> None:
        self.change({"driver_version": version})
        self.reload()

    def reload(self) -> None:
        """Reload the driver, which invalidates every session and handle."""
        self.change({"driver_generation": int(self.read("driver_generation") or 0) + 1})

    def happen(self, gpu: int, event_type: int, data: int) -> None:
        """Send an event, such as an Xid with its number, to the event sets that wait
        for its type.
        """
        self._event_count += 1
        self.change({f"event.{self._event_count}": f"{gpu} {event_type} {data}"})

    def switch_mig_on(self, gpu: int, *slices: int) -> None:
        """Enable MIG, with one GPU instance and one compute instance for each slice count.

        Utilization becomes unsupported, as on real GPUs.
        """
        values: dict[str, Value] = {
            "mig_mode": 1,
            "utilization_gpu": UNSUPPORTED,
            "utilization_memory": UNSUPPORTED,
        }
        start = 0
        for index, count in enumerate(slices):
            profile = {1: 0, 2: 1, 3: 2}[count]
            name, memory_mib = _read_profile(profile)
            size = 4 if count == 3 else count
            mig, instance = f"mig.{index}", f"gi.{index + 1}"
            values |= {
                f"{mig}.uuid": f"MIG-{gpu:x}{index:07x}-0000-4000-8000-000000000000",
                f"{mig}.name": f"NVIDIA H100 80GB HBM3 MIG {name}",
                f"{mig}.gpu_instance": index + 1,
                f"{mig}.compute_instance": 0,
                f"{mig}.gpu_instance_slices": count,
                f"{mig}.compute_instance_slices": count,
                f"{mig}.multiprocessors": {1: 16, 2: 32, 3: 60}[count],
                f"{mig}.copy_engines": count,
                f"{mig}.memory_total": memory_mib << 20,
                f"{mig}.memory_used": 0,
                f"{mig}.bar1_total": memory_mib << 20,
                f"{mig}.bar1_used": 0,
                f"{instance}.profile": {1: 19, 2: 14, 3: 9}[count],
                f"{instance}.start": start,
                f"{instance}.size": size,
                f"{instance}.ci.0.profile": profile,
                f"{instance}.ci.0.start": 0,
                f"{instance}.ci.0.size": count,
            }
            start += size
        self.change(values, gpu=gpu)

    def switch_mig_off(self, gpu: int) -> None:
        self.change({"mig_mode": 0, "utilization_gpu": None, "utilization_memory": None}, gpu=gpu)


def _read_profile(number: int) -> tuple[str, int]:
    text = (SOURCES / "h100.txt").read_text()
    values = dict(line.split(" = ") for line in text.splitlines() if " = " in line)
    prefix = f"gpu.gi_profile.{number}."
    return values[f"{prefix}name"], int(values[f"{prefix}memory_mib"])
