"""Lists the agent's controllers, in the order in which they start and observe each snapshot.

A *controller* is a long-running task, which may also observe each telemetry snapshot. If an
*advisory* controller fails, it is restarted. The failure of any other ends the agent.
"""

from collections.abc import Callable
from functools import partial

import trio

from cluster.base import system
from cluster.base.structs import replace
from cluster.status.model import NodeState
from esnode.agent import telemetry_only
from esnode.agent.assembly.components import Components
from esnode.agent.assembly.kubernetes import make_kubernetes_controllers
from esnode.agent.assembly.observations import node_conditions, observe_power
from esnode.agent.config_keeper import ConfigKeeper
from esnode.agent.controller import Controller
from esnode.agent.hardware_decline import DeclineMonitor
from esnode.agent.reboots import RebootMonitor
from esnode.agent.resources.monitor import ResourceMonitor
from esnode.base.clock import unix_seconds
from esnode.control.stats import count_control
from esnode.control.status_conditions import gpu_names
from esnode.federation.clock_check import CLOCK, ClockCheck
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.stats import cluster_stats
from esnode.jobs.cluster.stats import count_jobs
from esnode.jobs.placement.speed_monitor import SpeedMonitor
from esnode.jobs.process.hung_folders import folder_conditions, watch_folders
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.stats import count_power

advisory = partial(Controller, is_advisory=True)


def make_controllers(
    components: Components, own_state: Callable[[Snapshot], NodeState], keeper: ConfigKeeper
) -> dict[str, Controller]:
    """Return the controllers by name. `own_state` builds what this node gossips."""

    def observe_conditions(snapshot: Snapshot) -> None:
        components.cluster.events.gpu_names = gpu_names(snapshot)
        conditions = node_conditions(components, controllers, snapshot)
        components.condition_monitor.update(conditions, snapshot.ignored)

    controllers = {
        **_local_controllers(components),
        "conditions": advisory(run=trio.sleep_forever, observe=observe_conditions),
        **_power_and_job_controllers(components),
        "cluster": Controller(
            run=components.cluster.run,
            observe=lambda snapshot: components.cluster.publish(partial(own_state, snapshot)),
            status=lambda: cluster_stats(components.cluster),
            conditions=components.cluster.conditions,
            problem=components.cluster.start_problem,
        ),
        "configuration": advisory(run=keeper.run, problem=keeper.problem),
        **_optional_controllers(components),
    }
    if not system.IS_LINUX:
        controllers = {
            name: controller
            for name, controller in controllers.items()
            if name in telemetry_only.CONTROLLERS
        }
        _explain_missing_controllers(components)
    return controllers


def _local_controllers(components: Components) -> dict[str, Controller]:
    """Return the guardrails, and the controllers that act on this node's GPUs and jobs."""
    executor = components.executor
    policies = components.policies
    job_limits = components.job_limits
    reserves = components.serving_reserves
    local = components.local_controllers
    return {
        "control": Controller(  # guardrails and the kill switch
            run=executor.run,
            status=lambda: replace(
                count_control(executor.guardrails, executor.now), policy=policies.stats()
            ),
            problem=executor.start_problem,
            reports_started=True,
        ),
        # These four restore their limits before the power controller writes any.
        "thermal": advisory(
            run=local.cooling.run,
            observe=lambda snapshot: components.thermal_monitor.tick(snapshot, components.clock()),
            reports_started=True,
        ),
        "policy": advisory(
            run=policies.run,
            observe=policies.observe,
            conditions=policies.conditions,
            reports_started=True,
        ),
        "job-limits": advisory(
            run=job_limits.run,
            observe=job_limits.observe,
            conditions=job_limits.conditions,
            reports_started=True,
        ),
        "calibration": advisory(run=components.calibrator.run, reports_started=True),
        "serving": advisory(run=reserves.run, observe=reserves.observe),
        "sharing": advisory(run=local.throttler.run),
        "capabilities": advisory(run=local.prober.run),
    }


def _power_and_job_controllers(components: Components) -> dict[str, Controller]:
    power = components.power
    work = components.work
    migration = components.migration
    usage = components.usage_recorder
    limit_recorder = components.limit_recorder
    expected_gpus = components.expected_gpus
    speeds = SpeedMonitor(work.inventory, migration.scheduler.curves, components.state_folder)
    clocks = ClockCheck(
        ClusterPeers(components.cluster, components.state_folder),
        power.record_clock_offset,
        power.rack_state.limit_clock.record_lead,
    )
    components.cluster.serve(CLOCK, clocks.answer)
    reboots = RebootMonitor(components.state_folder, power.read_boot_id, unix_seconds)
    declines = DeclineMonitor(components.state_folder, power.read_boot_id)
    resources = ResourceMonitor(work, components.state_folder)
    return {
        "power": Controller(
            run=power.run,
            observe=partial(observe_power, components),
            status=lambda: count_power(power, usage.work_seconds if usage else ()),
        ),
        "limit-recorder": advisory(run=limit_recorder.run, conditions=limit_recorder.conditions),
        "jobs": Controller(
            run=work.run,
            observe=work.tick,
            status=lambda: count_jobs(work, migration),
            problem=lambda: work.start_problem,
        ),
        "clock-check": advisory(run=clocks.run, conditions=clocks.conditions),
        "reboots": advisory(run=reboots.run, conditions=reboots.conditions),
        "hardware": advisory(
            run=declines.run, observe=declines.observe, conditions=declines.conditions
        ),
        "expected-gpus": advisory(run=expected_gpus.run, observe=expected_gpus.observe),
        "folders": advisory(run=partial(watch_folders, work.journal), conditions=folder_conditions),
        "job-speeds": advisory(run=speeds.run, observe=speeds.observe),
        "resources": advisory(
            run=resources.run, observe=resources.observe, conditions=resources.conditions
        ),
        "migration": Controller(run=migration.run, conditions=migration.conditions),
    }


def _optional_controllers(components: Components) -> dict[str, Controller]:
    """Return the timeline, and the controllers that the configuration switches on."""
    config = components.current_config()
    controllers = components.insights.controllers()
    if scheduler := components.scheduler:
        controllers["scheduler"] = advisory(run=scheduler.run, observe=scheduler.observe)
    if privacy := components.slurm_privacy:
        controllers["slurm-privacy"] = advisory(run=privacy.run)
    if usage := components.usage_recorder:
        controllers["accounting"] = advisory(run=usage.run, observe=usage.observe)
    if components.usage_sender and components.usage_holder:
        controllers["usage-sender"] = advisory(run=components.usage_sender.run)
        controllers["usage-holder"] = advisory(run=components.usage_holder.run)
    if config.control_overdraw != "off":
        from esnode.control.overdraw import OverdrawController

        overdraw = OverdrawController(
            monitor=components.condition_monitor,
            executor=components.executor,
            evictions=components.migration.evacuator.evictions,
            scheduler=scheduler.evacuator if scheduler else None,
            scheduler_jobs=lambda: list(scheduler.jobs.running) if scheduler else [],
        )
        controllers["overdraw"] = advisory(run=overdraw.run)
    return controllers | make_kubernetes_controllers(
        config,
        components.environment,
        components.state_folder,
        components.cluster,
        components.power,
    )


def _explain_missing_controllers(components: Components) -> None:
    """The routes of the controllers that need Linux stay, and report these errors."""
    advice = "; select a node with --socket ssh://NODE"
    components.cluster.set_error(system.needs_linux("cluster membership") + advice)
    components.power.error = system.needs_linux("power control") + advice
    components.work.error = system.needs_linux("job scheduling")
