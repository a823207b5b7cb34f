"""The state, cap and draw of each slot in a power domain, and their totals."""

from collections.abc import Iterable

from cluster.power.domain_ids import domain_argument, rack_domain_id
from cluster.power.enforcement_grade import (
    EnforcementStatus,
)
from cluster.power.gangs import gang_name
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_schedule import cap_levels
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.power.regulator import BudgetControl
from cluster.power.units import watts_of
from esnode.base.text import watts_text
from esnode.model.documents.power import SlotStatus
from esnode.model.power_states import SLOTS_WITHOUT_NODE, SlotState
from esnode.power.report.domain.members import (
    account_of,
    is_draw_modelled,
    is_ledger_quarantined,
    is_report_outdated,
    report_of,
    reporting_outside,
)
from esnode.power.report.draw import fixed_rack, is_fresh
from esnode.power.report.moving_shares import overlap_watts
from esnode.power.report.newcomers import counted_twice_watts, match_newcomers
from esnode.power.report.shadow import OBSERVING_REASON
from esnode.power.report.status import (
    PeerPowerReport,
    PowerStatus,
    RowFact,
    whole,
)


def describe_slots(
    status: PowerStatus, config: DomainConfig, graded: EnforcementStatus
) -> list[SlotStatus]:
    """Describe each slot. In shadow mode, those of the node's own rack get a predicted cap."""
    share_value = value_of_shares(status, config)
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


def slot_totals(
    status: PowerStatus, config: DomainConfig, slots: list[SlotStatus]
) -> tuple[int | None, int | None]:
    """Return the sum of the caps, if all are known, and the sum of the known draws."""
    caps = [slot["cap_watts"] for slot in slots]
    draws = [slot["draw_watts"] for slot in slots if slot["draw_watts"] is not None]
    # Nodes without a slot also load the breaker.
    slot_node_ids = {slot.node_id for slot in config.slots}
    outside = reporting_outside(status, config)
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
    report = report_of(status, status.node_id)
    if status.node_id is None or report is None or report.cap_watts is None:
        return 0
    own_id = status.node_id.hex()
    return sum(
        (slot["cap_watts"] or 0) - round(report.cap_watts)
        for slot in slots
        if slot["node_id"] == own_id and slot["state"] == SlotState.ENFORCING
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
    account = account_of(status, config, slot.node_id)
    report = report_of(status, slot.node_id)
    state, reason = slot_state(status, config, slot, graded, graded_state)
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
        "is_draw_modelled": is_draw_modelled(report),
        "is_draw_estimated": draw is not None
        and report is not None
        and (report.is_draw_estimated or report.is_draw_adjusted),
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


def value_of_shares(status: PowerStatus, config: DomainConfig) -> int:
    """Return what all shares are worth now, under any temporary limit."""
    limits = status.limits
    now = status.unix_seconds
    lowest = min(cap_levels(limits, config.budget_watts, now, now).values(), default=None)
    return config.version.watts if lowest is None else config.layout.shared_watts(lowest)


def _peak_note(state: str, control: BudgetControl | None) -> str:
    """Say how a node counts against a continuous budget, unless feedback holds it."""
    if state == SlotState.SILENT:
        return "peers count it at its last cap if they can, and else at up to its share of the peak"
    if state == SlotState.REFUSING:
        return "peers count it at up to its share of the peak"
    is_unknown = control is BudgetControl.CAP and state == SlotState.ENFORCING
    return "no estimate of its draw, so its cap stays within the budget" if is_unknown else ""


def slot_state(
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
    account = account_of(status, config, slot.node_id)
    ledger = status.ledger(config.domain_id)
    if slot.node_id == status.node_id and ledger is not None and ledger.quarantine:
        return SlotState.QUARANTINED, ledger.quarantine
    report = report_of(status, slot.node_id)
    if slot.node_id != status.node_id and is_ledger_quarantined(account, report):
        return SlotState.QUARANTINED, "held at its floor; its allocation stays reserved"
    gate_closed_reason = (
        f"gate closed: {report.gate_reason}" if report and report.gate_reason else ""
    )
    if account is None:
        if slot.node_id == status.node_id and status.detail:
            return SlotState.MISSING, status.detail
        return SlotState.MISSING, gate_closed_reason or "the node has not reported its power state"
    if report is not None and is_report_outdated(config, report):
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
        return f"the node cannot be capped below {watts_text(needed_watts)}; raise its floor"
    if needed_watts is None and minimum_watts:  # a node in another rack reports no lowest cap
        return "its floor is too low, or the hardware refuses; see `esnode power status` there"
    return "the hardware rejects a lower cap"


def _total(values: Iterable[int | None]) -> int:
    return sum(filter(None, values))
