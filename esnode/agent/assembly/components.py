"""Builds every component of the agent, in dependency order.

The *executor* authorizes and audits automatic actions, by rules called the *guardrails*. `work` is
the manager of this node's jobs. A job's *own limit* is a GPU power limit that the job asked for. An
*emitter* adds messages to the node's timeline of events.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId
from esnode import __version__
from esnode.agent.api.publisher import AgentCounters
from esnode.agent.api.routes.report import ReportApi
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.agent.assembly.control import make_executor
from esnode.agent.assembly.events import make_events
from esnode.agent.assembly.meter_settings import node_meter_settings
from esnode.agent.assembly.migration import make_migration_service
from esnode.agent.assembly.power import make_power_controller
from esnode.agent.assembly.workloads import make_local_controllers, make_workloads
from esnode.agent.expected_gpus import ExpectedGpus
from esnode.agent.insights import Insights
from esnode.agent.supervisor import Supervisor
from esnode.base.clock import boottime_seconds, unix_seconds
from esnode.config import Config, state_directory
from esnode.control.calibration import Calibrator
from esnode.control.conditions import ConditionMonitor
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.freeze import FreezeMonitor
from esnode.control.guardrails.rules import Pause
from esnode.control.lasting_conditions import LastingConditions
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.policy.job_limits import JobLimits
from esnode.control.policy.service import PolicyService
from esnode.control.policy.serving_reserves import ServingReserves
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.gate_reports import GateReporter
from esnode.federation.rate_records import ClusterRates
from esnode.federation.service import ClusterService
from esnode.insights.accounting.survey import USAGE
from esnode.jobs.cluster.evacuation.gpu_drains import GpuDrains
from esnode.jobs.inventory.workloads import OWN
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.model.releases import Release
from esnode.power.curtailment.fallback_recorder import FallbackRecorder
from esnode.power.curtailment.recorder import LimitRecorder
from esnode.power.node.held_back import SiteLimitMonitor
from esnode.telemetry.registry import Hardware
from esnode.telemetry.worker import Clock

if TYPE_CHECKING:
    from esnode.control.schedulers.service import SchedulerService
    from esnode.control.schedulers.slurm.privacy import SlurmPrivacy
    from esnode.insights.accounting.copies.holder import CopyHolder
    from esnode.insights.accounting.copies.sender import CopySender
    from esnode.insights.accounting.recorder import UsageRecorder


class Components:
    """The parts of one agent.

    Each `_build_*` step uses only what the earlier steps have built. Where a component needs one
    that is built later, it gets a method of this class as a callback, which looks the later
    component up when it is called. No constructor may call such a callback.
    """

    def __init__(
        self, current_config: Callable[[], Config], environment: Mapping[str, str], clock: Clock
    ) -> None:
        """Only components that follow a reload keep `current_config`; the others get its value."""
        self.current_config = current_config
        self.environment = environment
        self.clock = clock
        config = current_config()
        self.state_folder = state_directory(config, environment)
        self.snapshots = SnapshotCache(run_id=f"{int(unix_seconds() * 1000):x}")
        self.hardware = Hardware(config, environment)
        self.listen_problem = ""
        """Why the listen address is not being served; empty while it is."""
        self.state_problem = ""
        """Why the state directory is unusable; otherwise empty."""
        self._build_guardrails(config)
        self._build_power_and_cluster(config)
        self._build_jobs(config)
        self._build_insights_and_policies(config)
        self._build_accounting(config)
        self.slurm_privacy = _make_slurm_privacy(config, environment)

    def is_site_private(self) -> bool:
        """Whether the site's scheduler keeps users' jobs from each other."""
        return self.slurm_privacy is not None and self.slurm_privacy.is_private

    async def finish_usage_copies(self) -> None:
        """Complete this node's copies on its peers. A failure must not hold up a stop."""
        if self.usage_sender is not None:
            with self.supervisor.guard("usage-sender"):
                await self.usage_sender.finish()

    def _build_guardrails(self, config: Config) -> None:
        self.executor = make_executor(
            config, self.state_folder, self.emitter("control"), self._freeze_pause
        )
        self.supervisor = Supervisor(self.clock, self.executor.closing_tickets)
        self.counters = AgentCounters(controller_failures_total=self.supervisor.failures_total)

    def _build_power_and_cluster(self, config: Config) -> None:
        self.power = make_power_controller(
            config,
            self.hardware,
            self.state_folder,
            self.emitter("power"),
            guard=self.supervisor.guard,
            environment=self.environment,
            release_of=self._release_of,
        )
        self.freeze_monitor = FreezeMonitor(self.power)
        self.power.meters.configure(config.drivers)
        self.power.set_meter_settings(node_meter_settings(config))
        self.hardware_events = make_events(
            config, self.hardware, self.state_folder, self.power, self.emitter("gpu")
        )
        sysfs = None if self.hardware.is_simulated else Path(config.sysfs_path)
        self.expected_gpus = ExpectedGpus(self.state_folder, self.power.read_boot_id, sysfs)
        self.cluster = ClusterService(
            state_folder=self.state_folder,
            config=config,
            agent_version=__version__,
            power=self.power,
        )
        self.cluster_rates = ClusterRates()
        self.gate_reporter = GateReporter(self.cluster, self.power, config.cluster_bind.host)
        self.limit_recorder = LimitRecorder(self.power, self.emitter("power"))
        self.fallback_recorder = FallbackRecorder(self.power, self.emitter("power"))

    def _build_jobs(self, config: Config) -> None:
        self.thermal_monitor = ThermalMonitor(self.executor.why_cannot_act, self.emitter("heat"))
        self.work = make_workloads(
            config,
            self.hardware,
            self.state_folder,
            self.power,
            self.executor,
            self._emit_job_event,
            risk_scores=self._risk_scores,
            is_own_limit_binding=self._is_own_limit_binding,
            describe_own_limit=lambda job: self._describe_own_limit(OWN, job.id),
        )
        self.local_controllers = make_local_controllers(
            config, self.executor, self.thermal_monitor, self.power, self.work, self.emitter("heat")
        )
        self.condition_monitor = ConditionMonitor(
            peers=ClusterPeers(self.cluster, self.state_folder),
            heat=self.thermal_monitor,
            power=self.power,
            work=self.work,
            clock=boottime_seconds,
            emit=self.emitter("power"),
            emit_hardware=self._emit,
        )
        self.lasting_conditions = LastingConditions(self.power, boottime_seconds)
        self.gpu_drains = GpuDrains(
            work=self.work, peers=self.condition_monitor.peers, scheduler=config.scheduler
        )
        self.migration = make_migration_service(
            config,
            self.work,
            self.cluster,
            self.executor,
            self.thermal_monitor,
            self.power,
            self.state_folder,
            self._emit_migration_event,
            self.condition_monitor,
        )

    def _build_insights_and_policies(self, config: Config) -> None:
        self.insights = Insights(
            config,
            self.environment,
            state_folder=self.state_folder,
            cache=self.snapshots,
            cluster=self.cluster,
            power=self.power,
            work=self.work,
            hardware_events=self.hardware_events,
            held_jobs=self.migration.listing.held_jobs,
        )
        self.scheduler = self._make_scheduler(config)
        self.policies = PolicyService(
            PolicyDependencies(
                config=config,
                state_folder=self.state_folder,
                executor=self.executor,
                power=self.power,
                jobs=self.work,
                migration=self.migration,
                cluster=self.cluster,
                risk_scores=self._risk_scores,
                emit=self.emitter("policy"),
                scheduler=self.scheduler,
                receivers=self.insights.receivers,
            )
        )
        self.job_limits = JobLimits(
            self.state_folder,
            lambda: self.current_config().job_power_limits,
            power=self.power,
            jobs=self.work,
            scheduler=self.scheduler,
            executor=self.executor,
        )
        self.serving_reserves = ServingReserves(
            lambda: self.current_config().power_serving_reserve,
            power=self.power,
            jobs=self.work,
            scheduler=self.scheduler,
            executor=self.executor,
        )
        self.calibrator = Calibrator(
            self.power, self.work, self.migration.peers, self.executor, self.state_folder
        )
        self.site_limits = SiteLimitMonitor(self.power)

    def _build_accounting(self, config: Config) -> None:
        peers = ClusterPeers(self.cluster, self.state_folder)
        self.usage_recorder: UsageRecorder | None = None
        self.usage_sender: CopySender | None = None
        self.usage_holder: CopyHolder | None = None
        if config.enable_accounting:
            self._build_usage_storage(peers)
        self.report_api = ReportApi(self.usage_recorder, peers, self.usage_holder)
        self.cluster.serve(USAGE, self.report_api.answer)

    def _make_scheduler(self, config: Config) -> SchedulerService | None:
        if config.scheduler == "none":
            return None
        from esnode.agent.assembly.scheduler import make_scheduler

        return make_scheduler(
            config,
            self.environment,
            state_folder=self.state_folder,
            executor=self.executor,
            heat=self.thermal_monitor,
            power=self.power,
            migration=self.migration,
            cluster=self.cluster,
            pods=self.insights.pods,
            emit=self.emitter("control"),
            monitor=self.condition_monitor,
            describe_own_limit=partial(self._describe_own_limit, config.scheduler),
            is_own_limit_binding=self._is_own_limit_binding,
        )

    def _build_usage_storage(self, peers: ClusterPeers) -> None:
        from esnode.insights.accounting import recorder, sources, store
        from esnode.insights.accounting.copies import folder, holder, sender, wire

        usage_sources = sources.UsageSources(
            self.current_config,
            jobs=self.work,
            power=self.power,
            policies=self.policies,
            curves=self.migration.scheduler.curves,
            scheduler=self.scheduler,
        )
        self.usage_recorder = recorder.UsageRecorder(
            usage_sources, store.UsageStore(self.state_folder), self.power.uncapped_draws
        )
        self.usage_sender = sender.CopySender(
            self.usage_recorder, peers, usage_sources.rates, self.state_folder
        )
        self.usage_holder = holder.CopyHolder(
            folder.CopyFolder(self.state_folder), peers, lambda: self.cluster_rates.rates
        )
        self.cluster.serve(wire.USAGE_COPY, self.usage_holder.answer_update)
        self.cluster.call_before_leaving(lambda user: self.finish_usage_copies())

    # Callbacks that lead to a component that is built later than their caller.

    def emitter(self, kind: str) -> Callable[[str], None]:
        """Return a function that adds a message of this kind to the node's timeline."""
        return partial(self._emit, kind)

    def _emit(self, kind: str, message: str) -> None:
        self.cluster.events.add(kind, kind, reason=message)

    def _emit_job_event(self, kind: str, job: Job, message: str) -> None:
        self.cluster.events.add("job", job.name, step=kind, reason=message, jobs=(job.name, job.id))
        self.insights.job_changed(job)
        self.migration.handle_job_event(kind)

    def _emit_migration_event(self, kind: str, job_id: JobId, message: str) -> None:
        job = self.work.job_table.get(job_id)
        name = job.name if job is not None and job.name else job_id
        self.cluster.events.add("job", name, step=kind, reason=message, jobs=(name, job_id))
        self.migration.handle_job_event(kind)

    def _freeze_pause(self) -> Pause | None:
        return self.freeze_monitor.pause()

    def _release_of(self, node_id: NodeId) -> Release | None:
        return self.cluster.release_of(node_id)

    def _risk_scores(self) -> Mapping[str, int]:
        return self.insights.risk_scores()

    def _describe_own_limit(self, kind: str, job: str) -> str:
        return self.job_limits.describe(kind, job)

    def _is_own_limit_binding(self, gpu: str) -> bool:
        return self.job_limits.is_binding(gpu)


def _make_slurm_privacy(config: Config, environment: Mapping[str, str]) -> SlurmPrivacy | None:
    if config.scheduler != "slurm":
        return None
    from esnode.control.schedulers.slurm.client import SlurmClient
    from esnode.control.schedulers.slurm.privacy import SlurmPrivacy

    return SlurmPrivacy(SlurmClient(config.slurm_bin_path, environment))
