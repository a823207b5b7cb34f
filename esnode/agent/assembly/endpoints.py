"""Connects the components to the HTTP routes, and to the publisher of `/status` and `/metrics`."""

from collections.abc import Callable, Mapping
from typing import Any

from esnode.agent.api.endpoints import Endpoints
from esnode.agent.api.names.audience import Audience
from esnode.agent.api.publisher import SnapshotPublisher
from esnode.agent.api.routes.expected_gpus import add_gpu_acceptance
from esnode.agent.api.routes.power_limits import add_limit_routes
from esnode.agent.api.web import App
from esnode.agent.assembly.components import Components
from esnode.agent.assembly.observations import unusable_gpus
from esnode.agent.controller import Controller
from esnode.config import LoadedConfig
from esnode.drivers.release import GpuReleaseManager
from esnode.federation.cluster_peers import ClusterPeers
from esnode.model.routes.control import REPORT, USAGE_COPIES


def make_endpoints(components: Components, settings: Callable[[], LoadedConfig]) -> Endpoints:
    """Build the routes, without opening a socket. `settings` returns the settings in force."""

    def add_views(app: App) -> None:
        components.insights.add_routes(app)
        app.serve(REPORT)(components.report_api.get)
        app.serve(USAGE_COPIES)(components.report_api.get_copies)
        add_limit_routes(app, components.cluster, components.limit_recorder)

    def add_controls(app: App) -> None:
        components.insights.add_controls(app)
        add_gpu_acceptance(
            app,
            components.expected_gpus,
            components.power.deps.ledger_store,
            ClusterPeers(components.cluster, components.state_folder).own_name,
        )

    _register_control_status_sections(components)
    endpoints = Endpoints(
        snapshots=components.snapshots,
        cluster_service=components.cluster,
        power=components.power,
        work=components.work,
        executor=components.executor,
        migration=components.migration,
        events=components.hardware_events,
        audience=Audience(components.current_config, components.is_site_private),
        settings=settings,
        policies=components.policies,
        scheduler=components.scheduler,
        calibrator=components.calibrator,
        add_views=add_views,
        add_controls=add_controls,
        releasing=GpuReleaseManager(
            components.hardware.access,
            components.state_folder,
            components.power.read_boot_id,
            components.emitter("gpu"),
        ),
    )
    components.counters.requests_refused_total = endpoints.recorder.refusals_total
    return endpoints


def _register_control_status_sections(components: Components) -> None:
    sections = components.executor.status_sections
    monitor = components.condition_monitor
    sections["conditions"] = lambda: [condition.describe() for condition in monitor.conditions]
    sections["unusable_gpus"] = lambda: unusable_gpus(components)


def make_publisher(
    components: Components, controllers: Mapping[str, Controller]
) -> SnapshotPublisher:
    """Build the publisher. A controller that does not run on this system has no metrics."""

    def status_of(name: str) -> Callable[[], Any]:
        if name in controllers:
            return controllers[name].status
        return lambda: None

    return SnapshotPublisher(
        components.current_config(),
        components.counters,
        components.snapshots,
        count_cluster=status_of("cluster"),
        count_power=status_of("power"),
        count_jobs=status_of("jobs"),
        count_control=status_of("control"),
        count_events=components.hardware_events.stats,
        count_aiops=components.insights.aiops_stats,
        count_history=components.insights.history_stats,
        count_meters=components.power.meters.stats,
        more_status=components.insights.status,
    )
