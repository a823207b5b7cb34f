"""The agent process: builds every component and runs them in one nursery.

Collectors run in their own loops. Each second, a tick derives a snapshot, passes it to the
controllers and publishes it. Controllers act in their own loops, so lowering a cap never waits for
a tick.
"""

import contextlib
import gc
import signal
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import structlog
import trio

from cluster.base import system
from cluster.base.structs import replace
from cluster.rack.conditions import Condition, ConditionKind
from cluster.rack.model import NodeState
from esnode import __version__
from esnode.accounting import collector
from esnode.api.endpoints import Endpoints, announce, url_of
from esnode.api.listener import open_sockets
from esnode.api.power_limits import add_limit_routes
from esnode.api.publisher import AgentCounters, SnapshotPublisher
from esnode.api.report import ReportApi
from esnode.api.snapshot_cache import SnapshotCache
from esnode.api.web import App
from esnode.config import KEYS, Config, ConfigError, LoadedConfig, state_directory
from esnode.control.calibration.service import Calibrator
from esnode.control.conditions import ConditionMonitor
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.freeze import FreezeMonitor
from esnode.control.guardrails.rules import Pause
from esnode.control.lasting_conditions import LastingConditions
from esnode.control.stats import count_control
from esnode.control.status_conditions import (
    controller_conditions,
    gpu_conditions,
    telemetry_conditions,
)
from esnode.daemon import telemetry_only
from esnode.daemon.control_factory import make_executor
from esnode.daemon.controller import Controller
from esnode.daemon.event_factory import make_events
from esnode.daemon.insights import Insights
from esnode.daemon.kubernetes_factory import make_kubernetes_controllers
from esnode.daemon.migration_factory import make_migration_service
from esnode.daemon.power_factory import make_power_controller
from esnode.daemon.supervisor import Supervisor
from esnode.daemon.workload_factory import make_local_controllers, make_workloads
from esnode.drivers.release import GpuReleaseManager
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.condition_flags import flags_of
from esnode.federation.discovery import metrics_endpoint_of
from esnode.federation.gate_reports import GateReporter
from esnode.federation.node_state import digest
from esnode.federation.reports import membership_conditions
from esnode.federation.service import ClusterService
from esnode.federation.stats import cluster_stats
from esnode.migration.stats import count_for_rack, count_jobs
from esnode.policy.dependencies import PolicyDependencies
from esnode.policy.job_limits import JobLimits
from esnode.policy.service import PolicyService
from esnode.policy.serving_reserves import ServingReserves
from esnode.power._departure import Stop
from esnode.power._held_back import SiteLimitMonitor
from esnode.power.curtailment._fallback_recorder import FallbackRecorder
from esnode.power.curtailment.recorder import LimitRecorder
from esnode.power.stats import count_power
from esnode.readings.snapshot import Snapshot
from esnode.runtime import log as log_setup
from esnode.runtime.clock import boottime_seconds, monotonic_seconds, unix_seconds
from esnode.runtime.gate_socket import serve_gate_reason
from esnode.runtime.signals import run_with_graceful_shutdown
from esnode.runtime.state_dir import StateDirectory, StateInUse, StateUnusable
from esnode.runtime.timer import next_aligned_time
from esnode.telemetry.pipeline import TelemetryChange, TelemetryPipeline
from esnode.telemetry.registry import Hardware, make_plan, settings_of, with_job_urls
from esnode.telemetry.scheduler import CollectorScheduler
from esnode.telemetry.worker import Clock
from esnode.workloads._inventory.metering import metrics_urls_of
from esnode.workloads._inventory.workloads import OWN
from esnode.workloads._model.ids import JobId
from esnode.workloads._model.job import LIVE, Job
from esnode.workloads._placement.speed_monitor import SpeedMonitor
from esnode.workloads.supervisor._system_state import is_system_stopping

if TYPE_CHECKING:
    from esnode.accounting.recorder import UsageRecorder
    from esnode.schedulers.service import SchedulerService

log = structlog.get_logger("esnode")

TICK_SECONDS = 1.0
FIRST_TICK_SECONDS = 0.15
"""Time for healthy collectors to return their first reading."""
STOP_SECONDS = 1.5
"""The deadline for a graceful shutdown."""

QUICK_SECONDS = 60.0
"""Fast power and GPU polling continues this long after it was last needed."""

_STATE_RETRY_SECONDS = 2.0

GRACE_SECONDS = 0.2
"""Time for responses in progress to finish during shutdown."""

Show = Callable[[Sequence[str], bytes], None]
"""Displays the listen addresses and the JSON status document."""


class Node:
    """One running agent. Opens nothing before `run`."""

    def __init__(
        self,
        loaded: LoadedConfig,
        *,
        reload: Callable[[], LoadedConfig],
        environment: Mapping[str, str],
        clock: Clock = monotonic_seconds,
        collection: CollectorScheduler | None = None,
        show: Show | None = None,
    ) -> None:
        telemetry_only.check_settings(loaded.config)
        self.config = loaded.config
        self.addresses: list[str] = []
        """The base URLs, once the sockets are bound."""
        self._loaded = loaded
        self._reload = reload
        self._show = show
        self._state_path = state_directory(loaded.config, environment)
        self._state: StateDirectory | None = None
        self._state_error = ""
        self._cache = SnapshotCache(run_id=f"{int(unix_seconds() * 1000):x}")
        self._pipeline = TelemetryPipeline(settings_of(loaded.config))
        self._collection = collection or CollectorScheduler(
            clock=clock, before_beat_seconds=FIRST_TICK_SECONDS
        )
        self._clock = clock
        self._hardware = Hardware(loaded.config, environment)
        self.executor = make_executor(
            loaded.config, self._state_path, partial(self._emit, "control"), self._freeze_pause
        )
        self._supervisor = Supervisor(clock, self.executor.closing_tickets)
        self._counts = AgentCounters(controller_failures_total=self._supervisor.failures_total)
        self._event_number = 0
        self._last_read_at = -1.0
        self._stop = trio.Event()
        self._requested_stop: Stop | None = None
        self._replan = trio.Event()
        self._collection_needs: tuple[bool, bool, tuple[str, ...]] = (False, False, ())
        self._quick_until = 0.0
        self.power = make_power_controller(
            loaded.config, self._hardware, self._state_path, partial(self._emit, "power"),
            guard=self._supervisor.guard, environment=environment,
        )  # fmt: skip
        self._freeze = FreezeMonitor(self.power)
        self._meters = self.power.deps.meters
        self._meters.configure(loaded.config.drivers)
        self.events = make_events(
            loaded.config, self._hardware, self._state_path, self.power, partial(self._emit, "gpu")
        )
        self.cluster_service = ClusterService(
            state_folder=self._state_path,
            config=loaded.config,
            agent_version=__version__,
            power=self.power,
        )
        self.power.deps.rack_state.release_of = self.cluster_service.release_of
        self._gate_reporter = GateReporter(
            self.cluster_service, self.power, loaded.config.cluster_bind.host
        )
        self._limit_recorder = LimitRecorder(self.power, partial(self._emit, "power"))
        self._fallbacks = FallbackRecorder(self.power, partial(self._emit, "power"))
        self.thermal_monitor = ThermalMonitor(self.executor.rules_line, partial(self._emit, "heat"))
        self.work = make_workloads(
            loaded.config, self._hardware, self._state_path, self.power,
            self.executor, self.thermal_monitor, self._emit_job_event,
            risk_scores=self._risk_scores, is_own_limit_binding=self._is_own_limit_binding,
            describe_own_limit=lambda job: self._describe_own_limit(OWN, job.id),
        )  # fmt: skip
        self.local_controllers = make_local_controllers(
            loaded.config, self.executor, self.thermal_monitor, self.power, self.work,
            partial(self._emit, "heat"),
        )  # fmt: skip
        self._monitor = ConditionMonitor(
            neighbours=ClusterPeers(self.cluster_service, self._state_path),
            heat=self.thermal_monitor,
            power=self.power, work=self.work, clock=boottime_seconds,
            emit=partial(self._emit, "power"), emit_hardware=self._emit,
        )  # fmt: skip
        self._lasting = LastingConditions(self.power, boottime_seconds)
        self.migration = make_migration_service(
            loaded.config, self.work, self.cluster_service, self.executor, self.thermal_monitor,
            self.power,
            self._state_path, self._emit_migration_event, self._monitor,
        )  # fmt: skip
        self.executor.status_sections["conditions"] = lambda: [
            c.describe() for c in self._monitor.conditions
        ]
        self.executor.status_sections["unusable_gpus"] = self._unusable_gpus
        self.insights = Insights(
            loaded.config, environment, state_folder=self._state_path, cache=self._cache,
            cluster=self.cluster_service, power=self.power, work=self.work,
            hardware_events=self.events,
        )  # fmt: skip
        self.scheduler = self._make_scheduler(environment)
        self.policies = self._make_policies()
        self._job_limits = JobLimits(
            self._state_path, lambda: self.config.job_power_limits,
            power=self.power, jobs=self.work, scheduler=self.scheduler, executor=self.executor,
        )  # fmt: skip
        self._reserves = ServingReserves(
            lambda: self.config.power_serving_reserve,
            power=self.power, jobs=self.work, scheduler=self.scheduler, executor=self.executor,
        )  # fmt: skip
        self._calibrator = Calibrator(
            self.power, self.work, self.migration.peers, self.executor, self._state_path
        )
        self._site_limits = SiteLimitMonitor(self.power)
        self._usage = self._make_usage_recorder()
        self._report = ReportApi(self._usage, ClusterPeers(self.cluster_service, self._state_path))
        self.cluster_service.rpc_handlers[collector.RPC] = self._report.answer
        self._controllers = self._make_controllers() | make_kubernetes_controllers(
            loaded.config, environment, self._state_path, self.cluster_service, self.power
        )
        if not system.IS_LINUX:
            self._keep_only_telemetry()
        self._endpoints = self._make_endpoints()
        self._publisher = self._make_publisher()

    def _keep_only_telemetry(self) -> None:
        """Drop the controllers that need Linux. Their routes stay, and report the reason."""
        kept = telemetry_only.CONTROLLERS
        self._controllers = {name: one for name, one in self._controllers.items() if name in kept}
        advice = "; select a node with --socket ssh://NODE"
        self.cluster_service.error = system.needs_linux("cluster membership") + advice
        self.power.deps.record(ledger_error=system.needs_linux("power control") + advice)
        self.work.error = system.needs_linux("job scheduling")

    def _freeze_pause(self) -> Pause | None:
        return self._freeze.pause()

    def _unusable_gpus(self) -> dict[str, str]:
        gpus = self.work.snapshot.gpus if self.work.snapshot else ()
        down = {gpu.uuid: f"it does not answer: {gpu.reason}" for gpu in gpus if gpu.is_up is False}
        return {**down, **self.migration.scheduler.local_scheduler.refusals()}

    def _risk_scores(self) -> Mapping[str, int]:
        return self.insights.risk_scores()

    def _describe_own_limit(self, kind: str, job: str) -> str:
        return self._job_limits.describe(kind, job)

    def _is_own_limit_binding(self, gpu: str) -> bool:
        return self._job_limits.is_binding(gpu)

    def _make_scheduler(self, environment: Mapping[str, str]) -> "SchedulerService | None":
        if self.config.scheduler == "none":
            return None
        from esnode.daemon.scheduler_factory import make_scheduler

        return make_scheduler(
            self.config, environment, state_folder=self._state_path, executor=self.executor,
            heat=self.thermal_monitor, power=self.power, migration=self.migration,
            cluster=self.cluster_service,
            pods=self.insights.pods, emit=partial(self._emit, "control"), monitor=self._monitor,
            describe_own_limit=partial(self._describe_own_limit, self.config.scheduler),
            is_own_limit_binding=self._is_own_limit_binding,
        )  # fmt: skip

    def _make_policies(self) -> PolicyService:
        return PolicyService(
            PolicyDependencies(
                config=self.config,
                state_folder=self._state_path,
                executor=self.executor,
                power=self.power,
                jobs=self.work,
                migration=self.migration,
                cluster=self.cluster_service,
                risk_scores=self._risk_scores,
                emit=partial(self._emit, "policy"),
                scheduler=self.scheduler,
            )
        )

    def _make_usage_recorder(self) -> "UsageRecorder | None":
        if not self.config.enable_accounting:
            return None
        from esnode.accounting import recorder, sources, store

        inputs = sources.UsageSources(
            lambda: self.config, jobs=self.work, power=self.power, policies=self.policies,
            curves=self.migration.scheduler.curves, scheduler=self.scheduler,
        )  # fmt: skip
        return recorder.UsageRecorder(
            inputs, store.UsageStore(self._state_path), self.power.uncapped_draws
        )

    def _make_controllers(self) -> dict[str, Controller]:
        """Return all controllers, in the order in which they start and observe."""
        advisory = partial(Controller, is_advisory=True)
        optional = self.insights.controllers()
        if scheduler := self.scheduler:
            optional["scheduler"] = advisory(run=scheduler.run, observe=scheduler.observe)
        if usage := self._usage:
            optional["accounting"] = advisory(run=usage.run, observe=usage.observe)
        if self.config.control_overdraw != "off":
            from esnode.control.overdraw import OverdrawController

            overdraw = OverdrawController(
                monitor=self._monitor, executor=self.executor,
                evictions=self.migration.evacuator.evictions,
                scheduler=scheduler.evacuator if scheduler else None,
                scheduler_jobs=lambda: list(scheduler.jobs.running) if scheduler else [],
            )  # fmt: skip
            optional["overdraw"] = advisory(run=overdraw.run)
        speeds = SpeedMonitor(
            self.work.inventory, self.migration.scheduler.curves, self._state_path
        )
        return {
            "control": Controller(  # guardrails and the kill switch
                run=self.executor.run,
                status=lambda: replace(
                    count_control(self.executor.rules, self.executor.now),
                    policy=self.policies.stats(),
                ),
                reports_started=True,
            ),
            # These four restore their limits before the power controller writes any.
            "thermal": advisory(
                run=self.local_controllers.cooling.run,
                observe=lambda snapshot: self.thermal_monitor.tick(snapshot, self._clock()),
                reports_started=True,
            ),
            "policy": advisory(
                run=self.policies.run,
                observe=self.policies.observe,
                conditions=self.policies.conditions,
                reports_started=True,
            ),
            "job-limits": advisory(
                run=self._job_limits.run,
                observe=self._job_limits.observe,
                conditions=self._job_limits.conditions,
                reports_started=True,
            ),
            "calibration": advisory(run=self._calibrator.run, reports_started=True),
            "serving": advisory(run=self._reserves.run, observe=self._reserves.observe),
            "sharing": advisory(run=self.local_controllers.throttler.run),
            "capabilities": advisory(run=self.local_controllers.prober.run),
            "conditions": advisory(run=trio.sleep_forever, observe=self._observe_conditions),
            "power": Controller(
                run=self.power.run,
                observe=self._observe_power,
                status=lambda: count_power(
                    self.power, self._usage.work_seconds if self._usage else ()
                ),
            ),
            "limit-recorder": advisory(
                run=self._limit_recorder.run, conditions=self._limit_recorder.conditions
            ),
            "jobs": Controller(
                run=self.work.run,
                observe=self.work.tick,
                status=lambda: count_jobs(self.work, self.migration),
            ),
            "job-speeds": advisory(run=speeds.run, observe=speeds.observe),
            "migration": Controller(run=self.migration.run, conditions=self.migration.conditions),
            "cluster": Controller(
                run=self.cluster_service.run,
                observe=lambda snapshot: self.cluster_service.publish(
                    partial(self._own_state, snapshot)
                ),
                status=lambda: cluster_stats(self.cluster_service),
            ),
            **optional,
        }

    def _make_endpoints(self) -> Endpoints:
        return Endpoints(
            board=self._cache,
            peering=self.cluster_service,
            power=self.power,
            work=self.work,
            acting=self.executor,
            moves=self.migration,
            events=self.events,
            settings=lambda: replace(self._loaded, config=self.config),
            policies=self.policies,
            scheduler=self.scheduler,
            calibrator=self._calibrator,
            add_views=self._add_views,
            releasing=GpuReleaseManager(
                self._hardware.access, self._state_path, self.power.deps.read_boot_id,
                partial(self._emit, "gpu"),
            ),
        )  # fmt: skip

    def _add_views(self, app: App) -> None:
        self.insights.add_routes(app)
        app.get("/v1/report")(self._report.get)
        add_limit_routes(app, self.cluster_service, self._limit_recorder)

    def _make_publisher(self) -> SnapshotPublisher:
        def status_of(name: str) -> Callable[[], Any]:
            return self._controllers[name].status if name in self._controllers else lambda: None

        return SnapshotPublisher(
            self.config,
            self._counts,
            self._cache,
            status_of("cluster"),
            status_of("power"),
            status_of("jobs"),
            status_of("control"),
            self.events.stats,
            count_aiops=self.insights.aiops_stats,
            count_history=self.insights.history_stats,
            count_meters=self._meters.stats,
            more_status=self.insights.status,
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until stopped; reports started once the sockets are bound.

        Raises:
            ListenError: the listen address cannot be bound.
            StateInUse: another agent has locked the state directory.
        """
        self._take_state_folder()
        self._endpoints.releasing.recall()
        try:
            await self._run(open_sockets(self.config.listen_address), self._state, task_status)
        finally:
            if self._state is not None:
                self._state.close()

    def _take_state_folder(self) -> None:
        try:
            self._state = StateDirectory(self._state_path)
        except StateUnusable as error:
            # Telemetry needs no state: an agent in a read-only container still serves.
            if str(error) != self._state_error:
                log.warning("state_dir_unusable", detail=str(error))
            self.cluster_service.explain_unusable(str(error))
            self.work.error = self._state_error = str(error)

    async def _wait_for_state(self, nursery: trio.Nursery, ready: trio.Event) -> None:
        """Fail closed until the state directory is usable, then start the controllers."""
        async with trio.open_nursery() as waiting:
            waiting.start_soon(self.power.run_without_state, self._state_error)
            while self._state is None:
                await trio.sleep(_STATE_RETRY_SECONDS)
                with contextlib.suppress(StateInUse):
                    self._take_state_folder()
            waiting.cancel_scope.cancel()
        log.info("state_dir_usable")
        self.work.error = self._state_error = ""
        self._endpoints.releasing.recall()
        await self._start_controllers(nursery)
        await nursery.start(self._endpoints.serve_control, self._state, ready)
        await nursery.start(announce, self._state, self.addresses)

    async def _start_controllers(self, nursery: trio.Nursery) -> None:
        for name, controller in self._controllers.items():
            await self._supervisor.start(nursery, name, controller)

    async def _run(
        self,
        sockets: list[socket.socket],
        state: StateDirectory | None,
        task_status: trio.TaskStatus[None],
    ) -> None:
        server = self._endpoints.make_server(self.config)
        async with trio.open_nursery() as nursery:
            await nursery.start(self._watch_signals)
            nursery.start_soon(self._collect)
            meters = Controller(run=self._meters.run, is_advisory=True)
            await self._supervisor.start(nursery, "meters", meters)
            reporter = Controller(run=self._gate_reporter.run, is_advisory=True)
            await self._supervisor.start(nursery, "gate_reports", reporter)
            nursery.start_soon(self._tick_forever)
            nursery.start_soon(self.events.run, state is not None)
            for number in system.signals("SIGUSR2"):
                signal.signal(number, signal.SIG_IGN)
            self.addresses = [url_of(sock, self.config) for sock in sockets]
            ready = trio.Event()
            if state is not None:  # commands must find the agent as soon as /healthz answers
                if system.IS_LINUX:
                    await nursery.start(self._endpoints.serve_control, state, ready)
                await nursery.start(announce, state, self.addresses)
            await nursery.start(server.run, sockets)
            if state is not None:
                await self._start_controllers(nursery)
            elif system.IS_LINUX:
                nursery.start_soon(self._wait_for_state, nursery, ready)
            if system.IS_LINUX:
                nursery.start_soon(
                    serve_gate_reason, self._state_path, lambda: self.power.deps.gate.reason
                )
            ready.set()
            log.info("agent_started", version=__version__, addresses=self.addresses)
            task_status.started()
            await self._stop.wait()
            nursery.cancel_scope.deadline = trio.current_time() + STOP_SECONDS
            self._cache.close()
            self.cluster_service.events.close()
            self.events.close()
            await server.close(grace_seconds=GRACE_SECONDS)
            nursery.cancel_scope.cancel()
        self._hardware.close_programs()
        await self._release()
        log.info("agent_stopped")

    def stop(self) -> None:
        """Begin a graceful shutdown."""
        self._stop.set()

    @property
    def is_stopping(self) -> bool:
        """Whether shutdown has begun."""
        return self._stop.is_set()

    async def _collect(self) -> None:
        """Run the collectors, restarting them when the configuration changes."""
        while True:
            replan = self._replan = trio.Event()
            is_quick, is_capping, job_urls = self._collection_needs
            config = with_job_urls(self.config, job_urls)
            plan = make_plan(config, self._hardware, is_quick=is_quick, is_capping=is_capping)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._collection.run, plan)
                await replan.wait()
                nursery.cancel_scope.cancel()
            if not self.config.enable_gpu:
                await self._release()

    async def _release(self) -> None:
        """Close device files, so that a driver can be unloaded; a hung driver is left behind."""
        with trio.move_on_after(0.5, shield=True):
            await trio.to_thread.run_sync(
                self._hardware.release, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
            )

    async def _tick_forever(self) -> None:
        due = self._clock() + FIRST_TICK_SECONDS
        is_in_step = False
        while True:
            await trio.sleep(max(0.0, due - self._clock()))
            now = self._clock()
            self._counts.tick_lateness_seconds = now - due
            self._tick(now)
            self._show_latest()
            missed = int((self._clock() - due) / TICK_SECONDS)
            self._counts.ticks_skipped_total += missed
            due += (missed + 1) * TICK_SECONDS
            if not is_in_step:  # align later ticks with the collectors
                due = self._clock() + next_aligned_time(TICK_SECONDS) - trio.current_time()
                is_in_step = True

    def _tick(self, now: float) -> None:
        reading = self.events.with_events(self._collection.reading())
        with self._supervisor.guard("meters"):
            reading = self._meters.add_node_meter(reading, now)
        tick = self._pipeline.tick(reading, now=now)
        for change in tick.changes:
            log_state_change(change)
        newest = max((s.last_success_at_seconds or 0.0 for s in reading.sources), default=0.0)
        if newest > self._last_read_at or tick.changes:
            self._last_read_at = newest
            self._event_number += 1
        for name, controller in self._controllers.items():
            self._supervisor.observe(name, controller, tick.snapshot)
        self._counts.failing_controllers = self._supervisor.failing()
        conditions = self._counts.conditions = self._monitor.conditions
        self._publisher.post(tick.snapshot, number=self._event_number, conditions=conditions)
        with self._supervisor.guard("events"):
            self.events.tick(tick.snapshot)
        self._adjust_polling()

    def _observe_conditions(self, snapshot: Snapshot) -> None:
        self._monitor.update(self._report_conditions(snapshot))

    def _observe_power(self, snapshot: Snapshot) -> None:
        drains = (ConditionKind.DRAINED, ConditionKind.SCHEDULER_DRAINED)
        has_jobs = self.work.is_any_held or bool(self.scheduler and self.scheduler.jobs.running)
        self.power.deps.departure.observe(
            snapshot,
            is_drained=any(condition.kind in drains for condition in self._monitor.conditions),
            has_work=has_jobs or self._calibrator.is_active,
        )
        self.power.tick(snapshot)

    def _report_conditions(self, snapshot: Snapshot) -> Iterator[Condition]:
        yield from self._supervisor.conditions()  # first: reported even if a later source fails
        for controller in self._controllers.values():
            yield from controller.conditions()
        yield from self._freeze.conditions()
        yield from self._fallbacks.conditions()
        yield from self._lasting.update(snapshot)
        yield from self._site_limits.conditions(snapshot)
        yield from membership_conditions(self.cluster_service.host)
        yield from telemetry_conditions(snapshot)
        yield from gpu_conditions(
            snapshot,
            self.thermal_monitor.decisions,
            self.migration.scheduler.local_scheduler.refusals(),
        )
        is_observed = (
            self.config.power_control == "observe"
            and self.cluster_service.rack_power.budget_watts is not None
        )
        rules, now = self.executor.rules, self.executor.now
        yield from controller_conditions(rules, now, is_budget_observed=is_observed)
        yield from self.scheduler.conditions() if self.scheduler else ()

    def _own_state(self, snapshot: Snapshot) -> NodeState:
        lag_seconds = self._counts.tick_lateness_seconds
        state = digest(snapshot, agent_version=__version__, loop_lag_seconds=lag_seconds)
        return replace(
            state,
            metrics_endpoint=metrics_endpoint_of(self.addresses[0]) if self.addresses else None,
            jobs=count_for_rack(self.work, self.migration),
            work=self.migration.listing.digest(),
            flags=flags_of(self._monitor.conditions),
            conditions=self._monitor.conditions,
        )

    def _adjust_polling(self) -> None:
        """Poll faster while the node has a power budget or jobs, and scrape the jobs' metrics."""
        now = self._clock()
        is_capping = self.power.deps.gate.is_governed or self._calibrator.is_active
        if is_capping or self.work.is_any_held:
            self._quick_until = now + QUICK_SECONDS
        urls = metrics_urls_of(self.work.job_table.held(*LIVE))
        asked = now < self._quick_until, is_capping, urls
        if asked != self._collection_needs:
            self._collection_needs = asked
            self._replan.set()

    def _emit(self, kind: str, line: str) -> None:
        self.cluster_service.events.add(kind, kind, reason=line)

    def _emit_job_event(self, kind: str, job: Job, line: str) -> None:
        self.cluster_service.events.add(
            "job", job.name, step=kind, reason=line, jobs=(job.name, job.id)
        )
        if self.insights.aiops:
            self.insights.aiops.job_changed(job)
        self.migration.handle_job_event(kind)

    def _emit_migration_event(self, kind: str, job_id: JobId, line: str) -> None:
        job = self.work.job_table.get(job_id)
        name = job_id if job is None else job.name or job_id
        self.cluster_service.events.add("job", name, step=kind, reason=line, jobs=(name, job_id))
        self.migration.handle_job_event(kind)

    def _show_latest(self) -> None:
        latest = self._cache.latest
        if self._show is not None and latest is not None:
            self._show(self.addresses, latest.status)

    async def _watch_signals(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        numbers = system.signals("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK", "SIGUSR1")
        with trio.open_signal_receiver(*numbers) as received:
            task_status.started()
            async with trio.open_nursery() as stops:
                async for number in received:
                    if number in system.signals("SIGHUP"):
                        self._apply_new_configuration()
                        continue
                    log.info("agent_stopping", signal=signal.Signals(number).name)
                    is_shutdown = number in system.signals("SIGUSR1")
                    if not is_shutdown and self._requested_stop is None and self.work.runners:
                        # A site's own unit may send only SIGTERM.
                        is_shutdown = await trio.to_thread.run_sync(is_system_stopping)
                    stop = Stop.MACHINE if is_shutdown else Stop.AGENT
                    stops.start_soon(self._stop_on_request, stop)

    async def _stop_on_request(self, stop: Stop) -> None:
        """Stop the agent. A shutdown overrides an agent's stop, and no signal cuts it short."""
        if self._requested_stop in (stop, Stop.MACHINE):
            return
        self._requested_stop = stop
        self.work.stop_starting("the agent is stopping")
        async with trio.open_nursery() as nursery:
            if stop is Stop.MACHINE:
                nursery.start_soon(self.work.shut_down)
            await self.power.return_shares(stop)
        if self._requested_stop is stop:
            await self.insights.stop_notices.announce()
        if self._requested_stop is stop:
            self._stop.set()

    def _apply_new_configuration(self) -> None:
        """Reload the configuration; if it is invalid, keep the current one."""
        try:
            loaded = self._reload()
        except ConfigError as error:
            self._counts.reload_failures_total += 1
            self._counts.is_last_reload_successful = False
            for problem in error.problems:
                log.error("reload_refused", problem=problem)
            return
        self._loaded = loaded
        restart_keys = self._keys_that_need_a_restart(loaded.config)
        for name in restart_keys:
            log.warning("reload_needs_restart", key=name)
        self.config = replace(
            loaded.config, **{name: getattr(self.config, name) for name in restart_keys}
        )
        log_setup.configure(self.config.log_level, is_json=self.config.log_format == "json")
        self._pipeline.settings = settings_of(self.config)
        self._hardware.access.is_wanted = self.config.enable_gpu
        self._publisher.change(self.config)
        self._meters.configure(self.config.drivers)
        self._counts.reloads_total += 1
        self._counts.is_last_reload_successful = True
        self._replan.set()
        log.info("reload_applied", file=str(loaded.file or ""))

    def _keys_that_need_a_restart(self, new: Config) -> list[str]:
        return [
            key.attribute
            for key in KEYS.values()
            if not key.is_reloadable
            and not key.is_dormant
            and getattr(new, key.attribute) != getattr(self.config, key.attribute)
        ]


def run_agent(
    loaded: LoadedConfig,
    *,
    reload: Callable[[], LoadedConfig],
    environment: Mapping[str, str],
    show: Show | None = None,
) -> None:
    """Run one agent in this process until it is told to stop. `show` is called every second."""
    log_setup.configure(loaded.config.log_level, is_json=loaded.config.log_format == "json")
    for name in loaded.dormant_keys_in_use():
        log.warning("key_has_no_effect", key=name)
    for warning in loaded.warnings:
        log.warning("variable_ignored", detail=warning)
    node = Node(loaded, reload=reload, environment=environment, show=show)
    # Exclude start-up objects from garbage collection, at the cost of about 0.5 MiB.
    gc.freeze()
    gc.enable()  # `esnode agent` disables it during imports
    run_with_graceful_shutdown(node.run, is_stopping=lambda: node.is_stopping)


def log_state_change(change: TelemetryChange) -> None:
    """Log a state change at a level that matches its severity."""
    if change.after in ("failed", "stalled", "raised", "off"):
        emit = log.warning
    elif change.before == "pending" and change.after == "ok":
        emit = log.debug
    else:
        emit = log.info
    emit(
        "state_changed",
        subject=change.subject,
        before=change.before,
        after=change.after,
        **({"detail": change.detail} if change.detail else {}),
    )
