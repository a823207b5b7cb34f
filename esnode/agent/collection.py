"""Runs the collectors, and restarts them when the configuration or the node's needs change."""

from typing import TYPE_CHECKING, NamedTuple

import trio

from cluster.status.conditions import Severity
from esnode.agent.assembly.components import Components
from esnode.control.guardrails.types import Mode
from esnode.jobs.inventory.metering import metrics_urls_of
from esnode.jobs.process.engine_key import engine_key
from esnode.telemetry.registry import make_plan, with_job_urls
from esnode.telemetry.scheduler import CollectorScheduler

if TYPE_CHECKING:
    from esnode.jobs.model.job import Job

QUICK_SECONDS = 60.0
"""Fast power and GPU polling continues this long after it was last needed."""

_RELEASE_SECONDS = 0.5


class _Needs(NamedTuple):
    """What the controllers need from collection, beyond the configuration."""

    is_quick: bool = False
    """Whether power and GPUs are read every second."""
    is_capping: bool = False
    """Whether the node enforces a power cap or calibrates, and so needs the BMC's total often."""
    job_urls: tuple[str, ...] = ()
    """The metrics endpoints of the running jobs."""


class CollectionLoop:
    """Keeps the collectors' plan in step with the configuration, the budget and the jobs."""

    def __init__(self, components: Components, scheduler: CollectorScheduler) -> None:
        self._components = components
        self._scheduler = scheduler
        self._needs = _Needs()
        self._live_jobs: tuple[Job, ...] = ()
        self._quick_until = 0.0
        self._plan_outdated = trio.Event()

    async def run(self) -> None:
        """Run the collectors until cancelled."""
        components = self._components
        while True:
            self._plan_outdated = trio.Event()
            needs = self._needs
            plan = make_plan(
                with_job_urls(components.current_config(), needs.job_urls),
                components.hardware,
                is_quick=needs.is_quick,
                is_capping=needs.is_capping,
                find_app_key=self._find_engine_key,
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._scheduler.run, plan)
                await self._plan_outdated.wait()
                nursery.cancel_scope.cancel()
            if not components.current_config().enable_gpu:
                await self.release_devices()

    @property
    def is_quick(self) -> bool:
        """Whether power and GPUs are read every second."""
        return self._needs.is_quick

    def replan(self) -> None:
        """Restart the collectors with a new plan."""
        self._plan_outdated.set()

    def adjust_polling(self) -> None:
        """Poll faster while the node has a power budget or jobs, and scrape the jobs' metrics."""
        components = self._components
        now = components.clock()
        is_capping = components.power.gate.is_governed or components.calibrator.is_active
        if is_capping or components.work.is_any_held:
            self._quick_until = now + QUICK_SECONDS
        self._live_jobs = components.work.live_jobs()
        needs = _Needs(
            is_quick=now < self._quick_until,
            is_capping=is_capping,
            job_urls=metrics_urls_of(self._live_jobs),
        )
        if needs != self._needs:
            self._needs = needs
            self.replan()

    def _find_engine_key(self, url: str) -> str | None:
        """Return the API key of the job with this metrics URL. A collector's thread calls this."""
        jobs = (job for job in self._live_jobs if url in metrics_urls_of([job]))
        return next(filter(None, map(engine_key, jobs)), None)

    async def release_devices(self) -> None:
        """Close device files, so that a driver can be unloaded; a hung driver is left behind."""
        with trio.move_on_after(_RELEASE_SECONDS, shield=True):
            await trio.to_thread.run_sync(
                self._components.hardware.release,
                abandon_on_cancel=True,
                limiter=trio.CapacityLimiter(1),
            )


def needs_every_second(components: Components, collection: CollectionLoop) -> bool:
    """Whether anything can change between two readings, or anyone expects to hear of the node."""
    guardrails = components.executor.guardrails
    conditions = components.condition_monitor.conditions
    return (
        collection.is_quick
        or components.cluster.host is not None
        or components.scheduler is not None
        or bool(components.power.meters.local)
        or any(guardrails.mode(name) is Mode.ENFORCE for name in guardrails.features)
        or any(condition.severity != Severity.INFO for condition in conditions)
    )
