"""A complete agent that runs no background tasks.

A test supplies each reading, and advances the clock.
"""

from dataclasses import replace
from pathlib import Path
from typing import Any

from esnode.agent.node import Node
from esnode.config import Config, LoadedConfig
from esnode.model.readings.gpu import GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.snapshot import Snapshot
from tests.support.builders.job_records import NOW, OTHER, SPEC, submitted
from tests.support.builders.samples import bare_gpu, gpus_at, sample
from tests.support.builders.snapshots import gpu_uuid

GPU = gpu_uuid(0)
MIB = 1024**2
IDLE_GPU = bare_gpu(
    utilization_ratio=0.0,
    memory_total_bytes=81_920 * MIB,
    memory_used_bytes=500 * MIB,
    memory_reserved_bytes=500 * MIB,
    power_average_watts=100.0,
    temperature_celsius=40.0,
    throttle_reasons=(),
    processes=(),
)


class TickedAgent:
    """An agent with one GPU."""

    def __init__(self, folder: Path, **settings: Any) -> None:
        config = Config(state_dir=str(folder), **settings)
        loaded = LoadedConfig(config=config, origins={}, file=None)
        self.now = 1000.0
        self.node: Any = Node(loaded, reload=lambda: loaded, environment={}, clock=lambda: self.now)
        self.node._components.lasting_conditions._clock = lambda: self.now
        self.node.work.error = ""
        self.node.work.deps.cluster.why_held_back = dict  # no task confirms ownership here
        # The real clock would make a reading's age depend on the machine's uptime.
        self.node.work.deps.scheduler.snapshot_age_seconds = lambda snapshot: (
            self.now - snapshot.taken_at_seconds
        )
        self.snapshot = Snapshot(taken_at_seconds=self.now, sequence=0)

    def tick(
        self,
        gpu: GpuReading = IDLE_GPU,
        *,
        seconds: float = 1.0,
        detail: GpuDetail | None = None,
        inventory: GpuInventory | None = None,
        **parts: Any,
    ) -> None:
        """Advance the clock, and give the agent one telemetry reading with this GPU state.

        `parts` sets further fields of the reading.
        """
        node = self.node
        self.now += seconds
        details = {GPU: sample(detail or GpuDetail(uuid=GPU), self.now)}
        reading = replace(gpus_at(self.now, {0: gpu}), **{"gpu_details": details, **parts})
        if inventory is not None:
            reading = replace(reading, gpu=sample(inventory, self.now))
        unused = node._components.gpu_drains.out_of_service()
        self.snapshot = node._pipeline.tick(reading, now=self.now, out_of_service=unused).snapshot
        for name, controller in node._controllers.items():
            if name in ("thermal", "conditions", "jobs", "scheduler"):
                controller.observe(self.snapshot)

    def pending_reason(self, **fields: Any) -> str:
        """Return why a new GPU job with these spec fields would wait; empty if it would start."""
        table = self.node.work.job_table
        if table.get(OTHER) is None:
            table.apply(submitted(OTHER, spec=replace(SPEC, name="newcomer", **fields)))
        result = self.node.work.deps.scheduler.decide(table, self.snapshot, NOW)
        return "" if result.starts else " ".join(result.waits[OTHER])
