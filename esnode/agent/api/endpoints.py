"""Connects the routes to the agent's components, for the TCP server and the control socket."""

import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from esnode import __version__
from esnode.agent.api.access.guard import protect
from esnode.agent.api.access.recorder import AccessRecorder
from esnode.agent.api.access.requests import origin_of
from esnode.agent.api.auth import auth_policy_of
from esnode.agent.api.certificate import Certificate, TlsUnusable
from esnode.agent.api.control import make_control_app
from esnode.agent.api.control_socket import (
    ControlSocketUnusable,
    caller_of,
    close_control_socket,
    may_connect,
    open_control_socket,
)
from esnode.agent.api.listener import ListenError
from esnode.agent.api.metrics import with_metrics
from esnode.agent.api.names.audience import Audience
from esnode.agent.api.names.middleware import with_name_rules
from esnode.agent.api.node import add_status_routes, make_app
from esnode.agent.api.routes.audit import add_audit_search
from esnode.agent.api.routes.calibration import add_calibration_controls
from esnode.agent.api.routes.events import add_event_controls, add_event_views
from esnode.agent.api.routes.forwarding import add_forwarding_routes, serve_peers
from esnode.agent.api.routes.gpus import add_gpu_controls
from esnode.agent.api.routes.guardrails import add_guardrail_controls, add_guardrail_views
from esnode.agent.api.routes.migrations import add_migration_controls, add_migration_views
from esnode.agent.api.routes.peer_reads import READ, add_peer_reads, answer_read
from esnode.agent.api.routes.policy import add_policy_controls, add_policy_views
from esnode.agent.api.routes.settings import add_settings_view
from esnode.agent.api.server import CONTROL_CONNECTIONS_MAX, Server
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.base.socket_access import GROUP, USERS_GROUP
from esnode.base.state_dir import StateDirectory, StateUnusable
from esnode.base.thread_pools import thread_pool
from esnode.config import Config, LoadedConfig
from esnode.control.calibration import Calibrator
from esnode.control.executor import ActionExecutor
from esnode.control.policy.service import PolicyService
from esnode.drivers.release import GpuReleaseManager
from esnode.federation.service import ClusterService
from esnode.federation.view import ClusterView
from esnode.jobs.cluster.queries.forwarding import ForwardedRequests
from esnode.jobs.cluster.service import ClusterJobService
from esnode.jobs.manager import WorkloadManager
from esnode.model.routes.migration import SCHEDULER
from esnode.model.routes.route import Interface
from esnode.power.node.controller import PowerController
from esnode.telemetry.event_watch import EventWatch

if TYPE_CHECKING:
    from esnode.control.schedulers.service import SchedulerService

log = structlog.get_logger("esnode")

RETRY_SECONDS = 5.0
"""Retry interval after a failed write to the state directory."""
SOCKET_WAIT_SECONDS = 5.0
"""How long a hung group look-up for the control socket may delay metrics at start-up."""


@dataclass(slots=True, kw_only=True, eq=False)
class Endpoints:
    """The agent's two HTTP endpoints: the TCP server and the control socket.

    Both serve the "views", which only read. The "controls" change something, and are served on the
    control socket, where the kernel identifies the caller. Over TCP, only jobs can be controlled,
    and only with the configured token. `esnode.model.routes` gives each route its role.
    """

    snapshots: SnapshotCache
    cluster_service: ClusterService
    power: PowerController
    work: WorkloadManager
    executor: ActionExecutor
    migration: ClusterJobService
    events: EventWatch
    releasing: GpuReleaseManager
    audience: Audience
    settings: Callable[[], LoadedConfig] | None = None
    policies: PolicyService | None = None
    calibrator: Calibrator | None = None
    scheduler: SchedulerService | None = None
    add_views: Callable[[App], None] = lambda app: None
    """Adds further read-only routes to both endpoints."""
    add_controls: Callable[[App], None] = lambda app: None
    """Adds further routes to the control socket."""
    recorder: AccessRecorder = field(init=False)
    _control_app: App = field(init=False)
    _forwarded: ForwardedRequests = field(init=False)

    def __post_init__(self) -> None:
        self.recorder = AccessRecorder(self.cluster_service.events)
        app = make_control_app(
            self.cluster_service, ClusterView(self.cluster_service), self.power, self.work
        )
        add_guardrail_views(app, self.executor)
        add_guardrail_controls(app, self.executor)
        add_migration_views(app, self.migration, self.work)
        add_migration_controls(app, self.migration, self.work)
        add_gpu_controls(app, self.releasing)
        add_status_routes(app, self.snapshots, self.power)
        add_event_views(app, self.events)
        add_event_controls(app, self.events, lambda: self.work.snapshot)
        add_forwarding_routes(app, self.migration, self.executor.folder)
        add_audit_search(app, self.executor.folder)
        add_peer_reads(app, self.migration.peers)
        if self.settings is not None:
            add_settings_view(app, self.settings, shows_file=True)
        if self.policies is not None:
            add_policy_views(app, self.policies)
            add_policy_controls(app, self.policies)
        self._add_scheduler_routes(app, with_controls=True)
        if self.calibrator is not None:
            add_calibration_controls(app, self.calibrator)
        self.add_views(app)
        self.add_controls(app)
        protect(app, Interface.SOCKET, self.recorder, self.cluster_service.wait_for_start)
        self._control_app = app
        self._forwarded = serve_peers(
            app, self.migration, self.cluster_service, recorder=self.recorder
        )

    def make_server(self, config: Config) -> Server:
        """Build the TCP server.

        Raises:
            ListenError: the TLS certificate or key cannot be loaded.
        """
        view = ClusterView(self.cluster_service)
        app = make_app(
            self.snapshots,
            self.cluster_service,
            view,
            self.power,
            self.work,
            auth_policy_of(config),
        )
        add_guardrail_views(app, self.executor)
        add_migration_views(app, self.migration, self.work)
        add_event_views(app, self.events)
        self.add_views(app)
        if self.policies is not None:
            add_policy_views(app, self.policies)
        if self.settings is not None:
            add_settings_view(app, self.settings, shows_file=False)
        self._add_scheduler_routes(app, with_controls=False)
        protect(app, Interface.TCP, self.recorder, self.cluster_service.wait_for_start)
        self.cluster_service.serve(READ, partial(answer_read, app, recorder=self.recorder))
        served = with_name_rules(with_metrics(self.snapshots, app), self.audience.on_port)
        return Server(served, certificate=certificate(config))

    def _add_scheduler_routes(self, app: App, *, with_controls: bool) -> None:
        if self.scheduler is None:
            app.serve(SCHEDULER)(_no_scheduler)
            return
        from esnode.agent.api.routes.scheduler import add_scheduler_controls, add_scheduler_views

        add_scheduler_views(app, self.scheduler)
        if with_controls:
            add_scheduler_controls(app, self.scheduler)

    async def serve_control(
        self,
        state: StateDirectory,
        ready: trio.Event | None = None,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve the control socket. Connections wait in its backlog until `ready` is set.

        Reports started once the socket listens, or when the first attempt fails or stalls.
        """
        self.recorder.start_auditing(self.executor.audit_event)
        attempted = trio.Event()

        async def report_started() -> None:
            with trio.move_on_after(SOCKET_WAIT_SECONDS):
                await attempted.wait()
            task_status.started()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_started)
            sock = await _control_socket(state, attempted)
        server = Server(
            with_name_rules(
                with_metrics(self.snapshots, self._control_app), self.audience.on_socket
            ),
            places=CONTROL_CONNECTIONS_MAX,
            is_allowed=self._admit,
            caller_of=caller_of,
        )
        try:
            if ready is not None:
                await ready.wait()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._forwarded.run)
                await server.run([sock])
        finally:
            close_control_socket(sock, state.path)

    async def _admit(self, connection: socket.socket) -> bool:
        """Return whether the caller has any role on the control socket."""
        caller = caller_of(connection)
        if await may_connect(caller, USERS_GROUP, GROUP):
            return True
        origin = await origin_of({"state": {"caller": caller}}, Interface.SOCKET)
        await self.recorder.record_refusal(origin, None)
        return False


async def _no_scheduler(request: Request) -> Response:
    return error_response("No scheduler is configured.", 404, "no-scheduler")


async def _control_socket(state: StateDirectory, attempted: trio.Event) -> socket.socket:
    """Open the socket, retrying until it succeeds: a full disk may recover."""
    last_logged = ""
    while True:
        try:
            return await trio.to_thread.run_sync(
                open_control_socket,
                state.path,
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )  # the group look-up may block
        except ControlSocketUnusable as error:
            if str(error) != last_logged:
                log.warning("control_socket_unusable", detail=str(error))
            last_logged = str(error)
        finally:
            attempted.set()
        await trio.sleep(RETRY_SECONDS)


async def announce(
    state: StateDirectory,
    addresses: Sequence[str],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Write the listen addresses to the state directory, retrying until that succeeds.

    Reports started after the first attempt.
    """
    last_logged = ""
    while True:
        try:
            state.announce(addresses, __version__)
            break
        except StateUnusable as error:
            if str(error) != last_logged:
                log.warning("state_dir_unusable", detail=str(error))
            # Only the first attempt reports the start.
            if not last_logged:
                task_status.started()
            last_logged = str(error)
        await trio.sleep(RETRY_SECONDS)
    if not last_logged:
        task_status.started()


def certificate(config: Config) -> Certificate | None:
    """Load the configured TLS certificate; None without one."""
    if config.tls_certificate_path is None:
        return None
    try:
        return Certificate(config.tls_certificate_path, config.tls_key_path)
    except TlsUnusable as error:
        paths = " or ".join(dict.fromkeys((config.tls_certificate_path, str(config.tls_key_path))))
        raise ListenError(
            f"tls_certificate_path, tls_key_path: cannot load {paths}: {error}; HTTPS needs a PEM "
            "certificate chain and its key"
        ) from None


def url_of(listener: socket.socket, config: Config) -> str:
    """Return the base URL of a listening socket."""
    host, port = listener.getsockname()[:2]
    scheme = "https" if config.tls_certificate_path else "http"
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"
