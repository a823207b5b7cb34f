"""Test set-ups with AMD and Intel cards in a fake sysfs, alone and beside NVIDIA's.

See `gpu_benches`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from esnode.drivers.composite import CompositeGpuDriver
from esnode.drivers.drm import Amd, DrmDriver, Intel
from tests.support.builders.drm_trees import (
    address_of,
    hold,
    metrics_1_5,
    unblock_readers,
    write_amd,
    write_client,
    write_xe,
)
from tests.support.harness.hardware.gpu_faults import GpuBench

CARDS = 3


class FakeCards:
    """The sysfs files of one vendor's cards, and their clock."""

    def __init__(self, folder: Path, *, is_amd: bool) -> None:
        self.now_seconds = 100.0
        self._folder = folder
        self._is_amd = is_amd
        sysfs, procfs = folder / "sys", folder / "proc"

        def clock() -> float:
            return self.now_seconds

        for number in range(CARDS):
            (write_amd if is_amd else write_xe)(folder, number)
            if not is_amd:
                write_client(folder, 100 + number, number, cycles=0, total=0)
        vendor = (
            Amd(sysfs=sysfs, procfs=procfs, clock=clock)
            if is_amd
            else Intel(procfs=procfs, clock=clock)
        )
        self.driver = DrmDriver(vendor, sysfs=sysfs, procfs=procfs)
        self._numbers = {
            gpu.uuid: number
            for number in range(CARDS)
            for gpu in self.driver.discover().gpus
            if gpu.pci_bus_id == address_of(number)
        }

    def has(self, uuid: str) -> bool:
        return uuid in self._numbers

    def device(self, uuid: str) -> Path:
        return self._folder / f"sys/class/drm/card{self._numbers[uuid]}/device"

    def lose(self, uuid: str) -> None:
        card = self.device(uuid).parent
        card.rename(self._folder / f"gone-{card.name}")

    def _slow_file(self, uuid: str) -> Path:
        name = "gpu_busy_percent" if self._is_amd else "current_link_speed"
        return self.device(uuid) / name

    def hang(self, uuid: str) -> None:
        self._slow_file(uuid).touch()
        hold(self._slow_file(uuid))

    def resume(self, uuid: str) -> None:
        unblock_readers(self._slow_file(uuid), "0\n")

    def pass_seconds(self, seconds: float) -> None:
        self.now_seconds += seconds
        for number in range(CARDS):
            device = self._folder / f"sys/class/drm/card{number}/device"
            joules = 1000 + 180 * (self.now_seconds - 100)
            if self._is_amd and device.exists():
                (device / "gpu_metrics").write_bytes(metrics_1_5(joules))
            elif device.exists():
                energy = device / f"hwmon/hwmon{number}/energy1_input"
                energy.write_text(f"{int(joules * 1e6)}\n")
                total = int(1000 * (self.now_seconds - 100))
                write_client(self._folder, 100 + number, number, cycles=total // 4, total=total)


def bench_of(cards: FakeCards) -> GpuBench:
    return GpuBench(
        driver=cards.driver,
        lose=cards.lose,
        hang=cards.hang,
        resume=cards.resume,
        pass_seconds=cards.pass_seconds,
    )


@contextmanager
def amd_bench(folder: Path) -> Iterator[GpuBench]:
    """A bench of AMD Instinct GPUs under amdgpu."""
    yield bench_of(FakeCards(folder, is_amd=True))


@contextmanager
def intel_bench(folder: Path) -> Iterator[GpuBench]:
    """A bench of Intel Data Center GPUs under xe."""
    yield bench_of(FakeCards(folder, is_amd=False))


@contextmanager
def several(folder: Path, nvidia: GpuBench) -> Iterator[GpuBench]:
    """A bench with NVIDIA, AMD and Intel cards in one machine."""
    halls = [FakeCards(folder / "amd", is_amd=True), FakeCards(folder / "intel", is_amd=False)]

    def whose(uuid: str) -> GpuBench:
        return next((bench_of(cards) for cards in halls if cards.has(uuid)), nvidia)

    def pass_seconds(seconds: float) -> None:
        for one in (nvidia, *map(bench_of, halls)):
            one.pass_seconds(seconds)

    yield GpuBench(
        driver=CompositeGpuDriver((nvidia.driver, *(cards.driver for cards in halls))),
        lose=lambda uuid: whose(uuid).lose(uuid),
        hang=lambda uuid: whose(uuid).hang(uuid),
        resume=lambda uuid: whose(uuid).resume(uuid),
        pass_seconds=pass_seconds,
        split=nvidia.split,
        report_xid=nvidia.report_xid,
    )
