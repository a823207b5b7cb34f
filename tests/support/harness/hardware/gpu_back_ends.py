"""A `GpuBench` for each GPU back end.

A new back end needs a function here and a line in `BENCHES`.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pynvml

from esnode.drivers.access import GatedGpuDriver, GpuAccess
from esnode.drivers.nvml import NvmlDriver
from esnode.drivers.simulated.machine import CLEAR, HANG, LOST, XID, FaultInjected, MigSet
from tests.support.fakes import nvml_gpu
from tests.support.fakes.nvml import StandInNvml, install
from tests.support.fakes.nvml_detail import add_links
from tests.support.fakes.nvml_gpu import MigDevice
from tests.support.fakes.nvml_library.library import XID_EVENT, NvmlLibrary, uuid_of
from tests.support.harness.hardware.drm_cards import amd_bench, intel_bench, several
from tests.support.harness.hardware.gpu_faults import GpuBench
from tests.support.harness.hardware.simulated_world import World, happen


@contextmanager
def nvml_bench(folder: Path) -> Iterator[GpuBench]:
    """The NVML back end on the pure-Python stand-in."""
    gpus = {gpu.uuid: gpu for gpu in nvml_gpu.make_gpus(3)}
    energy = "nvmlDeviceGetTotalEnergyConsumption"
    for gpu in gpus.values():
        add_links(gpu)
        gpu.gpm = dict.fromkeys((*range(1, 14), 20, 21, 60, 61), 12.5)

    def lose(uuid: str) -> None:
        gpus[uuid].lost_code = nvml_gpu.LOST

    def pass_seconds(seconds: float) -> None:
        for gpu in gpus.values():
            for key in gpu.link_values:
                gpu.link_values[key] += round(seconds) if key[0] in (138, 139) else 0
            gpu.scalars[energy] += round(seconds * gpu.scalars["nvmlDeviceGetPowerUsage"])

    def split(uuid: str) -> None:
        gpus[uuid].mig_mode = 1
        gpus[uuid].mig = [
            MigDevice(
                uuid="MIG-two",
                name="NVIDIA H100 80GB HBM3 MIG 2g.20gb",
                gpu_instance=3,
                placement=(0, 2),
                gpm={1: 50.0},
            ),
            MigDevice(uuid="MIG-one", placement=(2, 1), gpm={1: 25.0}),
        ]

    library = StandInNvml(list(gpus.values()))
    with install(library):
        yield GpuBench(
            driver=NvmlDriver(procfs_path=folder),
            lose=lose,
            hang=lambda uuid: gpus[uuid].hang("nvmlDeviceGetUtilizationRates"),
            resume=lambda uuid: gpus[uuid].resume(),
            split=split,
            pass_seconds=pass_seconds,
            report_xid=lambda uuid, code: library.report(list(gpus).index(uuid), 0x8, code),
        )


@contextmanager
def library_bench(folder: Path) -> Iterator[GpuBench]:
    """Set up the NVML back end on the compiled stand-in library.

    The back end is wrapped as in the agent, so that `esnode release` can close the GPUs.
    """
    library = NvmlLibrary(folder, gpu_count=3)
    numbers = {uuid_of(gpu): gpu for gpu in range(3)}
    energy = "total_energy_consumption"
    function = "nvmlDeviceGetUtilizationRates"
    activity = dict.fromkeys(map(str, (*range(1, 14), 20, 21, 60, 61)), 12.5)
    library.change({"gpu.gpm": 1, **{f"gpu.gpm.{metric}": x for metric, x in activity.items()}})
    library.change({f"gpu.topology.{gpu}": pynvml.NVML_TOPOLOGY_SYSTEM for gpu in range(3)})

    def split(uuid: str) -> None:
        library.switch_mig_on(numbers[uuid], 2, 1)
        library.change({"gi.1.gpm.1": 50.0, "gi.2.gpm.1": 25.0}, gpu=numbers[uuid])

    def pass_seconds(seconds: float) -> None:
        before = int(library.read(f"gpu.{energy}") or 0)
        library.change({f"gpu.{energy}": before + round(seconds * 70_000)})

    with library.loaded_here():
        yield GpuBench(
            driver=GatedGpuDriver(NvmlDriver(procfs_path=folder), GpuAccess()),
            lose=lambda uuid: library.lose(numbers[uuid]),
            hang=lambda uuid: library.hang(numbers[uuid], function),
            resume=lambda uuid: library.resume(numbers[uuid], function),
            split=split,
            pass_seconds=pass_seconds,
            report_xid=lambda uuid, code: library.happen(numbers[uuid], XID_EVENT, code),
        )


@contextmanager
def simulated_bench(folder: Path) -> Iterator[GpuBench]:
    """The simulated GPU back end."""
    world = World()
    path = folder / "machine"
    store = world.store(path, "h100x2")

    def break_gpu(kind: str) -> Callable[[str], None]:
        return lambda uuid: happen(store, FaultInjected(gpu=uuid, kind=kind))

    def pass_seconds(seconds: float) -> None:
        world.now_seconds += seconds

    yield GpuBench(
        driver=world.gpus(path, "h100x2"),
        lose=break_gpu(LOST),
        hang=break_gpu(HANG),
        resume=break_gpu(CLEAR),
        split=lambda uuid: happen(store, MigSet(gpu=uuid, profiles=("2g.20gb", "1g.10gb"))),
        pass_seconds=pass_seconds,
        report_xid=lambda uuid, code: happen(store, FaultInjected(gpu=uuid, kind=XID, count=code)),
    )


@contextmanager
def mixed_bench(folder: Path) -> Iterator[GpuBench]:
    """Cards of three vendors in one machine."""
    with nvml_bench(folder) as nvidia, several(folder, nvidia) as mixed:
        yield mixed


Benches = Mapping[str, Callable[[Path], AbstractContextManager[GpuBench]]]

NVIDIA_BENCHES: Benches = {
    "nvml": nvml_bench,
    "nvml-library": library_bench,
    "simulated": simulated_bench,
}
BENCHES: Benches = {
    **NVIDIA_BENCHES,
    "amd": amd_bench,
    "intel": intel_bench,
    "mixed": mixed_bench,
}
