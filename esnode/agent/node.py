"""The life of the agent process: start, tick, reload and stop.

Collectors run in their own loops. A tick derives a snapshot, passes it to the controllers and
publishes it. Controllers act in their own tasks, and lowering a cap never waits for a tick.
All of these tasks share one nursery. `_assembly` builds what this module runs.

Invariant: controllers start only once this process has locked the state directory, so two agents
never act for one node. Without that directory, telemetry still runs and power control fails closed.
"""

import contextlib
import gc
import signal
from collections.abc import Callable, Mapping, Sequence

import structlog
import trio

from cluster.base import system
from cluster.base.structs import replace
from cluster.status.model import NodeState
from esnode import __version__
from esnode.agent import telemetry_only
from esnode.agent.api.endpoints import announce
from esnode.agent.api.listener import ListenError
from esnode.agent.api.server import Server
from esnode.agent.assembly.components import Components
from esnode.agent.assembly.controllers import make_controllers
from esnode.agent.assembly.endpoints import make_endpoints, make_publisher
from esnode.agent.assembly.meter_settings import node_meter_settings
from esnode.agent.assembly.observations import gossiped_state
from esnode.agent.collection import CollectionLoop, needs_every_second
from esnode.agent.config_keeper import ConfigKeeper
from esnode.agent.controller import Controller
from esnode.agent.listening import Listener, open_or_substitute, open_when_usable
from esnode.agent.readiness import NOTIFY_VARIABLE, SystemdReadiness
from esnode.base import log as log_setup
from esnode.base.beat import REST_SECONDS_MAX, Beat
from esnode.base.clock import monotonic_seconds
from esnode.base.gate_socket import serve_gate_reason
from esnode.base.signals import run_with_graceful_shutdown
from esnode.base.state_dir import StateDirectory, StateInUse, StateUnusable
from esnode.base.timer import next_aligned_time
from esnode.config import KEYS, Config, ConfigError, LoadedConfig
from esnode.config.cluster_rates import RATE_KEYS, with_cluster_rates
from esnode.jobs.supervisor.system_state import is_system_stopping
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.departure import Stop
from esnode.telemetry.pipeline import TelemetryChange, TelemetryPipeline
from esnode.telemetry.registry import settings_of
from esnode.telemetry.scheduler import CollectorScheduler
from esnode.telemetry.worker import Clock

log = structlog.get_logger("esnode")

TICK_SECONDS = 1.0
FIRST_TICK_SECONDS = 0.15
"""Time for healthy collectors to return their first reading."""
STOP_SECONDS = 1.5
"""The deadline for all tasks to end, once shares are returned and peers and jobs are informed."""
GRACE_SECONDS = 0.2
"""Time for responses in progress to finish during shutdown."""

_STATE_RETRY_SECONDS = 2.0

Show = Callable[[Sequence[str], bytes], None]
"""Displays the listen addresses and the JSON status document."""


class Node:
    """One running agent. Opens nothing before `run`.

    Read `run`, `_start`, `_tick`, `_reload` and `_shut_down` first; the other methods are their
    details. The public attributes are the main components:

    - `power` enforces this node's share of each power budget.
    - `work` runs this node's jobs, and `migration` moves them between nodes.
    - `cluster_service` is the node's cluster membership: gossip, and requests to and from peers.
    - `executor` authorizes and audits automatic actions. `local_controllers` (cooling and
      throttling), `policies` and `scheduler` (Slurm or Kubernetes, if configured) request them.
    - `thermal_monitor` tracks GPU temperatures, and `events` GPU and kernel events.
    - `insights` keeps the history and the timeline, and analyses root causes.
    """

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
        """The settings in force. A reload replaces only those that need no restart."""
        self.addresses: list[str] = []
        """The base URLs, once the sockets are bound."""
        self._listener: Listener
        """Set by `run`."""
        self._loaded = loaded
        self._load_config = reload
        self._clock = clock
        self._show = show
        self._state: StateDirectory | None = None
        """None until the state directory is locked."""
        self._event_number = 0
        self._last_read_at = -1.0
        self._requested_stop: Stop | None = None
        self._stop = trio.Event()

        self._pipeline = TelemetryPipeline(settings_of(loaded.config))
        self._collectors = collection or CollectorScheduler(
            clock=clock, before_beat_seconds=FIRST_TICK_SECONDS
        )
        self._beat = Beat()
        self._collectors.call_after_rounds(self._beat.note_readings)
        self._components = components = Components(lambda: self.config, environment, clock)
        self._collection_loop = CollectionLoop(components, self._collectors)
        keeper = ConfigKeeper(components.state_folder, components.power, lambda: self._loaded)
        self._controllers = make_controllers(components, self._own_state, keeper)
        self._endpoints = make_endpoints(
            components, settings=lambda: replace(self._loaded_with_rates(), config=self.config)
        )
        self._publisher = make_publisher(components, self._controllers)
        self._supervisor = components.supervisor
        self._counters = components.counters
        self._meters = components.power.meters

        self.power = components.power
        self.work = components.work
        self.migration = components.migration
        self.cluster_service = components.cluster
        self.executor = components.executor
        self.local_controllers = components.local_controllers
        self.policies = components.policies
        self.scheduler = components.scheduler
        self.thermal_monitor = components.thermal_monitor
        self.events = components.hardware_events
        self.insights = components.insights

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until stopped; reports started once the agent answers requests.

        Raises:
            ListenError: the listen address or the TLS certificate is unusable, and the node has no
                power budget.
            StateInUse: another agent has locked the state directory.
        """
        self._beat.attach()
        self._lock_state_folder()
        self._endpoints.releasing.restore()
        try:
            make_server = self._endpoints.make_server
            self._listener, error = await open_or_substitute(self.config, make_server, self.power)
            async with trio.open_nursery() as nursery:
                await self._start(nursery)
                if error is not None:
                    nursery.start_soon(self._listen_when_usable, nursery, error)
                task_status.started()
                await self._stop.wait()
                await self._shut_down(nursery, self._listener.server)
            self._components.hardware.close_programs()
            await self._collection_loop.release_devices()
            log.info("agent_stopped")
        finally:
            if self._state is not None:
                self._state.close()

    async def _start(self, nursery: trio.Nursery) -> None:
        await nursery.start(self._watch_signals)
        await self._start_observing(nursery)
        await self._start_serving_and_controlling(nursery)
        log.info("agent_started", version=__version__, addresses=self.addresses)

    def _tick(self, now: float) -> None:
        """Derive a snapshot, pass it to each controller, and publish it."""
        self._follow_cluster_rates()
        snapshot = self._take_snapshot(now)
        for name, controller in self._controllers.items():
            self._supervisor.observe(name, controller, snapshot)
        self._publish(snapshot)
        with self._supervisor.guard("events"):
            self.events.tick(snapshot)
        self._collection_loop.adjust_polling()
        self._beat.end_tick()
        if needs_every_second(self._components, self._collection_loop):
            self._beat.wake()
        elif self._collectors.is_reading:
            self._beat.note_readings()

    def _reload(self) -> None:
        """Reload the configuration; if it is invalid, keep the current one."""
        self._beat.wake()
        try:
            self._loaded = self._load_config()
        except ConfigError as error:
            self._report_refused_reload(error)
            return
        self._apply_config(self._without_restart_keys(self._loaded_with_rates().config))
        self._counters.reloads_total += 1
        self._counters.is_last_reload_successful = True
        log.info("reload_applied", file=str(self._loaded.file or ""))

    async def _shut_down(self, nursery: trio.Nursery, server: Server) -> None:
        """End the event streams and responses, then every task. Caps and jobs stay as they are."""
        nursery.cancel_scope.deadline = trio.current_time() + STOP_SECONDS
        self._components.snapshots.close()
        self.cluster_service.events.close()
        self.events.close()
        await server.close(grace_seconds=GRACE_SECONDS)
        nursery.cancel_scope.cancel()

    # Details of the start

    async def _start_observing(self, nursery: trio.Nursery) -> None:
        """Start the tasks that also run without a state directory.

        An *advisory* task is restarted if it fails; the failure of any other ends the agent.
        """
        nursery.start_soon(self._collection_loop.run)
        meters = Controller(run=self._meters.run, is_advisory=True)
        await self._supervisor.start(nursery, "meters", meters)
        gate_reports = Controller(run=self._components.gate_reporter.run, is_advisory=True)
        await self._supervisor.start(nursery, "gate_reports", gate_reports)
        nursery.start_soon(self._tick_forever)
        nursery.start_soon(self.events.run, self._state is not None)

    async def _start_serving_and_controlling(self, nursery: trio.Nursery) -> None:
        """Open the control socket, then HTTP, and then start the controllers.

        Control requests wait for `ready`. Without a state directory, only HTTP starts now.
        """
        # The kill switch's signal would end the process until the executor handles it.
        for number in system.signals("SIGUSR2"):
            signal.signal(number, signal.SIG_IGN)
        self.addresses = self._listener.urls
        ready = trio.Event()
        if self._state is not None:  # commands must find the agent as soon as /healthz answers
            if system.IS_LINUX:
                await nursery.start(self._endpoints.serve_control, self._state, ready)
            await nursery.start(announce, self._state, self.addresses)
        await nursery.start(self._listener.server.run, self._listener.sockets)
        if self._state is not None:
            await self._start_controllers(nursery)
        elif system.IS_LINUX:
            nursery.start_soon(self._wait_for_state, nursery, ready)
        if system.IS_LINUX:
            state_folder = self._components.state_folder
            nursery.start_soon(serve_gate_reason, state_folder, lambda: self.power.gate.reason)
        ready.set()

    async def _listen_when_usable(self, nursery: trio.Nursery, error: ListenError) -> None:
        """Move from the temporary port to the configured address."""
        substitute = self._listener.server
        make_server = self._endpoints.make_server
        self._listener = await open_when_usable(self.config, make_server, self._components, error)
        await nursery.start(self._listener.server.run, self._listener.sockets)
        self.addresses = self._listener.urls
        if self._state is not None:
            await nursery.start(announce, self._state, self.addresses)
        log.info("listen_address_bound", addresses=self.addresses)
        await substitute.close(grace_seconds=GRACE_SECONDS)

    async def _start_controllers(self, nursery: trio.Nursery) -> None:
        for name, controller in self._controllers.items():
            await self._supervisor.start(nursery, name, controller)

    def _lock_state_folder(self) -> None:
        """Set `_state`, or report why the state directory is unusable."""
        try:
            self._state = StateDirectory(self._components.state_folder)
        except StateUnusable as error:
            # Telemetry needs no state: an agent in a read-only container still serves.
            if str(error) != self._components.state_problem:
                log.warning("state_dir_unusable", detail=str(error))
            self.cluster_service.explain_unusable(str(error))
            self.work.error = self._components.state_problem = str(error)

    async def _wait_for_state(self, nursery: trio.Nursery, ready: trio.Event) -> None:
        """Fail closed until the state directory is usable, then start the controllers."""
        async with trio.open_nursery() as waiting:
            reason = f"the state directory is unusable: {self._components.state_problem}"
            waiting.start_soon(self.power.run_failing_closed, reason)
            while self._state is None:
                await trio.sleep(_STATE_RETRY_SECONDS)
                with contextlib.suppress(StateInUse):
                    self._lock_state_folder()
            waiting.cancel_scope.cancel()
        log.info("state_dir_usable")
        self.work.error = self._components.state_problem = ""
        self._endpoints.releasing.restore()
        self.events.use_state()
        await self._start_controllers(nursery)
        await nursery.start(self._endpoints.serve_control, self._state, ready)
        await nursery.start(announce, self._state, self.addresses)

    # Details of the tick

    async def _tick_forever(self) -> None:
        """Tick once a second, unless the agent rests. Ticks missed by overload are only counted."""
        due = self._clock() + FIRST_TICK_SECONDS
        is_aligned = False
        while True:
            await trio.sleep(max(0.0, due - self._clock()))
            now = self._clock()
            self._counters.tick_lateness_seconds = now - due
            self._tick(now)
            self._show_latest()
            missed = int((self._clock() - due) / TICK_SECONDS)
            self._counters.ticks_skipped_total += missed
            due += (missed + 1) * TICK_SECONDS
            if self._beat.is_resting:
                await self._rest()
                due = self._clock() + -trio.current_time() % TICK_SECONDS
            elif not is_aligned:  # align later ticks with the collectors
                due = self._clock() + next_aligned_time(TICK_SECONDS) - trio.current_time()
                is_aligned = True

    async def _rest(self) -> None:
        self._components.snapshots.expect_rest(REST_SECONDS_MAX)
        await self._beat.rest()

    def _take_snapshot(self, now: float) -> Snapshot:
        """Derive a snapshot from the latest readings. `_event_number` rises if anything is new."""
        reading = self.events.with_events(self._collectors.reading())
        with self._supervisor.guard("meters"):
            reading = self._meters.add_node_meter(reading, now)
        out_of_service = frozenset[str]()
        with self._supervisor.guard("conditions"):
            out_of_service = self._components.gpu_drains.out_of_service()
        with self._supervisor.guard("expected-gpus"):
            reading = self._components.expected_gpus.with_expectations(reading)
        tick = self._pipeline.tick(reading, now=now, out_of_service=out_of_service)
        for change in tick.changes:
            log_state_change(change)
        read_times = (source.last_success_at_seconds or 0.0 for source in reading.sources)
        newest = max(read_times, default=0.0)
        if newest > self._last_read_at or tick.changes:
            self._last_read_at = newest
            self._event_number += 1
        return tick.snapshot

    def _publish(self, snapshot: Snapshot) -> None:
        self._counters.failing_controllers = self._supervisor.failing()
        conditions = self._components.condition_monitor.conditions
        self._counters.conditions = conditions
        self._publisher.post(snapshot, number=self._event_number, conditions=conditions)

    def _own_state(self, snapshot: Snapshot) -> NodeState:
        return gossiped_state(self._components, snapshot, self.addresses)

    def _show_latest(self) -> None:
        latest = self._components.snapshots.latest
        if self._show is not None and latest is not None:
            self._show(self.addresses, latest.status)

    # Details of a reload

    def _loaded_with_rates(self) -> LoadedConfig:
        return with_cluster_rates(self._loaded, self._components.cluster_rates.rates)

    def _follow_cluster_rates(self) -> None:
        host = self.cluster_service.host
        if host is not None and self._components.cluster_rates.follow(host.peer.roster.log.records):
            new = self._loaded_with_rates().config
            self.config = replace(self.config, **{key: getattr(new, key) for key in RATE_KEYS})
            self._pipeline.settings = settings_of(self.config)

    def _report_refused_reload(self, error: ConfigError) -> None:
        self._counters.reload_failures_total += 1
        self._counters.is_last_reload_successful = False
        for problem in error.problems:
            log.error("reload_refused", problem=problem)

    def _without_restart_keys(self, new: Config) -> Config:
        """Return `new` with the current value of each setting that needs a restart, and warn."""
        current_values = {}
        for key in KEYS.values():
            if key.is_reloadable or key.is_dormant:
                continue
            current = getattr(self.config, key.attribute)
            if getattr(new, key.attribute) != current:
                log.warning("reload_needs_restart", key=key.attribute)
                current_values[key.attribute] = current
        return replace(new, **current_values)

    def _apply_config(self, config: Config) -> None:
        self.config = config
        log_setup.configure(config.log_level, is_json=config.log_format == "json")
        self._pipeline.settings = settings_of(config)
        self._components.hardware.access.is_wanted = config.enable_gpu
        self._publisher.change(config)
        self._meters.configure(config.drivers)
        self._components.power.set_meter_settings(node_meter_settings(config))
        self._collection_loop.replan()

    # Details of the stop

    def stop(self) -> None:
        """Begin a graceful shutdown."""
        self._stop.set()

    @property
    def is_stopping(self) -> bool:
        """Whether shutdown has begun."""
        return self._stop.is_set()

    async def _watch_signals(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """SIGHUP reloads. SIGUSR1 announces the machine's shutdown, for which jobs are requeued.

        The others stop only the agent, unless systemd says that the machine is stopping.
        """
        numbers = system.signals("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK", "SIGUSR1")
        with trio.open_signal_receiver(*numbers) as received:
            task_status.started()
            async with trio.open_nursery() as stops:
                async for number in received:
                    if number in system.signals("SIGHUP"):
                        self._reload()
                        continue
                    log.info("agent_stopping", signal=signal.Signals(number).name)
                    is_shutdown = number in system.signals("SIGUSR1")
                    if not is_shutdown and self._requested_stop is None and self.work.runners:
                        # A site's own unit may send only SIGTERM.
                        is_shutdown = await trio.to_thread.run_sync(is_system_stopping)
                    stop = Stop.MACHINE if is_shutdown else Stop.AGENT
                    stops.start_soon(self._stop_on_request, stop)

    async def _stop_on_request(self, stop: Stop) -> None:
        """Return power shares and notify the peers, then stop. A shutdown also requeues the jobs.

        A shutdown overrides an agent's stop, and no signal cuts it short.
        """
        if self._requested_stop in (stop, Stop.MACHINE):
            return
        self._requested_stop = stop
        self.work.stop_starting("the agent is stopping")
        async with trio.open_nursery() as nursery:
            if stop is Stop.MACHINE:
                nursery.start_soon(self.work.shut_down)
            nursery.start_soon(self.power.end_burst)
            await self.power.return_shares(stop)
        # A shutdown may have been requested during any wait. Its task then stops the agent.
        if self._requested_stop is stop:
            await self._components.finish_usage_copies()
        if self._requested_stop is stop:
            await self.insights.stop_notices.announce()
        if self._requested_stop is stop:
            self._stop.set()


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
    environment = {name: value for name, value in environment.items() if name != NOTIFY_VARIABLE}
    node = Node(loaded, reload=reload, environment=environment, show=show)
    readiness = SystemdReadiness()
    # Exclude start-up objects from garbage collection, at the cost of about 0.5 MiB.
    gc.freeze()
    gc.enable()  # `esnode agent` disables it during imports
    run_with_graceful_shutdown(
        lambda: node.run(task_status=readiness), is_stopping=lambda: node.is_stopping
    )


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
