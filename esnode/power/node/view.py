"""Read-only snapshots of the power controller, for status documents and metrics.

The *controller* runs a *governor* while a power budget applies, and the governor has a *ledger* for
each *domain*: the rack, and any row or feed with a budget. The *binding* domain is the one that
sets the node's cap. A *parked* node is held at its lowest limits and starts no jobs. In *shadow
mode*, the node writes no limits, and the status predicts them instead.
"""

from collections.abc import Mapping
from functools import cache, partial
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId, RackId
from cluster.base.members import RESPONDING_STATES
from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_schedule import levels
from cluster.power.units import PowerDomainId
from cluster.status.model import RackBudgetSummary
from esnode.model.documents.draw import DomainDraw
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.verdict import RackVerdict
from esnode.model.power_states import NodePowerState
from esnode.power.currents.mismatch import gossiped_mismatch
from esnode.power.mode import Mode
from esnode.power.node.controller import PowerController, rack_domain
from esnode.power.node.dependencies import NoPowerHardware
from esnode.power.report.domain.enforcement import domain_conditions, grade
from esnode.power.report.domain.members import scoped_to
from esnode.power.report.domain.unused_watts import stranded_watts
from esnode.power.report.draw import FRESH_SECONDS, domain_draw, draw_without_budget, is_fresh
from esnode.power.report.fixed_racks import gossiped_fixed_racks
from esnode.power.report.observed import is_only_observed
from esnode.power.report.status import DeviceFact, PeerPowerReport, PowerStatus
from esnode.power.report.status_rack import describe_domain, draw_of
from esnode.power.report.status_remote import RemoteNodeReport, describe_nested_domains
from esnode.power.unmet.kinds import TRAITS
from esnode.power.wiring.signed import NO_WIRING, signed_wiring

if TYPE_CHECKING:
    from cluster.power.actuator import ActuatorView
    from cluster.power.effects import PowerView
    from esnode.power.report.gossiped import ShadowRack

_STATE_NAMES = {
    Mode.OBSERVING: NodePowerState.OBSERVING,
    Mode.UNABLE: NodePowerState.STATIC,
    Mode.HELD_LOWEST: NodePowerState.UNAVAILABLE,
}


def throttle_watts_of(controller: PowerController) -> int:
    """Return what the rack's emergency throttle withholds from this node's cap."""
    governor = controller.governor
    return 0 if governor is None else governor.power.view(controller.deps.clock()).throttle_watts


def is_peak_binding(controller: PowerController) -> bool:
    """Whether a peak holds this node back, rather than a budget."""
    governor = controller.governor
    return governor is not None and governor.power.is_peak_binding(controller.deps.clock())


def power_status_of(controller: PowerController) -> PowerStatus:
    """Return a snapshot of the controller's state."""
    deps = controller.deps
    governor = controller.governor
    host = controller.host
    now = deps.clock()
    view = None if governor is None else governor.power.view(now)
    state, detail = _state(controller, view)
    identity = None if host is None else host.keys.identity
    if identity is None and governor is not None:
        identity = governor.identity

    # `devices` is None on a node without power hardware.
    devices = None
    if not isinstance(controller.hardware, NoPowerHardware):
        devices = controller.hardware.devices
    # None until discovery has found a device.
    discovered_devices = devices if devices is not None and devices.names else None

    error = deps.ledger_store.error
    draw = deps.demand_estimator.draw
    fixed_racks = {}
    wiring = NO_WIRING
    if host:
        fixed_racks = gossiped_fixed_racks(
            host.peer, deps.rack_state.domain_configs.values(), host.now
        )
        wiring = signed_wiring(host.peer.roster.log, host.keys.identity.rack)
    tracker = deps.demand_estimator.tracker
    return PowerStatus(
        state=state,
        detail=detail,
        unset_reason=controller.unset_reason,
        findings=controller.shown_findings,
        node="" if identity is None else identity.name,
        rack="" if identity is None else identity.rack,
        node_id=None if identity is None else identity.node_id,
        is_gate_open=deps.gate.is_open,
        gate_reason=deps.gate.reason,
        floor_watts=None if governor is None else governor.floor_watts,
        lowest_watts=None if discovered_devices is None else discovered_devices.lowest_watts,
        highest_watts=None if discovered_devices is None else discovered_devices.highest_watts,
        shadow_rack=cache(partial(_shadow_rack, controller)),
        may_raise_limits=deps.settings.may_raise_limits and not deps.settings.is_observing,
        is_raise_waiting=devices is not None and devices.policy.keeps_originals,
        is_diskless=deps.settings.is_diskless,
        speed_curve=deps.settings.speed_curve,
        is_calibrated=None if devices is None else devices.is_rest_configured,
        needed_floor_watts=None if devices is None else devices.needed_floor_watts,
        floor_parts=None if discovered_devices is None else discovered_devices.floor_parts,
        highest_without_modules_watts=(
            None if devices is None else devices.highest_without_modules_watts
        ),
        is_persistence_off=controller.is_persistence_off,
        node_limit_watts=deps.settings.limit_watts,
        settle_seconds=deps.settings.settle_seconds,
        draw_watts=draw.watts,
        draw_source=draw.source,
        is_draw_estimated=draw.is_estimated,
        is_draw_measured=devices is not None and devices.is_draw_measured,
        settle_seen=None if devices is None else devices.draws.settling.observed,
        view=view,
        binding_domain=None if governor is None else governor.power.binding_domain(now),
        is_peak_binding=is_peak_binding(controller),
        devices=() if devices is None else device_facts(controller),
        domain_configs=observable_configs(controller),
        rows=deps.rack_state.rows(now),
        peer_reports=deps.rack_state.peer_reports(now),
        alarms=deps.alarms if error is None else (*deps.alarms, error),
        counts=dict(deps.counts),
        has_disk_error=error is not None,
        meters=deps.meters.local,
        rack_meter=deps.meters.rack,
        pdus=deps.meters.pdus,
        wiring_mismatch=gossiped_mismatch(deps.rack_state.nodes(now).values())
        if deps.meters.pdus
        else None,
        domain_meters=deps.meters.domains,
        pue=deps.meters.pue,
        limits=deps.rack_state.limits,
        fallbacks=dict(deps.rack_state.fallbacks.active),
        feed_readings={
            role: deps.rack_state.feed_readings(role, now) for role in ("rack", "domain")
        },
        limit_compliance=None if governor is None else governor.power.limit_compliance,
        remote_reports=_remote_reports(controller, now),
        remote_metered_watts={
            rack: draw.watts for rack, draw in deps.rack_state.remote_meters(now).items()
        },
        racks=deps.rack_state.racks,
        fixed_racks=fixed_racks,
        wiring=wiring,
        confirmations=partial(deps.confirmations.of, deps.rack_state.domain_configs.values()),
        name_of=partial(_name_of, controller),
        domain_limits=deps.rack_state.domain_limits,
        limit_compliances={} if governor is None else governor.power.limit_compliances,
        unix_seconds=deps.rack_state.limit_clock.unix_seconds(),
        reset_tokens=controller.reset_tokens.issue(deps.rack_state.domain_configs, view),
        node_meter=None
        if discovered_devices is None
        else tracker.describe_meter(discovered_devices, now),
    )


def _remote_reports(controller: PowerController, now: float) -> dict[NodeId, PeerPowerReport]:
    """Return other racks' reports. As in its own rack, a retired node is off unless it answers."""
    rack_state = controller.deps.rack_state
    host = controller.host
    reports = rack_state.remote_reports(now)
    retired = {
        node_id
        for config in rack_state.domain_configs.values()
        for node_id in config.retired_nodes - config.released
        if node_id in reports and is_fresh(reports[node_id])
    }
    if host is None or not retired:
        return reports
    for member, state in host.peer.gossip.queries.statuses(host.now):
        if member.node_id in retired and state not in RESPONDING_STATES:
            reports[member.node_id] = replace(reports[member.node_id], is_off=True)
    return reports


def _name_of(controller: PowerController, node_id: NodeId) -> str:
    host = controller.host
    identity = None if host is None else host.peer.roster.identity_of(node_id)
    return node_id.short if identity is None else identity.name


def _shadow_rack(controller: PowerController) -> ShadowRack | None:
    return gossiped_rack(controller) if controller.deps.settings.is_observing else None


def gossiped_rack(controller: PowerController) -> ShadowRack | None:
    """Collect the rack's present demand and bound, for a forecast; None if anything is missing."""
    from esnode.power.report.gossiped import ShadowRack, gossiped_demands

    deps = controller.deps
    config = controller.deps.rack_state.rack_config
    writer = controller.limits.writer
    if not (config and writer):
        return None
    gpu = next((view.range for view in writer.devices.views() if view.range.kind == "gpu"), None)
    if gpu is None:
        return None
    states = {
        node_id: node.state
        for node_id, node in deps.rack_state.nodes(deps.clock()).items()
        if node.age_seconds <= FRESH_SECONDS
    }
    demands = gossiped_demands(config.layout, states, gpu, deps.settings.speed_curve)
    if not demands:
        return None
    now = deps.rack_state.limit_clock.unix_seconds()
    watts = config.budget_watts
    peak = config.peak_watts

    # A temporary limit lowers the budget, and suspends the peak.
    if limits := levels(deps.rack_state.limits, watts, now, now):
        watts = min(watts, *limits.values())
        peak = None
    return ShadowRack(config.layout, watts, peak, demands, gpu.default_watts or gpu.maximum_watts)


def observable_configs(controller: PowerController) -> Mapping[PowerDomainId, DomainConfig]:
    """Return the domains whose state this node can know.

    It gets no reports from a domain that spans racks, unless it has a ledger in that domain.
    """
    rack_state = controller.deps.rack_state
    ledgers = () if controller.governor is None else controller.governor.power.domain_ids
    return {
        domain_id: config
        for domain_id, config in rack_state.domain_configs.items()
        if domain_id in ledgers
        or is_rack_domain(domain_id)
        or len(set(map(rack_state.racks.get, config.holders))) <= 1
    }


def other_circuits_of(controller: PowerController, status: PowerStatus) -> list[DomainStatus]:
    """Describe the rack's phases and banks that this node is not on, from its peers' gossip."""
    circuits = status.wiring.configs.values()
    configs = {
        config.domain_id: config
        for config in circuits
        if config.domain_id not in status.domain_configs
    }
    if not configs or controller.host is None:
        return []
    nodes = {
        node_id: RemoteNodeReport(name=node.name, state=node.state, age_seconds=node.age_seconds)
        for node_id, node in controller.deps.rack_state.nodes(controller.deps.clock()).items()
    }
    limits = controller.host.peer.roster.limit_log.limits
    racks = {RackId(status.rack): nodes}
    now = controller.deps.rack_state.limit_clock.unix_seconds()
    return describe_nested_domains(configs, racks, limits, now, status.wiring)


def rack_draw_of(controller: PowerController, config: DomainConfig) -> DomainDraw:
    """Return the draw of this node's rack, without the cost of a whole status."""
    deps = controller.deps
    meter = deps.meters.rack
    reports = deps.rack_state.peer_reports(deps.clock())
    return domain_draw(config, reports, meter.watts if meter else None, meter=meter)


def domain_draws_of(controller: PowerController) -> list[tuple[DomainConfig, DomainDraw]]:
    """Return the draw of each budget that this node can observe, as in `/v1/power`."""
    configs = [
        config for config in observable_configs(controller).values() if not config.is_removed
    ]
    if not configs:
        return []
    status = power_status_of(controller)
    return [(config, draw_of(scoped_to(status, config), config)) for config in configs]


def unbudgeted_rack_draw_of(controller: PowerController) -> tuple[PowerDomainId, DomainDraw] | None:
    """Return the draw of this node's rack; None if it has a budget, or outside a cluster."""
    deps = controller.deps
    if controller.host is None or deps.rack_state.rack_config is not None:
        return None
    meter = deps.meters.rack
    reports = deps.rack_state.peer_reports(deps.clock())
    draw = draw_without_budget(reports, meter.watts if meter else None)
    return rack_domain(controller.host), draw


def cap_watts_of(controller: PowerController) -> float | None:
    """Return this node's cap; None if it enforces no budget."""
    governor = controller.governor
    return governor.cap_watts(controller.deps.clock()) if governor else None


def rack_verdict_of(controller: PowerController) -> RackVerdict | None:
    """Return the verdict on this node's rack, as in `/v1/power`; None if it knows no budget."""
    if (config := controller.deps.rack_state.rack_config) is None:
        return None
    return describe_domain(power_status_of(controller), config.domain_id).get("verdict")


def rack_power_of(controller: PowerController) -> RackBudgetSummary:
    """Return the budget, stranded power and grade of this node's rack."""
    from esnode.power.wiring.conditions import incomplete_change

    if controller.host is None:
        return RackBudgetSummary()
    config = controller.deps.rack_state.domain_configs.get(rack_domain(controller.host))
    if config is None:
        rack = controller.host.keys.identity.rack
        unmet = incomplete_change(rack, signed_wiring(controller.host.peer.roster.log, rack))
        return RackBudgetSummary(unmet=tuple(condition.summarize() for condition in unmet))
    status = power_status_of(controller)
    domain = (
        describe_domain(status, config.domain_id)
        if status.state == NodePowerState.OBSERVING
        else None
    )
    slots = domain["slots"] if domain else []
    caps = [watts for slot in slots if (watts := slot.get("predicted_cap_watts"))]
    prediction = domain["verdict"].get("prediction") if domain and "verdict" in domain else None
    return RackBudgetSummary(
        predicted_slowdown_ratio=prediction["slowdown_ratio"] if prediction else None,
        is_shadow=domain is not None and is_only_observed(domain),
        predicted_cap_min_watts=min(caps, default=None),
        predicted_cap_max_watts=max(caps, default=None),
        budget_watts=config.budget_watts,
        stranded_watts=stranded_watts(status, config),
        grade=grade(status, config).grade,
        peak_watts=config.peak_watts,
        unmet=tuple(
            condition.summarize()
            for condition in domain_conditions(status, config)
            if not TRAITS[condition.kind].has_own_alert
        ),
    )


def _state(controller: PowerController, view: PowerView | None) -> tuple[str, str]:
    """Return the node's power state and an explanation.

    The first match wins: a special mode, no running budget, a quarantined ledger, a parked node, a
    cap that has not settled yet, and last ``enforcing``.
    """
    mode = controller.deps.mode
    if mode.mode in _STATE_NAMES:
        return _STATE_NAMES[mode.mode], mode.reason
    if view is None:
        if controller.host is None and mode.is_governed:
            if controller.host_error:  # failed, not merely starting
                return (
                    NodePowerState.UNAVAILABLE,
                    f"the cluster service cannot run: {controller.host_error}",
                )
            return (
                NodePowerState.STARTING,
                "the cluster service is not running; the last cap stays in place",
            )
        if controller.host is None:
            return NodePowerState.UNGOVERNED, "this node is not in a running cluster"
        return NodePowerState.UNGOVERNED, "no power budget is configured for this rack"
    for ledger in view.ledgers:
        if ledger.quarantine:
            return NodePowerState.QUARANTINED, ledger.quarantine
    if not (view.is_parked or view.ledgers) and _has_static_slot(controller):
        if not view.actuator.is_gate_open:
            return NodePowerState.STATIC, "no cap within the node's static slot is confirmed"
        return NodePowerState.STATIC, "the node is capped at the watts of its static slot"
    if view.is_parked:
        if _has_static_slot(controller):
            return (
                NodePowerState.STATIC,
                "the slot is configured as a static load, counted at its maximum",
            )
        return NodePowerState.PARKED, view.reason
    has_complied = bool(view.ledgers) and all(
        ledger.epoch is not None and ledger.complied.sequence for ledger in view.ledgers
    )
    if not has_complied:
        return NodePowerState.STARTING, mode.reason or "the cap is not set and settled yet"
    governor = controller.governor
    hardware = controller.hardware
    if governor is not None and not isinstance(hardware, NoPowerHardware):
        lowest = hardware.devices.lowest_watts
        reason = parked_reason(view.actuator, floor_watts=governor.floor_watts, lowest_watts=lowest)
        if reason:
            causes = (view.reason, *controller.lost_gpus_above_cap())
            return NodePowerState.PARKED, f"{reason}: {'; '.join(causes)}"
    if controller.unset_reason:
        return NodePowerState.ENFORCING, controller.unset_reason
    if controller.host is None:
        return (
            NodePowerState.ENFORCING,
            "the cluster service is not running; enforcing the cap from the local ledger",
        )
    return NodePowerState.ENFORCING, view.reason


def parked_reason(actuator: ActuatorView, *, floor_watts: int, lowest_watts: int) -> str:
    """Return why no job can run under the target cap, or an empty string.

    A node idling at an enforceable floor is not parked.
    """
    if actuator.wanted_watts is None:
        return ""
    cap_watts = floor_watts + actuator.wanted_watts
    if cap_watts >= lowest_watts:
        return ""
    return (
        f"the cap of {cap_watts} W is below {lowest_watts} W, the lowest that this node can enforce"
    )


def _has_static_slot(controller: PowerController) -> bool:
    """Whether this node's slot is configured as a static load."""
    host = controller.host
    local_id = None if host is None else host.keys.identity.node_id
    return any(
        slot.is_static and slot.node_id == local_id
        for config in controller.deps.rack_state.domain_configs.values()
        for slot in config.slots
    )


def device_facts(controller: PowerController) -> tuple[DeviceFact, ...]:
    """Describe each device under power control."""
    assert not isinstance(controller.hardware, NoPowerHardware)
    return tuple(
        DeviceFact(
            range=device.range,
            limit_watts=device.enforced_watts,
            draw_watts=device.draw_watts,
            set_by=device.set_by,
            limited_by=device.limited_by,
            held_by=device.held_by,
            reserve=device.reserve,
            is_reserve_off=controller.hardware.devices.draws.has_short_hold(device.range.device),
            original_watts=device.original_watts,
            uncapped_ratio=controller.uncapped_draws.ratio(device.range.device),
            declared_work=controller.declared_work.get(device.range.device),
            lowest_draw_watts=device.lowest_draw_watts,
            is_given_up=device.is_given_up,
            is_refusing=device.is_refusing,
            refusal=device.refusal,
        )
        for device in controller.hardware.devices.views()
    )
