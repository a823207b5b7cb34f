"""The power domains' part of the power status document: configuration and node reports by slot.

A *power domain* is a rack, row or feed with a budget. It has a *slot* for each load, with a *floor*
that is always reserved for that load. The watts above the margin and all floors are divided into
*shares*, which the members trade. A *cut* is a reduction of the budget.

Two things are known about each node. Its *report* comes from gossip, and has its draw and cap. Its
*row* is its account in a domain's ledger, with its shares and the budget that it has confirmed.
Either may be missing or stale, and an unknown figure is None, never 0.

`describe_domain` builds a domain's document, and `grade` decides whether its budget is enforced.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from msgspec import to_builtins

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.rack._feeds import FALLBACK_ID
from cluster.rack._gangs import gang_name
from cluster.rack.domain_ids import domain_argument, domain_kind, is_rack_domain, rack_domain_id
from cluster.rack.enforcement_grade import (
    SILENT_SECONDS,
    EnforcementStatus,
    SlotObservation,
    grade_enforcement,
)
from cluster.rack.ledger._portions import WHOLE, Portion
from cluster.rack.ledger.commands import MILLION, Slot
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.layout import change_text
from cluster.rack.ledger.nesting import contained_racks, fixed_racks
from cluster.rack.ledger.state import NO_VERSION
from cluster.rack.limit_schedule import _cap_levels, levels
from cluster.rack.rebalancing import ROW_ALIVE_SECONDS, deadband_watts
from cluster.rack.regulator import BudgetControl
from cluster.rack.units import SHARES_TOTAL, PowerDomainId, watts_of
from esnode.inputs.errors import shortened_list
from esnode.power._unmet.rack import UnmetCondition, unmet_conditions
from esnode.power._wiring.ids import is_circuit_domain
from esnode.power.measure.external_meters.rack_total import RackTotal, RackTotalTracker
from esnode.power.report._cause import absence_cause
from esnode.power.report._draw import FRESH_SECONDS as FRESH_SECONDS
from esnode.power.report._draw import domain_draw, fixed_rack, is_fresh
from esnode.power.report._fallback import describe_fallback, withdraw_if_unwatched
from esnode.power.report._moving_shares import overlap_watts
from esnode.power.report._newcomers import counted_twice_watts, held_note, match_newcomers
from esnode.power.report._rack_verdict import verdict_of_domain, work_of_nodes
from esnode.power.report._reported_compliance import (
    member_budget_watts,
    reported_compliance,
    silent_cap_watts,
)
from esnode.power.report._verdict import fallback_problem
from esnode.power.report.domain_total import domain_total
from esnode.power.report.guarantee import Guarantee, current_guarantee
from esnode.power.report.headroom import describe_headroom, live_reports, unclaimed_watts
from esnode.power.report.shadow import OBSERVING_REASON, is_shadow, shadow_reason
from esnode.power.report.status import (
    SCHEMA,
    BudgetConsumers,
    PeerPowerReport,
    PowerStatus,
    RowFact,
    describe_cap,
    describe_devices,
    settle_alarm,
    whole,
)
from esnode.power.report.status_limits import OVER, describe_limit, limit_in_force
from esnode.readings._domain_draw import complete_watts, exceeded_bound
from esnode.readings._feedback import RACK_METER
from esnode.readings._power_states import SLOTS_WITHOUT_NODE, SlotState
from esnode.readings.schemas._draw import DomainDraw
from esnode.readings.schemas._power_parts import Decommissioning, PendingChange
from esnode.readings.schemas._verdict import VerdictCause, VerdictWork
from esnode.readings.schemas.power import DomainStatus, NodePowerStatus, SlotStatus

if TYPE_CHECKING:
    from cluster.rack.ledger.ledger import LedgerView

_NAMES_MAX = 8


def describe_power(status: PowerStatus) -> NodePowerStatus:
    """Build the power status document. Phases and banks come after their rack."""
    domain_ids = sorted(
        status.domain_configs, key=lambda domain_id: (is_circuit_domain(domain_id), domain_id)
    )
    return {
        "schema": SCHEMA,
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


def _unmet_conditions(status: PowerStatus, config: DomainConfig) -> list[UnmetCondition]:
    """Return the conditions of the guarantee that the status's own rack does not meet."""
    from esnode.power.report._unmet import rack_facts

    outside = frozenset(_nodes_outside(status, config))
    return unmet_conditions(rack_facts(status, config, outside, FRESH_SECONDS))


def scoped_to(status: PowerStatus, config: DomainConfig) -> PowerStatus:
    """Return the status with the node reports and the limits of one domain, not of the rack."""
    if is_rack_domain(config.domain_id):
        is_own = config.domain_id == rack_domain_id(status.rack)
        return status if is_own else replace(status, limits=(), limit_compliance=None)
    if status.scoped_domain == config.domain_id:
        return status
    listed = {slot.node_id for slot in config.slots}
    racks = contained_racks(config, status.racks)
    # A reimaged node's former identity has the same name, and its last report lingers.
    rack_config = status.domain_configs.get(rack_domain_id(status.rack))
    retired = rack_config.retired_nodes if rack_config else frozenset()
    wired = {
        node_id
        for node_id, report in status.peer_reports.items()
        if (
            node_id in config.portions.by_node
            or status.wiring.counts(config.domain_id, report.name)
        )
        and (node_id not in retired or is_fresh(report))
    }

    # Keep the nodes with a slot, and the recently heard nodes that load the domain without one.
    reports = {}
    for node_id, report in {**status.remote_reports, **status.peer_reports}.items():
        loads_domain = node_id in wired or status.racks.get(node_id) in racks
        if node_id in listed or (loads_domain and (report.age_seconds or 0) <= SILENT_SECONDS):
            reports[node_id] = _carried(report, config.portions.of(node_id))
    return replace(
        status,
        scoped_domain=config.domain_id,
        peer_reports=reports,
        limits=status.domain_limits.get(config.domain_id, ()),
        limit_compliance=status.limit_compliances.get(config.domain_id),
    )


def _carried(report: PeerPowerReport, portion: Portion) -> PeerPowerReport:
    """Return the part of a node's figures that a circuit carries at worst."""
    if portion == WHOLE:
        return report

    def part(watts: float | None) -> float | None:
        return None if watts is None else watts * portion.ratio

    return replace(
        report,
        draw_watts=part(report.draw_watts),
        cap_watts=part(report.cap_watts),
        needed_floor_watts=part(report.needed_floor_watts),
        highest_watts=part(report.highest_watts),
    )


def describe_domain(status: PowerStatus, domain_id: PowerDomainId) -> DomainStatus:
    """Return one power domain as JSON."""
    from esnode.power._wiring.coverage import circuit_coverage_text, coverage_text, reliance_text
    from esnode.power._wiring.electrical import rack_rating

    config = status.domain_configs[domain_id]
    noun = domain_kind(domain_id)
    status = scoped_to(status, config)
    ledger = status.ledger(domain_id)
    graded = grade(status, config)
    is_own_rack = domain_id == rack_domain_id(status.rack)
    slots = _describe_slots(status, config, graded)
    caps_watts, draw_watts = _slot_totals(status, config, slots)
    epoch = None if ledger is None else ledger.epoch
    pending = _pending_changes(status, config)
    is_observed = is_shadow(graded, slots)
    outside_note = ""
    if is_own_rack:
        newcomers = match_newcomers(config, _reporting_outside(status, config))
        outside_note = held_note(newcomers, graded.outside)
    guarantee, reason = current_guarantee(
        graded.grade, slots, has_peak=bool(config.peak_watts), noun=noun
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
    by_node = _with_node_names(graded, slots)
    document: DomainStatus = {
        "currency": domain_id,
        "grade": graded.grade,
        "grade_reason": (
            shadow_reason(slots) if is_observed else grade_reason(by_node, noun, outside_note)
        ),
        "grade_detail": "" if is_observed else _grade_detail(by_node, noun, outside_note),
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
        "total_draw": _draw_of(status, config),
        "draw_watts": draw_watts,
        "metered_watts": whole(metered_watts(status, config)),
        "draw_known_count": sum(slot["draw_watts"] is not None for slot in slots),
        "draw_modelled_count": sum(
            _is_modelled(_peer_report(status, slot.node_id)) for slot in config.slots
        ),
        "stranded_watts": stranded_watts(status, config),
        "absent_nodes": _absent_names(status, config),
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
    document["is_binding"] = _is_binding(status, config)
    if is_own_rack:
        unmet = _unmet_conditions(status, config)
        document["unmet_conditions"] = [condition.describe() for condition in unmet]
        document["coverage"] = coverage_text(status.wiring)
        if rating := rack_rating(status.wiring.wiring):
            document["rating_watts"] = rating.full_watts
        if reliance := reliance_text(status.wiring, config):
            document["relies_on"] = reliance
        if status.pdus:
            document["currents"] = [pdu.describe() for pdu in status.pdus]
    if not is_rack_domain(domain_id):
        document["racks"] = sorted({*contained_racks(config, status.racks), *fixed_racks(config)})
        document["meter"] = to_builtins(_domain_meter(status, config))
        if coverage := circuit_coverage_text(config.portions):
            document["coverage"] = coverage
        document["alarms"] += _older_agent_alarms(status, config)
    _add_limits(document, status, config)
    if is_own_rack:
        verdict = verdict_of_domain(document, _rack_work(status, config))
        if "cause" not in verdict and (cause := _cause_above(status)):
            verdict["cause"] = cause
        document["verdict"] = verdict
    return document


def _describe_slots(
    status: PowerStatus, config: DomainConfig, graded: EnforcementStatus
) -> list[SlotStatus]:
    """Describe each slot. In shadow mode, those of the node's own rack get a predicted cap."""
    share_value = _share_value(status, config)
    graded_states = dict(graded.states)
    slots = [
        _describe_slot(status, config, slot, graded, graded_states[slot.name], share_value)
        for slot in config.slots
    ]
    if config.portions.is_partial:
        for slot, described in zip(config.slots, slots, strict=True):
            if slot.node_id is not None:
                described["portion_ratio"] = round(config.portions.of(slot.node_id).ratio, 6)
    if config.domain_id == rack_domain_id(status.rack) and (shadow := status.shadow_rack()):
        predicted = shadow.caps()
        for described in slots:
            described["predicted_cap_watts"] = predicted.get(described["slot"])
    return slots


def _slot_totals(
    status: PowerStatus, config: DomainConfig, slots: list[SlotStatus]
) -> tuple[int | None, int | None]:
    """Return the sum of the caps, if all are known, and the sum of the known draws."""
    caps = [slot["cap_watts"] for slot in slots]
    draws = [slot["draw_watts"] for slot in slots if slot["draw_watts"] is not None]
    # Nodes without a slot also load the breaker.
    slot_node_ids = {slot.node_id for slot in config.slots}
    outside = _reporting_outside(status, config)
    unslotted = [report for node_id, report in outside.items() if node_id not in slot_node_ids]
    caps += [whole(report.cap_watts) for report in unslotted]
    unslotted_draws = [whole(report.draw_watts) for report in unslotted]
    caps_watts = None
    if None not in caps:
        caps_watts = _total(caps) - counted_twice_watts(match_newcomers(config, outside))
        caps_watts -= overlap_watts(status, config)
        # This node's raise can come from a peer whose last report still has those watts.
        caps_watts -= max(0, _unreported_raise_watts(status, slots))
    draw_watts = _total([*draws, *unslotted_draws]) if draws else None
    return caps_watts, draw_watts


def _unreported_raise_watts(status: PowerStatus, slots: list[SlotStatus]) -> int:
    """Return by how much this node's slot shows a higher cap than the node's last report."""
    report = _peer_report(status, status.node_id)
    if status.node_id is None or report is None or report.cap_watts is None:
        return 0
    own_id = status.node_id.hex()
    return sum(
        (slot["cap_watts"] or 0) - round(report.cap_watts)
        for slot in slots
        if slot["node_id"] == own_id and slot["state"] == SlotState.ENFORCING
    )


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
        document["alarms"].append(f"the {noun} draws more than its {config.limit_watts:,} W")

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
            _unclaimed_watts(status, domain_id),
            usable_watts=_usable_watts(status, domain_id),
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


def _unclaimed_watts(status: PowerStatus, domain_id: PowerDomainId) -> int | None:
    """Return the members' unneeded power, less what silent members may draw beyond theirs."""
    watts = unclaimed_watts(live_reports(status, domain_id))
    return watts and max(0, watts - _missed_cut_watts(status, status.domain_configs[domain_id]))


def _usable_watts(status: PowerStatus, domain_id: PowerDomainId) -> int | None:
    """Return what new load can use. A rack's load must also fit the domains above it."""
    own = _unclaimed_watts(status, domain_id)
    if own is None or not is_rack_domain(domain_id):
        return own
    above = (
        _unclaimed_watts(status, other)
        for other, config in status.domain_configs.items()
        if status.rack in contained_racks(config, status.racks)
    )
    return min((own, *(watts for watts in above if watts is not None)))


def _cause_above(status: PowerStatus) -> VerdictCause | None:
    """Return the silent members of a domain above the rack that holds its nodes back."""
    for config in status.domain_configs.values():
        if is_rack_domain(config.domain_id) or status.rack not in contained_racks(
            config, status.racks
        ):
            continue
        scoped = scoped_to(status, config)
        watts = stranded_watts(scoped, config)
        absent = _absent_names(scoped, config)
        cause = absence_cause(config.domain_id, config.budget_watts, watts, absent)
        if cause and _is_binding(scoped, config):
            return cause
    return None


def _is_binding(status: PowerStatus, config: DomainConfig) -> bool:
    """Whether the reachable members ask for more than they hold.

    A node asks only for what its other domains allow, so this is the budget that holds it back.
    A frozen node is held by the freeze instead.
    """
    rows = [row for row in live_reports(status, config.domain_id) if not row.demand.is_fixed]
    share_value = _share_value(status, config)
    demands = [row.demand for row in rows]
    demand_watts = sum(min(demand.demand_watts, demand.maximum_watts) for demand in demands)
    held_shares = sum(row.shares + sum(promise.shares for promise in row.promises) for row in rows)
    return demand_watts > watts_of(held_shares, share_value) + max(
        map(deadband_watts, demands), default=0
    )


def _older_agent_alarms(status: PowerStatus, config: DomainConfig) -> list[str]:
    older = [
        report.name
        for node_id, report in status.peer_reports.items()
        if not report.supports_nested_domains and is_fresh(report) and node_id in config.holders
    ]
    line = "an older agent ignores this domain's throttle, peak and temporary limits"
    return [f"upgrade {', '.join(older)}: {line}"] if older else []


def _draw_of(status: PowerStatus, config: DomainConfig) -> DomainDraw:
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


def _is_outdated(config: DomainConfig, report: PeerPowerReport) -> bool:
    """Whether an agent computes its cap from slots and a margin that no longer apply."""
    return config.changed_layout is not None and not report.supports_layout_changes


def slots_of(config: DomainConfig) -> BudgetConsumers:
    """Return the budget's consumers, whether or not they are reporting."""
    holders = (slot.node_id for slot in config.slots if not _is_retired(config, slot))
    return BudgetConsumers(
        holders=frozenset(node_id for node_id in holders if node_id is not None),
        unmetered_watts=sum(
            slot.floor_watts for slot in config.slots if slot.is_static and slot.node_id is None
        ),
    )


def grade(status: PowerStatus, config: DomainConfig) -> EnforcementStatus:
    """Grade how well a domain's budget is enforced."""
    status = scoped_to(status, config)
    return grade_enforcement(
        [_observe_slot(status, config, slot) for slot in config.slots],
        config.version,
        # List a node that rejoined with a new key only once.
        outside=tuple(
            dict.fromkeys(report.name for report in _nodes_outside(status, config).values())
        ),
        is_rack_metered=metered_watts(status, config) is not None,
        is_below_floors=config.layout.spare_watts(config.budget_watts) < 0,
        limit_watts=config.limit_watts + overlap_watts(status, config),
    )


def metered_watts(status: PowerStatus, config: DomainConfig) -> float | None:
    """Return the total of a domain's own meters or, without any, of the meters of all its racks."""
    rack_watts = status.rack_meter.watts if status.rack_meter else None
    if is_rack_domain(config.domain_id):
        return rack_watts if config.domain_id == rack_domain_id(status.rack) else None
    if (meter := _domain_meter(status, config)) is not None:
        return meter.watts
    by_rack = {**status.remote_metered_watts, status.rack: rack_watts}
    racks = {*contained_racks(config, status.racks), *fixed_racks(config)}
    totals = [by_rack.get(rack) for rack in racks]
    return sum(filter(None, totals)) if totals and None not in totals else None


def _domain_meter(status: PowerStatus, config: DomainConfig) -> RackTotal | None:
    """Return the total of a domain's own meters.

    Only a member has the history that reveals a frozen or lagging meter. Any other node adds up the
    latest readings.
    """
    return status.domain_meters.get(config.domain_id) or domain_total(
        RackTotalTracker(), config, status.peer_reports, now=0.0
    )


def grade_reason(enforcement: EnforcementStatus, noun: str = "rack", outside_note: str = "") -> str:
    """Explain the grade in one line. `outside_note` continues the reason about unslotted nodes."""
    detail = _grade_detail(enforcement, noun, outside_note)
    if enforcement.grade == "C":
        return f"budget NOT enforced: {detail}"
    if detail:
        return detail
    return (
        "enforced and metered" if enforcement.grade == "A" else "enforced; some draws are modelled"
    )


def _grade_detail(enforcement: EnforcementStatus, noun: str, outside_note: str) -> str:
    """List every reason why the budget is not enforced or, without any, the first assumption."""
    reasons = []
    if enforcement.missing:
        reasons.append(f"no confirmed cap for {shortened_list(enforcement.missing, _NAMES_MAX)}")
    if enforcement.outside:
        verb = "is" if len(enforcement.outside) == 1 else "are"
        reasons.append(
            f"{', '.join(enforcement.outside)} {verb} not included in the {noun}'s power budget"
            f"{outside_note}"
        )
    if enforcement.is_below_floors:
        reasons.append("the budget minus its margin is below the sum of the slot floors")
    elif enforcement.excess_watts:
        late = ""
        if enforcement.late:
            late = (
                f" (not within the present budget: {shortened_list(enforcement.late, _NAMES_MAX)})"
            )
        reasons.append(f"caps total {enforcement.excess_watts:,} W too much{late}")
    if reasons:
        return "; ".join(reasons)
    if enforcement.late:
        return f"still on an older budget: {shortened_list(enforcement.late, _NAMES_MAX)}"
    if enforcement.unread:
        return (
            f"cap unreadable, assumed unchanged: {shortened_list(enforcement.unread, _NAMES_MAX)}"
        )
    if enforcement.silent:
        silent_names = shortened_list(enforcement.silent, _NAMES_MAX)
        return f"not reporting, last known cap assumed: {silent_names}"
    return ""


def _with_node_names(graded: EnforcementStatus, slots: list[SlotStatus]) -> EnforcementStatus:
    """Name nodes in place of their slots, because an operator repairs a node."""
    names = {slot["slot"]: slot["node"] or slot["slot"] for slot in slots}

    def named(slot_names: Iterable[str]) -> tuple[str, ...]:
        return tuple(names[name] for name in slot_names)

    return replace(
        graded,
        missing=named(graded.missing),
        late=named(graded.late),
        unread=named(graded.unread),
        silent=named(graded.silent),
    )


def stranded_watts(status: PowerStatus, config: DomainConfig) -> int | None:
    """Return the power reserved for members that are not reporting, or None if unknown.

    Rows add up only within one epoch, so a live member in another epoch makes it unknown.
    """
    status = scoped_to(status, config)
    live = {row.node_id: row for row in live_reports(status, config.domain_id)}
    if not live:
        return None
    ledger = status.ledger(config.domain_id)
    if ledger is not None and ledger.epoch is not None:
        epoch = ledger.epoch
        members = ledger.members
    else:
        epoch = max(row.epoch for row in live.values())
        members = config.members_of(epoch)
    rows = [live[member] for member in members if member in live]
    if any(row.epoch != epoch for row in rows):
        return None
    if live.keys() >= {*members, *config.holders}:
        return 0  # reports of different ages can omit the shares that moved in between
    held = sum(row.shares for row in rows)
    # A node in shadow mode has no ledger, but its first shares are not stranded.
    observed = sum(
        shares
        for node_id, shares in config.genesis.shares
        if (report := _peer_report(status, node_id)) and report.is_observing and node_id not in live
    )
    in_transit = sum(
        promise.shares for row in rows for promise in row.promises if promise.to in live
    )
    shares = max(0, SHARES_TOTAL - held - observed - in_transit)
    watts = watts_of(shares, config.version.watts) + _missed_cut_watts(status, config)
    for node_id in _absent_members(status, config):
        if _row(status, config, node_id) is None and status.view and status.view.cover_watts:
            # The others count a member that never reported at the highest budget that it may use.
            highest = watts_of(shares, member_budget_watts(status, config, node_id))
            watts = max(watts, min(highest, config.version.watts))
    return watts


def _absent_members(status: PowerStatus, config: DomainConfig) -> Iterator[NodeId]:
    """Yield the members whose agents are silent."""
    for node_id in config.holders:
        fact = _row(status, config, node_id)
        report = _peer_report(status, node_id)
        if fact is not None and fact.age_seconds <= ROW_ALIVE_SECONDS:
            continue
        if node_id != status.node_id and not (report and is_fresh(report)):
            yield node_id


def _absent_names(status: PowerStatus, config: DomainConfig) -> list[str]:
    reports = status.peer_reports
    return sorted(
        reports[node_id].name if node_id in reports else status.name_of(node_id)
        for node_id in _absent_members(status, config)
    )


def _missed_cut_watts(status: PowerStatus, config: DomainConfig) -> int:
    """Return how far the silent members may exceed their shares, because they missed a cut."""
    total = 0
    for slot in config.slots:
        fact = _row(status, config, slot.node_id)
        if fact is None or fact.age_seconds <= ROW_ALIVE_SECONDS or _is_retired(config, slot):
            continue
        if config.version.replaces(fact.row.version):
            allowed = slot.floor_watts + watts_of(fact.row.shares, config.version.watts)
            total += max(0, round(_observe_slot(status, config, slot).cap_watts or 0) - allowed)
    return total


def _nodes_outside(status: PowerStatus, config: DomainConfig) -> dict[NodeId, PeerPowerReport]:
    """Return the reporting nodes of the domain's racks that have no slot, or are retired."""
    if is_rack_domain(config.domain_id) and config.domain_id != rack_domain_id(status.rack):
        return {}
    included = {slot.node_id for slot in config.slots if not _is_retired(config, slot)}
    listed = {*(config.retired_nodes - config.released), *(slot.node_id for slot in config.slots)}
    outside = {}
    for node_id, report in status.peer_reports.items():
        if node_id in included or report.age_seconds is None or report.is_off:
            continue
        # A retired node was declared off, so only a fresh report shows that it draws power.
        if report.age_seconds <= (FRESH_SECONDS if node_id in listed else SILENT_SECONDS):
            outside[node_id] = report
    return outside


def _reporting_outside(status: PowerStatus, config: DomainConfig) -> dict[NodeId, PeerPowerReport]:
    outside = _nodes_outside(status, config)
    return {node_id: report for node_id, report in outside.items() if is_fresh(report)}


def _observe_slot(status: PowerStatus, config: DomainConfig, slot: Slot) -> SlotObservation:
    """Collect what the grading needs to know about a slot."""
    account = _row(status, config, slot.node_id)
    report = _peer_report(status, slot.node_id)

    # `complied` is the budget version that the node has reported applying.
    complied = None
    if account is not None and account.row.version.sequence != NO_VERSION.sequence:
        complied = account.row.version
    rack = fixed_rack(status.fixed_racks, config, slot)
    cap_watts = None if report is None else report.cap_watts

    # A silent node counts at the cap that its last account report allows, if that is higher.
    if account and account.age_seconds > ROW_ALIVE_SECONDS and not _is_quarantined(account, report):
        cap_watts = max(cap_watts or 0, slot.floor_watts + silent_cap_watts(account.row, config))
    return SlotObservation(
        slot=slot.name,
        node_id=slot.node_id,
        floor_watts=slot.floor_watts,
        is_static=slot.is_static,
        # Retired and empty slots are attested by a signed operator record.
        is_proven_off=not slot.is_static and (slot.node_id is None or _is_retired(config, slot)),
        complied=complied,
        row_age_seconds=None if account is None else account.age_seconds,
        is_metered=(
            report is not None and report.draw_watts is not None and not report.is_draw_estimated
        ),
        is_unset=report is not None and (report.is_unset or _is_outdated(config, report)),
        is_unread=report is not None and report.cap_watts is None and is_fresh(report),
        is_silent=account is not None and account.age_seconds > ROW_ALIVE_SECONDS,
        cap_watts=cap_watts,
        rack_grade=None if rack is None else rack.grade,
    )


def _describe_slot(
    status: PowerStatus,
    config: DomainConfig,
    slot: Slot,
    graded: EnforcementStatus,
    graded_state: str,
    share_value: int,
) -> SlotStatus:
    """Return one slot as JSON. `share_value` is what all shares are worth now, in watts."""
    account = _row(status, config, slot.node_id)
    report = _peer_report(status, slot.node_id)
    state, reason = _slot_state(status, config, slot, graded, graded_state)
    if state == SlotState.OFF:
        account = None  # its last report predates the retirement
    is_fixed = state in SLOTS_WITHOUT_NODE  # counted at its floor
    fresh_report = report if report is not None and is_fresh(report) else None
    share = None
    if account is not None:
        share = slot.floor_watts + watts_of(account.row.shares, share_value)
    control = fresh_report.budget_control if fresh_report and not is_fixed else None
    # Under a temporary limit on the caps, no node uses its meter.
    is_limited = share_value < config.version.watts and state == SlotState.ENFORCING
    if config.peak_watts and not is_fixed and not (is_limited and control is BudgetControl.CAP):
        reason = "; ".join(filter(None, (reason, _peak_note(state, control))))

    cap = whole(fresh_report.cap_watts) if fresh_report else None
    if is_fixed:
        cap = slot.floor_watts
    elif cap is not None and state == SlotState.ENFORCING and slot.node_id == status.node_id:
        # The document also has this node's own cap, which is newer than its last report.
        in_force = status.cap_watts(status.view.actuator.in_force_watts if status.view else None)
        if in_force is not None:
            cap = round(in_force * config.portions.of(slot.node_id).ratio)
    draw = whole(fresh_report.draw_watts) if fresh_report else None
    is_observing = (
        state == SlotState.MISSING and fresh_report is not None and fresh_report.is_observing
    )

    # A slot that stands for a whole rack takes its figures from that rack.
    if rack := fixed_rack(status.fixed_racks, config, slot):
        cap = rack.caps_watts or cap
        draw = rack.draw_watts
        is_observing = rack.is_shadow
        if not is_fixed:
            reason = f"see `esnode power status {domain_argument(slot.name)}`"
    return {
        "slot": slot.name,
        "node": report.name if report else _listed_name(status, slot),
        "node_id": None if slot.node_id is None else slot.node_id.hex(),
        "floor_watts": slot.floor_watts,
        "is_static": slot.is_static,
        "state": state,
        "share_watts": share,
        "cap_watts": cap,
        "draw_watts": draw,
        "demand_watts": None if account is None else _demand_watts(slot, account, report),
        "minimum_watts": None
        if account is None
        else slot.floor_watts + account.row.demand.minimum_watts,
        "priority": None if account is None else account.row.demand.priority,
        "gang": None if account is None else gang_name(account.row.demand) or None,
        "version": None if account is None else account.row.version.sequence or None,
        "epoch": None if account is None else list(account.row.epoch),
        "is_behind": slot.name in graded.late,
        "age_seconds": None if account is None else round(account.age_seconds, 1),
        "why": OBSERVING_REASON if is_observing else reason,
        "is_observing": is_observing,
        "is_site_limited": fresh_report is not None and fresh_report.is_site_limited,
        "is_draw_modelled": _is_modelled(report),
        "is_draw_estimated": draw is not None and report is not None and report.is_draw_estimated,
        "budget_control": control and control.value,
        "feedback_source": report.feedback_source if report and control else None,
    }


def _listed_name(status: PowerStatus, slot: Slot) -> str | None:
    """Name a slot's node that has not reported since this agent started; None if unknown."""
    if slot.node_id is None:
        return None
    name = status.name_of(slot.node_id)
    return None if name == slot.node_id.short else name


def _demand_watts(slot: Slot, account: RowFact, report: PeerPowerReport | None) -> int:
    """Return a node's demand, including its floor, and at most the node's maximum draw.

    Under a peak, a node asks for the shares whose part of the budget would meet its demand. While
    unreachable peers take up the budget, those are worth many times what the node can draw.
    """
    watts = slot.floor_watts + account.row.demand.demand_watts
    if report is None or report.highest_watts is None:
        return watts
    return min(watts, max(slot.floor_watts, round(report.highest_watts)))


def _share_value(status: PowerStatus, config: DomainConfig) -> int:
    """Return what all shares are worth now, under any temporary limit."""
    limits = status.limits
    now = status.unix_seconds
    lowest = min(_cap_levels(limits, config.budget_watts, now, now).values(), default=None)
    return config.version.watts if lowest is None else config.layout.shared_watts(lowest)


def _limit_watts(status: PowerStatus, config: DomainConfig) -> int | None:
    """Return the lowest temporary limit or fallback that is in force."""
    now = status.unix_seconds
    return min(levels(status.limits, config.budget_watts, now, now).values(), default=None)


def _peak_note(state: str, control: BudgetControl | None) -> str:
    """Say how a node counts against a continuous budget, unless feedback holds it."""
    if state == SlotState.SILENT:
        return "peers count it at its last cap if they can, and else at up to its share of the peak"
    if state == SlotState.REFUSING:
        return "peers count it at up to its share of the peak"
    if control is None and state != SlotState.MISSING:
        return "the agent ignores the peak, so peers count it at its full share; upgrade it"
    is_unknown = control is BudgetControl.CAP and state == SlotState.ENFORCING
    return "no estimate of its draw, so its cap stays within the budget" if is_unknown else ""


def _slot_state(
    status: PowerStatus,
    config: DomainConfig,
    slot: Slot,
    graded: EnforcementStatus,
    graded_state: str,
) -> tuple[str, str]:
    """Return a slot's state and the reason for it.

    The first match wins. ``missing`` means that no cap is confirmed, whether or not the node
    reports. `graded_state` is the slot's state in the grading, which this function refines.
    """
    if graded_state == "static":
        basis = "its slot's watts" if slot.node_id else "its maximum"
        return SlotState.STATIC, f"counted at {basis}"
    if graded_state == "proven_off":
        if slot.node_id is None:
            return SlotState.EMPTY, "declared empty by an operator"
        return SlotState.OFF, "declared powered off by an operator"
    account = _row(status, config, slot.node_id)
    ledger = status.ledger(config.domain_id)
    if slot.node_id == status.node_id and ledger is not None and ledger.quarantine:
        return SlotState.QUARANTINED, ledger.quarantine
    report = _peer_report(status, slot.node_id)
    if slot.node_id != status.node_id and _is_quarantined(account, report):
        return SlotState.QUARANTINED, "held at its floor; its allocation stays reserved"
    gate_closed_reason = (
        f"gate closed: {report.gate_reason}" if report and report.gate_reason else ""
    )
    if account is None:
        if slot.node_id == status.node_id and status.detail:
            return SlotState.MISSING, status.detail
        return SlotState.MISSING, gate_closed_reason or "the node has not reported its power state"
    if report is not None and _is_outdated(config, report):
        return (
            SlotState.MISSING,
            f"the agent ignores changes to slots and margin; upgrade {report.name}",
        )
    if report is not None and report.is_unset:
        if slot.node_id == status.node_id and status.unset_reason:
            return SlotState.MISSING, status.unset_reason
        return (
            SlotState.MISSING,
            gate_closed_reason or "the node reports that its draw is not capped",
        )
    if account.age_seconds > ROW_ALIVE_SECONDS:
        return SlotState.SILENT, "the node keeps its last cap; its allocation stays reserved"
    if account.row.is_frozen:
        return SlotState.CLOSING, "the node awaits a decommissioning or is verifying its ledger"
    if graded_state == "missing":
        return SlotState.MISSING, gate_closed_reason or "the cap is not set and settled yet"
    if slot.name in graded.unread:
        return SlotState.UNREAD, "the cap cannot be read; the node keeps its last cap"
    if account.row.is_refusing:
        return SlotState.REFUSING, _refusal_cause(config, slot, account, report)
    return SlotState.ENFORCING, gate_closed_reason


def _refusal_cause(
    config: DomainConfig, slot: Slot, account: RowFact, report: PeerPowerReport | None
) -> str:
    """Return why a node failed to lower its cap.

    A throttle or a temporary limit can ask for a cap as low as the slot's floor. The hardware is
    therefore known to be the cause only if the node can be capped to that floor.
    """
    minimum_watts = account.row.demand.minimum_watts
    if minimum_watts > watts_of(account.row.shares, config.version.watts):
        return "the node cannot be capped this low; raise its floor or the budget"
    needed_watts = None if report is None else report.needed_floor_watts
    if needed_watts is not None and needed_watts > slot.floor_watts:
        return f"the node cannot be capped below {needed_watts:,.0f} W; raise its floor"
    if needed_watts is None and minimum_watts:  # a node in another rack reports no lowest cap
        return "its floor is too low, or the hardware refuses; see `esnode power status` there"
    return "the hardware rejects a lower cap"


def _is_quarantined(fact: RowFact | None, report: PeerPowerReport | None) -> bool:
    """Whether a node's ledger for this domain is quarantined.

    The node's flag names no domain, but only a quarantined ledger stops reporting.
    """
    is_silent = fact is None or fact.age_seconds > ROW_ALIVE_SECONDS
    return is_silent and report is not None and report.is_quarantined and is_fresh(report)


def _describe_closing(
    status: PowerStatus, config: DomainConfig, ledger: "LedgerView | None"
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


def _row(status: PowerStatus, config: DomainConfig, node_id: NodeId | None) -> RowFact | None:
    return None if node_id is None else status.rows.get((config.domain_id, node_id))


def _peer_report(status: PowerStatus, node_id: NodeId | None) -> PeerPowerReport | None:
    return None if node_id is None else status.peer_reports.get(node_id)


def _is_modelled(report: PeerPowerReport | None) -> bool:
    """Whether a node reports a draw that neither its own meter nor its rack's has measured."""
    if report is None or report.draw_watts is None or not is_fresh(report):
        return False
    return report.is_draw_estimated and report.feedback_source != RACK_METER


def _is_retired(config: DomainConfig, slot: Slot) -> bool:
    """Whether the slot's node was retired and not replaced."""
    return slot.node_id in config.retired_nodes


def _total(values: Iterable[int | None]) -> int:
    return sum(filter(None, values))
