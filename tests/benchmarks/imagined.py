"""A node whose clock runs faster than real time, with real host readings and simulated GPUs.

It runs the agent's real code without threads or a server, and never waits between readings.
"""

from pathlib import Path
from typing import Any

from esnode.drivers.simulated.clocks import Clocks
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.model.readings.sample import Reading, Sample, SourceStatus
from esnode.telemetry.collectors.cpu import CpuCollector
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.filesystem import FilesystemCollector
from esnode.telemetry.collectors.gpu import GpuCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.numa import NumaCollector
from esnode.telemetry.collectors.root import HostRoot
from esnode.telemetry.metrics import AgentStats, MetricsView
from esnode.telemetry.pipeline import PipelineSettings, TelemetryPipeline

STALE_SECONDS = 17.0
HOST_INTERVAL_TICKS = 5
DETAIL_INTERVAL_TICKS = 10


class VirtualTimeNode:
    """A node whose clock advances only with `tick`."""

    def __init__(self, folder: Path, spec: str) -> None:
        self.now_seconds = 1000.0
        clocks = Clocks(
            now_seconds=lambda: self.now_seconds,
            wall_seconds=lambda: 1_800_000_000.0 + self.now_seconds,
            host_boot_id=lambda: "imagined",
        )
        self._driver = SimulatedGpus(folder / "machine.json", spec, clocks=clocks)
        self._gpus = GpuCollector(self._driver)
        root = HostRoot()
        self._filesystems = FilesystemCollector(root)
        self._host = {
            one.name: one
            for one in (
                CpuCollector(root),
                MemoryCollector(root),
                DiskCollector(root),
                NetworkCollector(root),
                NumaCollector(root),
            )
        }
        self._agent = TelemetryPipeline(PipelineSettings())
        self._read_host: dict[str, Any] = {}
        self._mounts: dict[str, Sample[Any]] = {}
        self._details: dict[str, Sample[Any]] = {}
        self._ticks = 0
        for number, gpu in enumerate(self._driver.discover().gpus):
            self._driver.set_load(gpu.uuid, (number % 10) / 10)

    def tick(self, seconds: float = 1.0) -> MetricsView:
        """Advance the clock, take a reading, and return the data from which
        `/metrics` is rendered.
        """
        self.now_seconds += seconds
        if self._ticks % HOST_INTERVAL_TICKS == 0:
            self._collect_host()
        self._ticks += 1
        tick = self._agent.tick(self._reading(), now=self.now_seconds)
        return MetricsView(
            snapshot=tick.snapshot,
            agent=AgentStats(version="0", cpu_seconds_total=self.now_seconds / 100),
            hostname="imagined",
            is_per_core=True,
        )

    def _sample(self, value: object) -> Sample[Any]:
        return Sample(
            value=value, taken_at_seconds=self.now_seconds, stale_after_seconds=STALE_SECONDS
        )

    def _collect_host(self) -> None:
        self._read_host = {name: self._sample(one.read()) for name, one in self._host.items()}
        found = self._filesystems.discover().targets
        self._mounts = {
            name: self._sample(self._filesystems.read(mount)) for name, mount in found.items()
        }

    def _reading(self) -> Reading:
        found = self._gpus.discover()
        if self._ticks % DETAIL_INTERVAL_TICKS == 1:
            self._details = {
                uuid: self._sample(self._driver.read_detail(gpu))
                for uuid, gpu in found.targets.items()
            }
        statuses = [
            SourceStatus(
                collector=collector,
                target=target,
                state="ok",
                duration_seconds=0.001,
                last_success_at_seconds=self.now_seconds,
                interval_seconds=1.0,
            )
            for collector, target in (
                *((name, "") for name in self._host),
                *(("filesystem", name) for name in self._mounts),
                ("gpu", ""),
                *(("gpu", uuid) for uuid in found.targets),
            )
        ]
        return Reading(
            sources=tuple(statuses),
            gpu=self._sample(found.part),
            gpus={uuid: self._sample(self._gpus.read(gpu)) for uuid, gpu in found.targets.items()},
            gpu_details=self._details,
            filesystems=self._mounts,
            **self._read_host,
        )
