"""Whether a power domain's budget is enforced, and if not, why."""

from collections.abc import Iterable

from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.enforcement_grade import (
    EnforcementStatus,
    grade_enforcement,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import contained_racks, fixed_racks
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.model.documents.power import SlotStatus
from esnode.power.measure.external_meters.rack_total import RackTotal, RackTotalTracker
from esnode.power.report.domain.members import nodes_outside, observe_slot, scoped_to
from esnode.power.report.domain_total import domain_total
from esnode.power.report.draw import FRESH_SECONDS
from esnode.power.report.moving_shares import overlap_watts
from esnode.power.report.status import (
    PowerStatus,
)
from esnode.power.unmet.rack import UnmetCondition, unmet_conditions

_NAMES_MAX = 8


def grade(status: PowerStatus, config: DomainConfig) -> EnforcementStatus:
    """Grade how well a domain's budget is enforced."""
    status = scoped_to(status, config)
    return grade_enforcement(
        [observe_slot(status, config, slot) for slot in config.slots],
        config.version,
        # List a node that rejoined with a new key only once.
        outside=tuple(
            dict.fromkeys(report.name for report in nodes_outside(status, config).values())
        ),
        is_rack_metered=metered_watts(status, config) is not None,
        is_below_floors=config.layout.spare_watts(config.budget_watts) < 0,
        limit_watts=config.limit_watts + overlap_watts(status, config),
    )


def grade_reason(enforcement: EnforcementStatus, noun: str = "rack", outside_note: str = "") -> str:
    """Explain the grade in one line. `outside_note` continues the reason about unslotted nodes."""
    detail = grade_detail(enforcement, noun, outside_note)
    if enforcement.grade == "C":
        return f"budget NOT enforced: {detail}"
    if detail:
        return detail
    return (
        "enforced and metered" if enforcement.grade == "A" else "enforced; some draws are modelled"
    )


def grade_detail(enforcement: EnforcementStatus, noun: str, outside_note: str) -> str:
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
        reasons.append(f"caps total {watts_text(enforcement.excess_watts)} too much{late}")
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


def with_node_names(graded: EnforcementStatus, slots: list[SlotStatus]) -> EnforcementStatus:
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


def domain_conditions(status: PowerStatus, config: DomainConfig) -> list[UnmetCondition]:
    """Return the conditions of the guarantee that the status's own rack does not meet."""
    from esnode.power.report.unmet import rack_facts

    outside = frozenset(nodes_outside(status, config))
    return unmet_conditions(rack_facts(status, config, outside, FRESH_SECONDS))


def metered_watts(status: PowerStatus, config: DomainConfig) -> float | None:
    """Return the total of a domain's own meters or, without any, of the meters of all its racks."""
    rack_watts = status.rack_meter.watts if status.rack_meter else None
    if is_rack_domain(config.domain_id):
        return rack_watts if config.domain_id == rack_domain_id(status.rack) else None
    if (meter := domain_meter(status, config)) is not None:
        return meter.watts
    by_rack = {**status.remote_metered_watts, status.rack: rack_watts}
    racks = {*contained_racks(config, status.racks), *fixed_racks(config)}
    totals = [by_rack.get(rack) for rack in racks]
    return sum(filter(None, totals)) if totals and None not in totals else None


def domain_meter(status: PowerStatus, config: DomainConfig) -> RackTotal | None:
    """Return the total of a domain's own meters.

    Only a member has the history that reveals a frozen or lagging meter. Any other node adds up the
    latest readings.
    """
    return status.domain_meters.get(config.domain_id) or domain_total(
        RackTotalTracker(), config, status.peer_reports, now=0.0
    )
