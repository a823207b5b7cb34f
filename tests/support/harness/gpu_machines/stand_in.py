"""A `GpuMachine` on the stand-in NVML library, whose readings follow the programs that use it.

The programs state their use in files; see `use_gpu.py`. Trainings run on the CPU.
"""

import json
import os
import re
import sys
import threading
import time
from pathlib import Path

from tests.support.fakes.nvml_library.library import XID_EVENT, NvmlLibrary, uuid_of
from tests.support.harness.gpu_machines.machine import MIB, PROGRAMS, GpuMachine
from tests.support.harness.jobs.job_agents import is_alive

CONTEXT_BYTES = 620 * MIB
"""What a process has on the GPU besides its tensors.

This is an estimate for PyTorch. In a recording of an H100, a bare context takes 518 MiB.
"""

_IDLE_WATTS, _BUSY_WATTS = 70, 690
_APPLICATION_ERROR_XID = 43
_TEMPLATE = Path(__file__).with_name("stand_in.xml").read_text()
_UNITS = {"MiB": MIB, "W": 1000, "us": 1000}
_WORDS = {"on": ("Disabled", "Enabled"), "yes": ("No", "Yes"), "active": ("Not Active", "Active")}


class StandInMachine(GpuMachine):
    """Two GPUs, of which an outsider holds the first."""

    is_real = False

    def __init__(self, folder: Path, python: str) -> None:
        self.library = NvmlLibrary(folder, gpu_count=2)
        self.library.change({"memory_used": 900 * MIB}, gpu=0)
        self._uses_folder = folder / "uses"
        self._uses_folder.mkdir()
        self._free_bytes = self._number("memory_total") - self._number("memory_reserved")
        gpus = dict.fromkeys((uuid_of(0), uuid_of(1)), self._free_bytes - CONTEXT_BYTES)
        (self._uses_folder / "gpus.json").write_text(json.dumps(gpus))
        self._uses = {}
        self._show_uses({})
        super().__init__(folder, python)
        self._is_stopped = threading.Event()
        self._driver = threading.Thread(target=self._follow_programs, daemon=True)
        self._driver.start()

    def _own_variables(self):
        return self.library.environment | {
            "PATH": os.environ["PATH"],
            "STAND_IN_USES": str(self._uses_folder),
        }

    def use_gpu(self, *options, framework="torch"):
        return [sys.executable, str(PROGRAMS / "use_gpu.py"), "stand-in", *map(str, options)]

    def query(self):
        state = self.library.values()
        gpus = "".join(self._describe(gpu, state) for gpu in (0, 1))
        return f"<nvidia_smi_log>{gpus}</nvidia_smi_log>"

    def close(self):
        try:
            super().close()
        finally:
            self.stop_driver()
        assert self.library.read("changed_by") is None, "A write has reached the library"

    def stop_driver(self):
        self._is_stopped.set()
        self._driver.join()

    def _number(self, name):
        return int(self.library.read(f"gpu.{name}"))

    def _describe(self, gpu, state):
        """Fill in the template's `{NAME}`, `{NAME UNIT}` and `{NAME WORDS BIT}`."""

        def value(name):
            return state.get(f"gpu.{gpu}.{name}") or state.get(f"gpu.{name}")

        def text(found):
            name, *form = found[1].split()
            match form:
                case []:
                    return value(name)
                case [unit] if unit in _UNITS:
                    return f"{int(value(name)) / _UNITS[unit]:.{2 * (unit == 'W')}f} {unit}"
                case [words, *bit]:
                    return _WORDS[words][int(value(name), 0) >> int(bit[0] if bit else 0) & 1]

        used_bytes = int(value("memory_used"))
        state[f"gpu.{gpu}.free"] = str(self._free_bytes - used_bytes)
        state[f"gpu.{gpu}.processes"] = " " + "".join(
            f"<process_info><pid>{pid}</pid><used_memory>{int(size) // MIB} MiB</used_memory>"
            "</process_info>"
            for name, entry in state.items()
            if name.startswith(f"gpu.{gpu}.compute_process.") and entry
            for pid, size in [entry.split()]
        )
        return re.sub(r"\{(.*?)\}", text, _TEMPLATE)

    def _follow_programs(self):
        millijoules = self._number("total_energy_consumption")
        reported = set()
        last = time.perf_counter()
        while not self._is_stopped.wait(0.1):
            now = time.perf_counter()
            millijoules += round(1000 * self._watts * (now - last))
            last = now
            self.library.change({"total_energy_consumption": millijoules}, gpu=1)
            uses = {
                int(path.stem): json.loads(path.read_text())
                for path in self._uses_folder.glob("*.use")
            }
            for pid in uses.keys() - reported:
                if uses[pid].get("has_failed_assertion"):
                    reported.add(pid)
                    self.library.happen(1, XID_EVENT, _APPLICATION_ERROR_XID)
            living = {pid: use for pid, use in uses.items() if is_alive(pid)}
            if living != self._uses:
                self._show_uses(living)

    def _show_uses(self, uses):
        is_busy = any(use.get("is_busy") for use in uses.values())
        self._watts = _BUSY_WATTS if is_busy else _IDLE_WATTS
        sizes = {pid: use.get("size_bytes", 0) + CONTEXT_BYTES for pid, use in uses.items()}
        values = {f"compute_process.{place}": None for place in range(len(self._uses))}
        for place, (pid, size) in enumerate(sizes.items()):
            values[f"compute_process.{place}"] = f"{pid} {size}"
        values |= {"memory_used": sum(sizes.values()), "utilization_gpu": 100 * is_busy}
        self.library.change(values, gpu=1)
        self.library.set_load(1, self._watts, is_throttled=is_busy, megahertz=1400 if uses else 345)
        self._uses = uses
