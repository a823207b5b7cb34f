"""Runs an agent's real code for reading GPUs, judging their health and capping them, in this
process.

The clock is virtual.
"""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster.base import system
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.agent.api.status import describe
from esnode.agent.assembly import power as power_factory
from esnode.drivers.nvml import session, slow_fields
from esnode.model.routes.power import NODE_POWER
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.domain_part import Setting
from esnode.power.node.view import power_status_of
from esnode.power.plan.originals import OriginalLimits
from esnode.power.report.status_rack import describe_power
from esnode.sdk.previews.slowdown import preview_setting
from esnode.telemetry.collectors import gpu_detail
from esnode.telemetry.registry import make_plan
from esnode.telemetry.scheduler import CollectorScheduler
from esnode.telemetry.worker import InlineWorkerPool
from esnode.views.text.power.slowdown import slowdown_text
from tests.support.builders.job_records import NOW, OTHER, SPEC, submitted
from tests.support.harness.agent.ticked_agent import TickedAgent

NODE_ID = NodeId(bytes(16))
MARGIN_PPM = 30_000
TICK_SECONDS = 5.0


async def _run_inline(call: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
    """Replace `trio.to_thread.run_sync`, because a virtual clock does not wait for a thread."""
    await trio.lowlevel.checkpoint()
    return call(*arguments)


class InlineAgent:
    """An in-process agent.

    Create it in a trio task. `folder` has the machine's `sys` and `proc`.
    """

    def __init__(
        self, folder: Path, patch: pytest.MonkeyPatch, nursery: trio.Nursery, **settings: Any
    ) -> None:
        self.file_errors: dict[str, int] = {}
        self.opened_files: set[str] = set()
        self._patch = patch
        patch.setattr(system, "open_file", self._open_file)
        patch.setattr(Path, "read_bytes", lambda path: self._read_bytes(path))
        # Discovery reads the time in the setter's thread, where `trio.current_time` fails.
        clock = trio.lowlevel.current_clock()
        for module in (session, slow_fields):
            patch.setattr(module, "monotonic_seconds", clock.current_time)
        patch.setattr(power_factory, "boottime_seconds", trio.current_time)
        patch.setattr(power_factory, "_static_reason", lambda *_: "")  # as for root
        patch.setattr(power_factory, "ephemeral_reason", lambda _: None)
        paths = {"sysfs_path": str(folder / "sys"), "procfs_path": str(folder / "proc")}
        self._ticked = TickedAgent(folder / "state", **paths, **settings)
        (folder / "state/power").mkdir(parents=True, exist_ok=True)
        self.node = self._ticked.node
        self.writer = self.node.power.limits.writer
        self.writer._call_setter = self._call_setter
        self.writer.devices.track_originals(OriginalLimits({}))
        self.node.power._discovery.check_gpu_count = self._skip_boot_records
        self._collection = CollectorScheduler(clock=trio.current_time, crew=InlineWorkerPool())
        plan = make_plan(self.node.config, self.node._components.hardware)
        gpus = tuple(one for one in plan.collectors if one.collector.name.startswith("gpu"))
        patch.setattr(gpu_detail, "LISTING_WAIT_SECONDS", 0)  # a wait in real time
        nursery.start_soon(self._collection.run, replace(plan, collectors=gpus))
        patch.setattr(trio.to_thread, "run_sync", _run_inline)
        for name in ("expected-gpus", "hardware"):
            nursery.start_soon(self.node._controllers[name].run)

    def _open_file(self, path: Any, flags: int, mode: int = 0o777) -> int:
        self.opened_files.add(str(path))
        if code := self.file_errors.get(str(path)):
            raise OSError(code, os.strerror(code))
        return os.open(path, flags, mode)

    def _read_bytes(self, path: Path) -> bytes:
        with open(self._open_file(path, os.O_RDONLY), "rb") as file:
            return file.read()

    async def _call_setter(self, request: Any) -> Any:
        return self.writer._setter.ask(request)

    async def _skip_boot_records(self, writer: Any) -> None:
        """Replace the task that logs the node's boots to disk, because a virtual clock does not
        wait for it.
        """

    async def run_for(self, seconds: float) -> None:
        await trio.sleep(0.1)  # never tick at the instant of a collection
        for _ in range(round(seconds / TICK_SECONDS)):
            await self.tick()
        await self.node.power._discovery.discover()
        self.node.power.tick(self.snapshot)
        self._rows = self.node.migration.gpus._own_rows()

    async def tick(self) -> None:
        """Wait for the next telemetry reading, and pass it to the agent's controllers.

        These are the ones for cooling, health and jobs. Power control does not get the reading.
        """
        await trio.sleep(TICK_SECONDS)
        now = self._ticked.now = trio.current_time()
        reading = self.node._components.expected_gpus.with_expectations(self._collection.reading())
        self.snapshot = self.node._pipeline.tick(reading, now=now).snapshot
        for name in ("thermal", "hardware", "expected-gpus", "conditions", "jobs"):
            self.node._controllers[name].observe(self.snapshot)

    def status(self) -> dict[str, Any]:
        return describe(self.snapshot, hostname="gpu-01", unix_seconds=NOW, uptime_seconds=0)

    def warnings(self) -> list[str]:
        conditions = self.node._own_state(self.snapshot).conditions
        return [condition.message for condition in conditions if condition.severity != "info"]

    def gpu_states(self) -> dict[str, str]:
        """Return the states of `esnode gpus`, by UUID."""
        return {row["uuid"]: row["state"] for row in self._rows}

    def free_gpus(self, **fields: Any) -> set[str]:
        """Return the GPUs on which the queue would start jobs with these spec fields."""
        table = self.node.work.job_table
        for number in range(len(self.snapshot.gpus)):
            job = f"{OTHER[:-1]}{number}"
            if table.get(job) is None:
                spec = replace(SPEC, name=f"job-{number}", gpu_count=1, **fields)
                table.apply(submitted(job, spec=spec))
        result = self.node.work.deps.scheduler.decide(table, self.snapshot, NOW)
        self.waits = result.waits
        return {gpu for start in result.starts for gpu in start.given.gpus}

    def preview(self, cap_watts: int) -> str:
        """Return the effects that `power budget set` would predict for a budget that gives the node
        this cap.
        """
        document = describe_power(power_status_of(self.node.power))
        self._patch.setattr(
            "esnode.sdk.base.node_reader.fetch",
            lambda _, route, **__: document if route is NODE_POWER else {"series": []},
        )
        slot = Slot(name="u01", floor_watts=self.writer.devices.lowest_watts, node_id=NODE_ID)
        budget_watts = round(cap_watts / (1 - MARGIN_PPM / 1e6))
        setting = Setting(Layout(margin_ppm=MARGIN_PPM, slots=(slot,)), budget_watts)
        node = InventoryNode(
            node_id=NODE_ID, name="gpu-01", rack="r01", state="alive", is_queried=True
        )
        return " ".join(slowdown_text(preview_setting(None, [node], None, setting)).split())

    async def enforce(self, cap_watts: int) -> bool:
        """Apply a power cap, as the agent does once a budget is signed.

        Return whether the cap is in force, so that jobs may start.
        """
        if self.node.power.static_reason:
            return False
        in_force = await self.writer.set_cap(cap_watts, "test", lambda *_: None)
        return in_force == cap_watts and not self.writer.ongoing_problems
