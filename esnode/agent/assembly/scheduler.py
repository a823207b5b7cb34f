"""Builds the Slurm or Kubernetes integration. Imported only if `scheduler` is set."""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from esnode.base.clock import boottime_seconds
from esnode.config import Config, ConfigError
from esnode.control.conditions import ConditionMonitor
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import SCHEDULER
from esnode.control.schedulers import rack, status
from esnode.control.schedulers.dependencies import SchedulerDependencies
from esnode.control.schedulers.model import Backend
from esnode.control.schedulers.service import SchedulerService
from esnode.federation.service import ClusterService
from esnode.jobs.cluster.service import ClusterJobService
from esnode.power.node.controller import PowerController

if TYPE_CHECKING:
    from esnode.control.schedulers.kubernetes.pods import PodWatch


def make_scheduler(
    config: Config,
    environment: Mapping[str, str],
    *,
    state_folder: Path,
    executor: ActionExecutor,
    heat: ThermalMonitor,
    power: PowerController,
    migration: ClusterJobService,
    cluster: ClusterService,
    pods: PodWatch | None,
    emit: Callable[[str], None],
    monitor: ConditionMonitor | None = None,
    describe_own_limit: Callable[[str], str] = lambda job: "",
    is_own_limit_binding: Callable[[str], bool] = lambda gpu: False,
) -> SchedulerService:
    """Build the service and connect it to power, job listings and drains, without I/O."""
    folder = state_folder / "scheduler"
    peers = migration.peers
    if config.scheduler == "slurm":
        from esnode.control.schedulers.slurm.backend import SlurmBackend
        from esnode.control.schedulers.slurm.client import SlurmClient

        backend: Backend = SlurmBackend(
            SlurmClient(config.slurm_bin_path, environment),
            config,
            folder,
            agent_count=lambda: 1 + len(peers.others()),
            audit=partial(executor.audit_event, feature=SCHEDULER.name),
        )
    else:
        backend = _kubernetes_backend(pods)
    monitor = monitor or ConditionMonitor(
        peers=peers, heat=heat, power=power, work=migration.outbound.work, clock=boottime_seconds
    )
    service = SchedulerService(
        SchedulerDependencies(
            config=config,
            folder=folder,
            backend=backend,
            executor=executor,
            monitor=monitor,
            peers=peers,
            emit=emit,
            evictions=migration.evacuator.evictions,
        ),
        describe_own_limit=describe_own_limit,
        is_own_limit_binding=is_own_limit_binding,
    )
    power.demand_estimator.attach_scheduler(service)
    inventory = migration.outbound.work.inventory
    inventory.attach_scheduler(partial(status.scheduled_workloads, scheduler=service))
    migration.listing.attach_scheduler(
        partial(status.listed_jobs, service), lambda: "" if service.error else config.scheduler
    )
    migration.attach_scheduler(
        is_in_use=service.is_in_use,
        migrations=partial(status.describe_migrations, service),
        plan_drain=partial(status.plan_drain, service),
    )
    cluster.serve(rack.SCHEDULER_NODE, service.answer)
    return service


def _kubernetes_backend(pods: PodWatch | None) -> Backend:
    from esnode.control.schedulers.kubernetes.api import NodeApi
    from esnode.control.schedulers.kubernetes.backend import KubernetesBackend

    if pods is None:
        raise ConfigError(
            ['scheduler: "kubernetes" needs kubernetes_api_url, or a pod with a service account']
        )
    return KubernetesBackend(NodeApi(pods.client), pods)
