"""The power domains' part of the power status document: configuration and node reports by slot.

A *power domain* is a rack, row or feed with a budget. It has a *slot* for each load, with a *floor*
that is always reserved for that load. The watts above the margin and all floors are divided into
*shares*, which the members trade. A *cut* is a reduction of the budget.

`describe_domain` builds a domain's document from the answers of the modules in `_domain`. An
unknown figure is None, never 0.
"""

from typing import TYPE_CHECKING

from msgspec import to_builtins

from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain, rack_domain_id
from cluster.power.feeds import FALLBACK_ID
from cluster.power.ledger.commands import MILLION
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.layout import change_text
from cluster.power.ledger.nesting import contained_racks, fixed_racks
from cluster.power.limit_schedule import levels
from cluster.power.units import PowerDomainId
from esnode.base.text import watts_text
from esnode.model.documents.draw import DomainDraw
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.model.documents.power_parts import Decommissioning, PendingChange
from esnode.model.documents.verdict import VerdictWork
from esnode.model.domain_draw import complete_watts, exceeded_bound
from esnode.model.power_states import SlotState
from esnode.model.routes.power import NODE_POWER
from esnode.power.report.domain.enforcement import (
    domain_conditions,
    domain_meter,
    grade,
    grade_detail,
    grade_reason,
    metered_watts,
    with_node_names,
)
from esnode.power.report.domain.members import (
    is_draw_modelled,
    report_of,
    reporting_outside,
    scoped_to,
)
from esnode.power.report.domain.slots import describe_slots, slot_totals
from esnode.power.report.domain.unused_watts import (
    absent_names,
    cause_above,
    is_domain_binding,
    stranded_watts,
    unclaimed_domain_watts,
    usable_domain_watts,
    withheld_watts,
)
from esnode.power.report.draw import domain_draw, is_fresh
from esnode.power.report.fallback import describe_fallback, withdraw_if_unwatched
from esnode.power.report.guarantee import Guarantee, current_guarantee
from esnode.power.report.headroom import describe_headroom
from esnode.power.report.newcomers import held_note, match_newcomers
from esnode.power.report.rack_verdict import verdict_of_domain, work_of_nodes
from esnode.power.report.reported_compliance import (
    reported_compliance,
)
from esnode.power.report.shadow import is_shadow, shadow_reason
from esnode.power.report.status import (
    PowerStatus,
    describe_cap,
    describe_devices,
    settle_alarm,
    whole,
)
from esnode.power.report.status_limits import OVER, describe_limit, limit_in_force
from esnode.power.report.verdict import fallback_problem
from esnode.power.wiring.ids import is_circuit_domain

if TYPE_CHECKING:
    from cluster.power.ledger.ledger import LedgerView


def describe_power(status: PowerStatus) -> NodePowerStatus:
    """Build the power status document. Phases and banks come after their rack."""
    domain_ids = sorted(
        status.domain_configs, key=lambda domain_id: (is_circuit_domain(domain_id), domain_id)
    )
    return {
        "schema": NODE_POWER.schema,
        "node": status.node,
        "rack": status.rack,
        "state": status.state,
        "detail": status.detail,
        "gate": {"is_open": status.is_gate_open, "reason": status.gate_reason},
        "cap": describe_cap(status),
        "devices": describe_devices(status),
        "currencies": [describe_domain(status, domain_id) for domain_id in domain_ids],
        "alarms": [alarm for alarm in (*status.alarms, settle_alarm(status)) if alarm],
        "meters": to_builtins(list(status.meters)),
        "rack_meter": to_builtins(status.rack_meter),
        "pue": to_builtins(status.pue),
        "node_meter": status.node_meter,
        "feed_meters": {
            role: {
                name: {"watts": watts, "interval_seconds": interval, "reader_count": count}
                for name, (watts, _, interval, count) in readings.items()
            }
            for role, readings in status.feed_readings.items()
        },
        "peak_support": {
            node_id.hex(): report.budget_control is not None
            for node_id, report in status.peer_reports.items()
            if is_fresh(report)
        },
        "findings": [{"kind": kind.value, "detail": detail} for kind, detail in status.findings],
        "requires_budget": {
            node_id.hex(): report.checks.requires_budget
            for node_id, report in status.peer_reports.items()
            if report.checks
        },
    }


def describe_domain(status: PowerStatus, domain_id: PowerDomainId) -> DomainStatus:
    """Return one power domain as JSON."""
    from esnode.power.wiring.coverage import (
        circuit_coverage_text,
        coverage_parts,
        coverage_text,
        reliance_text,
    )
    from esnode.power.wiring.electrical import rack_rating

    config = status.domain_configs[domain_id]
    noun = domain_kind(domain_id)
    status = scoped_to(status, config)
    ledger = status.ledger(domain_id)
    graded = grade(status, config)
    is_own_rack = domain_id == rack_domain_id(status.rack)
    slots = describe_slots(status, config, graded)
    caps_watts, draw_watts = slot_totals(status, config, slots)
    epoch = None if ledger is None else ledger.epoch
    pending = _pending_changes(status, config)
    is_observed = is_shadow(graded, slots)
    outside_note = ""
    if is_own_rack:
        newcomers = match_newcomers(config, reporting_outside(status, config))
        outside_note = held_note(newcomers, graded.outside)
    draw = draw_of(status, config)
    is_throttled = status.view is not None and domain_id in status.view.throttled_domains
    guarantee, reason = current_guarantee(
        graded.grade,
        slots,
        has_peak=bool(config.peak_watts),
        is_overloaded=is_throttled and (draw["watts"] or 0) > config.budget_watts,
        noun=noun,
    )
    if outside_note and not (graded.missing or graded.is_below_floors or graded.excess_watts):
        bound = "peak" if config.peak_watts else "budget"
        reason = f"caps fit the {bound} now; that is guaranteed only after `esnode power join`"

    # Collect the alarms of the guarantee, the configuration, the ledgers and pending changes.
    alarms = [reason] if guarantee is Guarantee.PEAK else []
    alarms += config.alarms
    if ledger is not None:
        alarms += ledger.alarms
    alarms += (
        f"the ledger of {slot['node']} is quarantined; run `esnode power reset "
        f"{domain_argument(domain_id)}`"
        for slot in slots
        if slot["state"] == SlotState.QUARANTINED and slot["node"] != status.node
    )
    alarms += (_pending_line(domain_id, change) for change in pending)
    by_node = with_node_names(graded, slots)
    document: DomainStatus = {
        "currency": domain_id,
        "grade": graded.grade,
        "grade_reason": (
            shadow_reason(slots) if is_observed else grade_reason(by_node, noun, outside_note)
        ),
        "grade_detail": "" if is_observed else grade_detail(by_node, noun, outside_note),
        "is_shadow": is_observed,
        "missing_slots": list(graded.missing),
        "outside_nodes": list(graded.outside),
        "budget_watts": config.budget_watts,
        "peak_watts": config.peak_watts,
        "guarantee": guarantee.value,
        "guarantee_reason": reason,
        "margin_ratio": config.layout.charged_margin_ppm / MILLION,
        "floors_watts": config.layout.charged_watts,
        "shared_watts": config.version.watts,
        "version": config.version.sequence,
        "is_unanimous": config.version.is_unanimous,
        "epoch": None if epoch is None else list(epoch),
        "closing": _describe_closing(status, config, ledger),
        "caps_watts": caps_watts,
        "total_draw": draw,
        "draw_watts": draw_watts,
        "metered_watts": whole(metered_watts(status, config)),
        "draw_known_count": sum(slot["draw_watts"] is not None for slot in slots),
        "draw_modelled_count": sum(
            is_draw_modelled(report_of(status, slot.node_id)) for slot in config.slots
        ),
        "stranded_watts": stranded_watts(status, config),
        "absent_nodes": absent_names(status, config),
        "alarms": list(dict.fromkeys(alarms)),
        "slots": slots,
        "pending_changes": pending,
        "reset_token": status.reset_tokens.get(domain_id),
        "layout_support": {
            node_id.hex(): report.supports_layout_changes
            for node_id, report in status.peer_reports.items()
            if is_fresh(report)
        },
    }
    document["nesting_support"] = {
        node_id.hex(): report.supports_nested_domains
        for node_id, report in status.peer_reports.items()
        if is_fresh(report)
    }

    # Add the optional parts. The limits and the verdict are derived from the document so far.
    if document["absent_nodes"]:
        document["withheld_watts"] = withheld_watts(status, config)
    document["is_binding"] = is_domain_binding(status, config)
    if is_own_rack:
        unmet = domain_conditions(status, config)
        document["unmet_conditions"] = [condition.describe() for condition in unmet]
        document["coverage"] = coverage_text(status.wiring)
        document["coverage_parts"] = coverage_parts(status.wiring)
        if rating := rack_rating(status.wiring.wiring):
            document["rating_watts"] = rating.full_watts
        if reliance := reliance_text(status.wiring, config):
            document["relies_on"] = reliance
        if status.pdus:
            document["currents"] = [pdu.describe() for pdu in status.pdus]
    if not is_rack_domain(domain_id):
        document["racks"] = sorted({*contained_racks(config, status.racks), *fixed_racks(config)})
        document["meter"] = to_builtins(domain_meter(status, config))
        if coverage := circuit_coverage_text(config.portions):
            document["coverage"] = coverage
    _add_limits(document, status, config)
    if is_own_rack:
        verdict = verdict_of_domain(document, _rack_work(status, config))
        shadow = status.shadow_rack() if verdict["protection"] == "shadow" else None
        if shadow and (prediction := shadow.prediction()):
            verdict["prediction"] = prediction
        if "cause" not in verdict and (cause := cause_above(status)):
            verdict["cause"] = cause
        document["verdict"] = verdict
    return document


def _add_limits(document: DomainStatus, status: PowerStatus, config: DomainConfig) -> None:
    """Add the temporary limits, the fallback and the headroom to a domain, with their alarms."""
    now = status.unix_seconds
    domain_id = config.domain_id
    signed = (
        describe_limit(rack_limit.limit, now)
        for rack_limit in status.limits
        if rack_limit.limit.id != FALLBACK_ID
    )
    document["limits"] = [described for described in signed if described["state"] not in OVER]
    draw = document["total_draw"]
    if exceeded_bound(draw["watts"], config.budget_watts, config.peak_watts):
        noun = domain_kind(domain_id)
        document["alarms"].append(
            f"the {noun} draws more than its {watts_text(config.limit_watts)}"
        )

    compliance = status.limit_compliance or reported_compliance(status, config)
    limit = limit_in_force(status.limits, config, document, compliance, now, complete_watts(draw))
    document["limit"] = limit
    fallback = describe_fallback(
        config, status.fallbacks, document, compliance, complete_watts(draw)
    )
    if fallback and fallback["is_met"] and is_rack_domain(domain_id):
        withdraw_if_unwatched(fallback, document, status.wiring.configs.values())
    document["fallback"] = fallback
    if fallback and fallback.get("peak_watts") and limit and limit["id"] == FALLBACK_ID:
        limit["is_met"], limit["cause"] = fallback["is_met"], fallback["cause"]  # also the caps
    if fallback and (problem := fallback_problem(fallback)):
        document["alarms"].append(problem)
    if limit is None:
        document["headroom"] = describe_headroom(
            document,
            unclaimed_domain_watts(status, domain_id),
            usable_watts=usable_domain_watts(status, domain_id),
        )
    else:
        document["headroom"] = None  # its parts add up to the budget, not to the limit
        if limit["is_met"] is False and limit["id"] != FALLBACK_ID:
            document["alarms"].append(f"temporary limit {limit['id']} is not met: {limit['cause']}")


def _rack_work(status: PowerStatus, config: DomainConfig) -> VerdictWork:
    """Add the work of the reporting nodes. A silent member's jobs are unknown."""
    reports = status.peer_reports
    reporting = {node_id: report for node_id, report in reports.items() if is_fresh(report)}
    silent_count = len(set(config.holders) - config.retired_nodes - reporting.keys())
    nodes = [(report.name, report.work) for report in reporting.values()]
    silent_nodes = [("", None)] * silent_count
    return work_of_nodes([*nodes, *silent_nodes])


def draw_of(status: PowerStatus, config: DomainConfig) -> DomainDraw:
    """Return a domain's draw. `status` must be scoped to that domain."""
    reports = status.peer_reports
    is_own_rack = config.domain_id == rack_domain_id(status.rack)
    if is_rack_domain(config.domain_id) and not is_own_rack:
        # A node that has moved still has a slot in its former rack. Its new peers do not load that.
        slotted = {slot.node_id for slot in config.slots}
        reports = {node_id: report for node_id, report in reports.items() if node_id in slotted}
    meter = status.rack_meter if is_own_rack else status.domain_meters.get(config.domain_id)
    return domain_draw(
        config,
        reports,
        metered_watts(status, config),
        status.fixed_racks,
        limit_watts=_limit_watts(status, config),
        meter=meter,
    )


def _pending_changes(status: PowerStatus, config: DomainConfig) -> list[PendingChange]:
    acknowledged = {
        node_id: report.acknowledged_changes for node_id, report in status.peer_reports.items()
    }
    reports = status.peer_reports
    return [
        {
            "id": change_id,
            "description": change_text(change),
            "waiting_for": [
                reports[node_id].name if node_id in reports else node_id.short
                for node_id in config.waiting_for(change_id, acknowledged)
            ],
        }
        for change_id, change in config.layout.pending.items()
    ]


def _pending_line(domain_id: PowerDomainId, change: PendingChange) -> str:
    names = ", ".join(change["waiting_for"])
    waiting = f", waiting for {names}" if names else ""
    return (
        f"change pending ({change['description']}){waiting}. If its command has exited, run it "
        f"again or run `esnode power slot cancel {domain_argument(domain_id)}`"
    )


def _limit_watts(status: PowerStatus, config: DomainConfig) -> int | None:
    """Return the lowest temporary limit or fallback that is in force."""
    now = status.unix_seconds
    return min(levels(status.limits, config.budget_watts, now, now).values(), default=None)


def _describe_closing(
    status: PowerStatus, config: DomainConfig, ledger: LedgerView | None
) -> Decommissioning | None:
    """Describe a retirement in progress; None if there is none."""
    if ledger is None or not ledger.is_closing or ledger.epoch is None:
        return None
    records = config.closings_of(ledger.epoch)
    names = {node_id: report.name for node_id, report in status.peer_reports.items()}
    return {
        "rank": records[-1].rank if records else 0,
        "absent": [names.get(node_id, node_id.short) for node_id in ledger.absent],
    }
