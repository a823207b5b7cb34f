"""What the agent derives from several components at once: conditions, idleness and gossip state.

A *condition* is a named fact about the node, such as a GPU fault or a drain. The conditions are
shown in the node's status and gossiped to its peers.
"""

from collections.abc import Iterator, Mapping, Sequence

from cluster.base.structs import replace
from cluster.status.conditions import Condition, ConditionKind
from cluster.status.model import NodeState
from esnode import __version__
from esnode.agent.assembly.components import Components
from esnode.agent.controller import Controller
from esnode.control.status_conditions import (
    controller_conditions,
    gpu_conditions,
    telemetry_conditions,
)
from esnode.federation.discovery import metrics_endpoint_of
from esnode.federation.node_state import digest
from esnode.federation.reports import membership_conditions
from esnode.federation.status.condition_flags import flags_of
from esnode.federation.status.control_modes import encode_modes
from esnode.jobs.cluster.stats import count_for_rack
from esnode.model.readings.snapshot import Snapshot
from esnode.power.forecast.declared_work import DeclaredWork

_DRAINS = (ConditionKind.DRAINED, ConditionKind.SCHEDULER_DRAINED)


def node_conditions(
    components: Components, controllers: Mapping[str, Controller], snapshot: Snapshot
) -> Iterator[Condition]:
    """Yield the conditions that telemetry and the controllers report."""
    # Failing controllers come first, so that they are reported even if a later source raises.
    yield from components.supervisor.conditions()
    if components.listen_problem:
        yield Condition.of(ConditionKind.HTTP_UNAVAILABLE, components.listen_problem)
    if (user := components.hardware.access.released_by) is not None:
        message = f"The GPUs were released by {user}: esnode cannot cap them or start jobs on them"
        yield Condition.of(ConditionKind.GPUS_RELEASED, message)
    # Without a state directory no controller starts. That is no fault where nobody has named one,
    # as in a read-only container that only exports metrics.
    if components.state_problem and components.current_config().state_dir is not None:
        message = f"The agent serves only telemetry: {components.state_problem}"
        yield Condition.of(ConditionKind.SERVICE_UNAVAILABLE, message, "state_dir")
    for name, controller in controllers.items():
        if problem := controller.problem():
            yield Condition.of(ConditionKind.SERVICE_UNAVAILABLE, problem, name)
        yield from controller.conditions()
    yield from components.insights.conditions()
    yield from components.freeze_monitor.conditions()
    yield from components.fallback_recorder.conditions()
    yield from components.power.meters.conditions()
    yield from components.lasting_conditions.update(snapshot, snapshot.ignored)
    yield from components.site_limits.conditions(snapshot)
    yield from membership_conditions(components.cluster.host)
    for condition in telemetry_conditions(snapshot):
        # Released GPUs cannot be read, and the release has a condition of its own.
        is_gpu_unread = (
            condition.kind == ConditionKind.FAILED_SOURCE and condition.subject.startswith("gpu")
        )
        if user is None or not is_gpu_unread:
            yield condition
    excluded = dict(components.work.deps.cluster.excluded_gpus())
    for drain in components.gpu_drains.conditions():
        excluded.pop(drain.subject, None)  # the drain's notice says why the GPU is closed
        yield drain
    yield from gpu_conditions(snapshot, components.thermal_monitor.decisions, excluded)
    is_budget_observed = (
        components.current_config().power_control == "observe"
        and components.cluster.rack_power.budget_watts is not None
    )
    executor = components.executor
    yield from controller_conditions(
        executor.guardrails, executor.now, is_budget_observed=is_budget_observed
    )
    if components.scheduler:
        yield from components.scheduler.conditions()


def unusable_gpus(components: Components) -> dict[str, str]:
    """Return the GPUs that get no new jobs, by UUID, with the reason."""
    snapshot = components.work.snapshot
    gpus = snapshot.gpus if snapshot else ()
    down = {gpu.uuid: f"it does not answer: {gpu.reason}" for gpu in gpus if gpu.is_up is False}
    return {**down, **components.work.deps.cluster.excluded_gpus()}


def observe_power(components: Components, snapshot: Snapshot) -> None:
    """Pass a snapshot to the power controller, with the work and drains that it cannot see."""
    scheduler = components.scheduler
    has_jobs = components.work.is_any_held or bool(scheduler and scheduler.jobs.running)
    conditions = components.condition_monitor.conditions
    components.power.observe_work(
        snapshot,
        is_drained=any(condition.kind in _DRAINS for condition in conditions),
        has_work=has_jobs or components.calibrator.is_active,
    )
    components.power.declared_work = {
        gpu: DeclaredWork(job.spec.load, job.spec.expected_watts)
        for job in components.work.job_table.occupying()
        if job.spec
        for gpu in job.gpus
    }
    components.power.tick(snapshot)


def gossiped_state(
    components: Components, snapshot: Snapshot, addresses: Sequence[str]
) -> NodeState:
    """Return what this node tells its peers about its hardware, jobs and conditions."""
    from esnode.power.report.gossiped import with_demands

    power = components.power
    lag_seconds = components.counters.tick_lateness_seconds
    state = digest(snapshot, agent_version=__version__, loop_lag_seconds=lag_seconds)
    conditions = components.condition_monitor.conditions
    return replace(
        state,
        gpus=with_demands(state.gpus, snapshot, power.uncapped_draws, power.declared_work),
        metrics_endpoint=metrics_endpoint_of(addresses[0]) if addresses else None,
        jobs=count_for_rack(components.work, components.migration),
        work=components.migration.listing.digest(),
        flags=flags_of(conditions),
        conditions=conditions,
        control_modes=encode_modes(components.current_config()),
    )
