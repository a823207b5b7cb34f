"""Measures the speed of the node's workloads, and persists the results.

Jobs report their training steps through the training hook, and servers count tokens. The
measurements go to the `Inventory`, for display, and to `LearnedCurves`, which relates each job's
speed to its power limit.
"""

from pathlib import Path

import structlog
import trio

from esnode.base.state_file import StateFile
from esnode.jobs.hook.step_reports import StepReceiver
from esnode.jobs.inventory.current import Inventory
from esnode.jobs.inventory.pace_tracker import PaceTracker
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.measured_runs import MeasuredRun
from esnode.model.readings.snapshot import Snapshot

log = structlog.get_logger("esnode.workloads")

FILE_NAME = "job-speeds.json"
SAVE_SECONDS = 60.0
_LAST_SAVE_SECONDS = 1.0


class SpeedMonitor:
    """Measures the speed of the node's workloads. It decides nothing."""

    def __init__(self, inventory: Inventory, curves: LearnedCurves, state_folder: Path) -> None:
        self._inventory = inventory
        self._curves = curves
        self._file = StateFile(state_folder / FILE_NAME, dict[str, MeasuredRun])
        self._receiver = StepReceiver()
        self._tracker = PaceTracker()
        self._logged_error = ""

    def observe(self, snapshot: Snapshot) -> None:
        """Measure every workload that reports steps or tokens."""
        inventory = self._inventory
        workloads = inventory.with_cpu_jobs(snapshot)
        pids = {workload.key: inventory.reporting_pids(workload) for workload in workloads}
        received = self._receiver.read(set().union(*pids.values()))
        reports = {
            key: {pid: received[pid] for pid in own if pid in received} for key, own in pids.items()
        }
        inventory.set_paces(self._tracker.observe(snapshot, workloads, reports))
        self._curves.learn_paces(snapshot, inventory.workloads(snapshot))

    async def run(self) -> None:
        """Load the measurements, and save them until cancelled."""
        runs = self._curves.runs
        stored = await self._file.load()
        runs.records = stored | runs.records
        try:
            while True:
                self._log_error()
                await trio.sleep(SAVE_SECONDS)
                await self._file.save(runs.records)
        finally:
            # Reading no process closes the receiver's connections.
            self._receiver.read(())
            with trio.move_on_after(_LAST_SAVE_SECONDS) as scope:
                scope.shield = True
                await self._file.save(runs.records)

    def _log_error(self) -> None:
        if self._file.error and self._file.error != self._logged_error:
            log.warning("jobs_note", detail=self._file.error)
        self._logged_error = self._file.error
