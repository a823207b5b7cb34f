"""Builds the workload manager and the local controllers that act on jobs."""

import random
import secrets
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.config import Config
from esnode.control.capabilities import CapabilityProber, signal_permission_error
from esnode.control.controllers import LocalControllers
from esnode.control.cooling.controller import CoolingController
from esnode.control.cooling.limits import ThermalLimits
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import PREEMPTION, SHARING, THERMAL
from esnode.control.preemption import PreemptionAuthorizer
from esnode.control.priority_throttling import PriorityThrottler
from esnode.jobs.dependencies import WorkloadDependencies
from esnode.jobs.inventory.gpu_contexts import GpuContexts
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import NodeName, PowerHeadroom, extra_watts
from esnode.jobs.process.adapters import Adapter
from esnode.jobs.process.draining import drain
from esnode.jobs.process.local import LocalProcesses
from esnode.jobs.process.simulated import OnSimulatedGpus
from esnode.jobs.process.weights import why_no_weights
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NoPowerHardware
from esnode.power.node.held_back import power_shortfall
from esnode.power.node.view import (
    observable_configs,
)
from esnode.power.report.headroom import Accounts, spare_watts
from esnode.telemetry.registry import Hardware


def make_workloads(
    config: Config,
    hardware: Hardware,
    state_folder: Path,
    power: PowerController,
    executor: ActionExecutor,
    notify: Callable[[str, Job, str], None],
    *,
    risk_scores: Callable[[], Mapping[str, int]] = dict,
    describe_own_limit: Callable[[Job], str] = lambda job: "",
    is_own_limit_binding: Callable[[str], bool] = lambda gpu: False,
) -> WorkloadManager:
    """Build the workload manager, without I/O."""
    journal = JobJournal(state_folder, unix_seconds)
    workloads: WorkloadManager
    local_scheduler = LocalScheduler(
        saved_at=lambda job: workloads.saved_at(job),
        workloads=lambda snapshot: workloads.inventory.workloads(snapshot),
        curves=LearnedCurves(power.uncapped_draws, power.settings.speed_curve),
        node=partial(_node_name, power),
        power=partial(_power_headroom, power),
        boot_id=power.read_boot_id,
        why_no_preemption=partial(executor.why_cannot_act, "preemption"),
        is_preemption_off=config.control_preemption == "off",
        risk_scores=risk_scores,
        user_name=lambda user: workloads.user_names.get(user),
        snapshot_age_seconds=lambda snapshot: monotonic_seconds() - snapshot.taken_at_seconds,
        prefers_cuda_uuids=config.job_cuda_visible_devices == "uuids",
    )
    local = LocalProcesses(journal.folder, root=Path(config.sysfs_path) / "fs/cgroup")
    contexts = GpuContexts(hardware.new_driver_session)
    deps = WorkloadDependencies(
        journal=journal,
        adapter=_adapter(hardware, local),
        scheduler=local_scheduler,
        gate=power.gate,
        room_rules=PreemptionAuthorizer(
            executor, interval_seconds=config.scrape_interval, unix_clock=unix_seconds
        ),
        meter=JobMeter(),
        drain=drain,
        unix_clock=unix_seconds,
        rng=random.Random(secrets.randbits(128)),
        read_boot_id=power.read_boot_id,
        why_left_on_gpus=contexts.why_left,
        other_work_on_gpus=contexts.other_work,
        why_no_memory_limit=lambda: local.groups.why_no_memory_limit,
        notify=notify,
        has_webhook=bool(config.alert_webhook_url),
        power_shortfall=partial(power_shortfall, power),
        describe_own_limit=describe_own_limit,
        is_own_limit_binding=is_own_limit_binding,
    )
    workloads = WorkloadManager(deps)
    power.demand_estimator.attach_jobs(lambda: extra_watts(workloads.job_table, workloads.snapshot))
    return workloads


def make_local_controllers(
    config: Config,
    executor: ActionExecutor,
    heat: ThermalMonitor,
    power: PowerController,
    work: WorkloadManager,
    notify: Callable[[str], None],
) -> LocalControllers:
    """Build the cooling and priority throttling controllers, without I/O."""
    limits = ThermalLimits(power)
    cooling = CoolingController(
        executor=executor,
        monitor=heat,
        limits=limits,
        workloads=work,
        interval_seconds=config.scrape_interval,
        unix_clock=unix_seconds,
        notify=notify,
    )
    adapter = work.adapter
    # Each entry is (capability, the controllers that need it, a check that returns its error).
    prober = CapabilityProber(
        (
            ("set-power-limits", (THERMAL.name,), limits.node_error),
            ("group-jobs", (THERMAL.name, PREEMPTION.name), adapter.why_no_groups),
            ("weigh-jobs", (SHARING.name,), lambda: why_no_weights(adapter.group_parents())),
            ("signal-other-users", (THERMAL.name, PREEMPTION.name), signal_permission_error),
        )
    )
    sharing = PriorityThrottler(executor, work, share_power=power.share_power)
    return LocalControllers(executor, cooling, sharing, prober)


def _node_name(power: PowerController) -> NodeName:
    if power.host is None:
        return NodeName()
    identity = power.host.keys.identity
    return NodeName(id=identity.node_id.hex(), name=identity.name, rack=identity.rack)


def _power_headroom(power: PowerController) -> PowerHeadroom:
    """Return the power available to jobs; unlimited if the rack has no budget."""
    if power.governor is None or isinstance(power.hardware, NoPowerHardware):
        return PowerHeadroom()
    devices = power.hardware.devices
    now = power.now()
    lowest_watts = devices.lowest_watts
    accounts = Accounts(
        rows=power.rack_state.rows(now),
        domain_configs=observable_configs(power),
        view=power.governor.power.view(now),
        floor_watts=power.governor.floor_watts,
        lowest_watts=lowest_watts if devices.names else None,
    )
    return PowerHeadroom(
        cap_watts=devices.cap_watts, lowest_watts=lowest_watts, spare_watts=spare_watts(accounts)
    )


def _adapter(hardware: Hardware, local: LocalProcesses) -> Adapter:
    if not hardware.is_simulated:
        return local
    return OnSimulatedGpus(local, hardware.simulated())
