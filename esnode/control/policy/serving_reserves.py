"""Reports to the power controller which GPUs serve requests. A reserve writes no limit itself.

`serving_plan` explains serving reserves, and decides which GPUs keep one.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.base.rows import printable
from cluster.base.structs import replace
from esnode.base.inputs.reserve import AUTO, Reserve
from esnode.control.executor import ActionExecutor
from esnode.control.policy.serving_plan import plan_reserves, server_gpus, short_hold_gpus
from esnode.control.schedulers.model import SchedulerError
from esnode.jobs.inventory.workloads import (
    Workload,
    own_workload,
    with_endpoints,
)
from esnode.jobs.manager import WorkloadManager
from esnode.model.job_states import LIVE_PHASES
from esnode.model.readings.snapshot import AppState, Snapshot
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NoPowerHardware

if TYPE_CHECKING:
    from esnode.control.schedulers.service import SchedulerService
    from esnode.model.readings.app import AppReading

_log = structlog.get_logger("esnode.policy")
_SILENT_SECONDS = 120.0
"""An overloaded server may miss scrapes just when it needs its reserve."""
_CHECK_SECONDS = 5.0
"""The time between checks for invalid requests of a scheduler's jobs."""
_PLACEMENT_SECONDS = 30.0
"""The time between checks for servers whose GPUs are unknown."""


class ServingReserves:
    """Keeps the GPUs' reserves in step with the node's servers and jobs."""

    def __init__(
        self,
        setting: Callable[[], Reserve],
        *,
        power: PowerController,
        jobs: WorkloadManager,
        scheduler: SchedulerService | None,
        executor: ActionExecutor,
    ) -> None:
        self._setting = setting
        self._power = power
        self._jobs = jobs
        self._scheduler = scheduler
        self._executor = executor
        self._servers: dict[str, tuple[AppReading, float]] = {}
        """The last scrape of each endpoint, and when it was seen."""
        self._checked_seconds = -inf
        self._unplaced: dict[str, int] = {}
        """For each server without GPUs, the number of checks that found none."""

    def observe(self, snapshot: Snapshot) -> None:
        """Update the reserves from a snapshot."""
        hardware = self._power.hardware
        scheduler = self._scheduler
        now = snapshot.taken_at_seconds
        if isinstance(hardware, NoPowerHardware):
            return
        scraped = {source.target for source in snapshot.sources if source.collector == "app"}

        # Remember a server for `_SILENT_SECONDS`, so that one failed scrape does not end its
        # reserve.
        self._servers = {
            endpoint: (app, seen)
            for endpoint, (app, seen) in self._servers.items()
            if endpoint in scraped and now - seen < _SILENT_SECONDS
        } | {app.endpoint: (app, now) for app in snapshot.app.endpoints}
        has_jobs = self._jobs.is_any_held or (scheduler and scheduler.jobs.running)
        requests = {}
        short_holds = set[str]()

        # Without servers, jobs or a node setting there is nothing to plan, and the reserves are
        # cleared.
        if self._servers or has_jobs or self._setting() != AUTO:
            app = AppState(endpoints=tuple(app for app, _ in self._servers.values()))
            workloads = self._workloads(snapshot, app.endpoints)
            snapshot = replace(snapshot, app=app)
            requests = plan_reserves(snapshot, workloads, self._setting())
            short_holds = short_hold_gpus(snapshot, workloads, self._setting())
            if now - self._checked_seconds >= _PLACEMENT_SECONDS and self._setting() == AUTO:
                self._checked_seconds = now
                self._warn_unplaced(server_gpus(snapshot, workloads) if workloads else {})
        hardware.devices.draws.set_reserves(requests)
        hardware.devices.draws.set_short_holds(short_holds)

    def _workloads(self, snapshot: Snapshot, servers: Sequence[AppReading]) -> list[Workload]:
        """Match the node's workloads with the servers, which include briefly silent ones."""
        # A server in a job without GPUs must not be taken for another workload's.
        jobs = [job for job in self._jobs.job_table.held(*LIVE_PHASES) if not job.gpus]
        without_gpus = [own_workload(job, snapshot) for job in jobs]
        workloads = [*self._jobs.inventory.workloads(snapshot), *without_gpus]
        return [workload for workload in with_endpoints(workloads, servers) if workload.gpus]

    def _warn_unplaced(self, servers: Mapping[str, Sequence[str]]) -> None:
        """Warn at the second check: a starting server may answer before its GPUs are listed."""
        self._unplaced = {
            url: self._unplaced.get(url, 0) + 1 for url, gpus in servers.items() if not gpus
        }
        for url, checks in self._unplaced.items():
            if checks == 2:
                _log.warning(
                    "serving_reserve_missing",
                    detail=f"no GPU keeps a serving reserve for {url}, because its GPUs are "
                    "unknown; add its systemd unit, Slurm job or pod to `app_metrics_url` as #NAME",
                )

    async def run(self) -> None:
        """Report each invalid request of a scheduler's job once, until cancelled."""
        scheduler = self._scheduler
        reported = set[tuple[str, str]]()
        while scheduler is not None:
            jobs = [tracked.job for tracked in scheduler.jobs.running.values()]
            errors = {(job.id, job.power_reserve_error): job for job in jobs}
            for (_, error), job in errors.items():
                if error and (job.id, error) not in reported:
                    line = printable(f"serving reserve left at its default: {error}")
                    await self._executor.audit_event(
                        f"job {job.id}: {line}", target=f"job {job.id}"
                    )
                    with suppress(SchedulerError):
                        await scheduler.backend.warn(job, "PowerReserveInvalid", line)
            reported = set(errors)
            await trio.sleep(_CHECK_SECONDS)
        await trio.sleep_forever()
