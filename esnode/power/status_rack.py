"""A whole rack in the document of rack power: what was decreed, and what became of it, by slot.

Its own file because here the operators' word, the members' accounts and what they told of
themselves meet. Pure. It must not know how any of them came.
"""

from typing import Any

from cluster.base.ids import NodeId
from cluster.rack.enforcement_grade import SILENT_SECONDS, Activation, SlotFact, activation
from cluster.rack.ledger.commands import MILLION, Slot
from cluster.rack.ledger.domain_config import Charter
from cluster.rack.ledger.layout import change_text
from cluster.rack.ledger.ledger import LedgerView
from cluster.rack.ledger.state import NO_VERSION
from cluster.rack.rebalancing import ROW_ALIVE_SECONDS
from cluster.rack.units import SHARES_TOTAL, CurrencyId, watts_of
from esnode.power.status import (
    SCHEMA,
    MateFact,
    PowerKnown,
    RowFact,
    Slots,
    describe_cap,
    describe_devices,
    settle_alarm,
    whole,
)
from esnode.runtime.documents import Document

FRESH_SECONDS = 10.0
"""Figures that a node told longer ago say nothing of now."""


def describe_power(known: PowerKnown) -> Document:
    """The whole document."""
    return {
        "schema": SCHEMA,
        "node": known.node,
        "rack": known.rack,
        "state": known.state,
        "detail": known.detail,
        "gate": {"is_open": known.is_gate_open, "reason": known.gate_reason},
        "cap": describe_cap(known),
        "devices": describe_devices(known),
        "currencies": [describe_currency(known, currency) for currency in sorted(known.charters)],
        "alarms": [line for line in (*known.alarms, settle_alarm(known)) if line],
    }


def describe_currency(known: PowerKnown, currency: CurrencyId) -> Document:
    """One constraint."""
    charter = known.charters[currency]
    ledger = known.ledger(currency)
    graded = grade(known, charter)
    slots = [_describe_slot(known, charter, slot, graded) for slot in charter.slots]
    caps = [slot["cap_watts"] for slot in slots]
    draws = [slot["draw_watts"] for slot in slots if slot["draw_watts"] is not None]
    # The breaker carries these as well.
    standing = {slot.node_id for slot in charter.slots}
    unslotted = [
        mate
        for node_id, mate in _outside(known, charter).items()
        if node_id not in standing and _is_fresh(mate)
    ]
    draws_beside = [whole(mate.draw_watts) or 0 for mate in unslotted]
    caps += [whole(mate.cap_watts) for mate in unslotted]
    epoch = None if ledger is None else ledger.epoch
    pending = _pending_changes(known, charter)
    alarms = (
        *charter.alarms,
        *(() if ledger is None else ledger.alarms),
        *(_pending_line(currency, change) for change in pending),
    )
    return {
        "currency": currency,
        "grade": graded.grade,
        "grade_reason": grade_reason(graded),
        "missing_slots": list(graded.missing),
        "outside_nodes": list(graded.outside),
        "budget_watts": charter.budget_watts,
        "margin_ratio": charter.layout.charged_margin_ppm / MILLION,
        "floors_watts": charter.layout.charged_watts,
        "shared_watts": charter.version.watts,
        "version": charter.version.sequence,
        "is_unanimous": charter.version.is_unanimous,
        "epoch": None if epoch is None else list(epoch),
        "closing": _closing(known, charter, ledger),
        "caps_watts": None if None in caps else _total(caps),
        "draw_watts": _total([*draws, *draws_beside]) if draws else None,
        "draw_known_count": len(draws),
        "stranded_watts": stranded_watts(known, charter),
        "alarms": list(dict.fromkeys(alarms)),
        "slots": slots,
        "pending_changes": pending,
        "layout_support": {
            node_id.hex(): mate.supports_layout_changes
            for node_id, mate in known.mates.items()
            if _is_fresh(mate)
        },
    }


def _pending_changes(known: PowerKnown, charter: Charter) -> list[dict[str, Any]]:
    acknowledged = {node_id: mate.acknowledged_changes for node_id, mate in known.mates.items()}
    return [
        {
            "id": change_id,
            "description": change_text(change),
            "waiting_for": [
                known.mates[one].name if one in known.mates else one.short
                for one in charter.waiting_for(change_id, acknowledged)
            ],
        }
        for change_id, change in charter.layout.pending.items()
    ]


def _pending_line(currency: CurrencyId, change: dict[str, Any]) -> str:
    names = ", ".join(change["waiting_for"])
    waiting = f", waiting for {names}" if names else ""
    return (
        f"change pending ({change['description']}){waiting}. If its command has exited, run it "
        f"again or run `esnode power cancel {currency.removeprefix('rack:')}`"
    )


def _is_outdated(charter: Charter, mate: MateFact) -> bool:
    """Whether an agent computes its cap from slots and a margin that no longer apply."""
    return charter.changed_layout is not None and not mate.supports_layout_changes


def slots_of(charter: Charter) -> Slots:
    """Who draws on a budget, whoever is heard."""
    holders = (slot.node_id for slot in charter.slots if not _is_out(charter, slot))
    return Slots(
        holders=frozenset(one for one in holders if one is not None),
        unmetered_watts=sum(
            slot.floor_watts for slot in charter.slots if slot.is_static and slot.node_id is None
        ),
    )


def grade(known: PowerKnown, charter: Charter) -> Activation:
    """What may be claimed of a rack."""
    return activation(
        [_fact(known, charter, slot) for slot in charter.slots],
        charter.version,
        # One that came back under a new key is told once.
        outside=tuple(dict.fromkeys(mate.name for mate in _outside(known, charter).values())),
        is_below_floors=charter.layout.spare_watts(charter.budget_watts) < 0,
    )


def grade_reason(graded: Activation) -> str:
    """The grade in a line."""
    reasons = []
    if graded.missing:
        reasons.append(f"nothing is known to hold {', '.join(graded.missing)}")
    if graded.outside:
        verb = "stands" if len(graded.outside) == 1 else "stand"
        reasons.append(f"{', '.join(graded.outside)} {verb} in no slot")
    if graded.is_below_floors:
        reasons.append("the budget, less its margin, is below the floors of the slots")
    if reasons:
        return f"unprotected: {'; '.join(reasons)}"
    if graded.late:
        return f"still on an older budget: {', '.join(graded.late)}"
    if graded.unread:
        return f"the cap in force cannot be read, and is what it was: {', '.join(graded.unread)}"
    if graded.silent:
        return f"not heard for long, and held by what was heard: {', '.join(graded.silent)}"
    return "enforced and metered" if graded.grade == "A" else "enforced; some draws are modelled"


def stranded_watts(known: PowerKnown, charter: Charter) -> int | None:
    """What members hold who do not answer: nobody else can use it; None while it is not known.

    Only accounts of one epoch add up: while a member that answers has told nothing in the present
    one, what it holds is not known.
    """
    live = {
        fact.row.node_id: fact.row
        for (currency, _), fact in known.rows.items()
        if currency == charter.currency and fact.age_seconds <= ROW_ALIVE_SECONDS
    }
    if not live:
        return None
    ledger = known.ledger(charter.currency)
    if ledger is not None and ledger.epoch is not None:
        epoch, members = ledger.epoch, ledger.members
    else:
        epoch = max(row.epoch for row in live.values())
        members = charter.members_of(epoch)
    rows = [live[member] for member in members if member in live]
    if any(row.epoch != epoch for row in rows):
        return None
    held = sum(row.shares for row in rows)
    under_way = sum(
        promise.shares for row in rows for promise in row.promises if promise.to in live
    )
    return watts_of(max(0, SHARES_TOTAL - held - under_way), charter.version.watts)


def _outside(known: PowerKnown, charter: Charter) -> dict[NodeId, MateFact]:
    """Machines of this node's rack that say something and stand in none of its slots.

    Who is retired stands nowhere, whatever was signed of it, once it is heard after that.
    """
    if charter.currency != f"rack:{known.rack}":
        return {}
    standing = {slot.node_id: not _is_out(charter, slot) for slot in charter.slots}
    return {
        node_id: mate
        for node_id, mate in known.mates.items()
        if not standing.get(node_id, False)
        and mate.age_seconds is not None
        and mate.age_seconds <= (FRESH_SECONDS if node_id in standing else SILENT_SECONDS)
    }


def _fact(known: PowerKnown, charter: Charter, slot: Slot) -> SlotFact:
    fact, mate = _row(known, charter, slot.node_id), _mate(known, slot.node_id)
    complied = None
    if fact is not None and fact.row.version.sequence != NO_VERSION.sequence:
        complied = fact.row.version
    return SlotFact(
        slot=slot.name,
        node_id=slot.node_id,
        floor_watts=slot.floor_watts,
        is_static=slot.is_static,
        # Who is retired, and what stands empty, is an operator's signed word.
        is_proven_off=not slot.is_static and (slot.node_id is None or _is_out(charter, slot)),
        complied=complied,
        row_age_seconds=None if fact is None else fact.age_seconds,
        is_metered=mate is not None and mate.draw_watts is not None and not mate.is_draw_estimated,
        is_unset=mate is not None and (mate.is_unset or _is_outdated(charter, mate)),
        is_unread=mate is not None and mate.cap_watts is None and _is_fresh(mate),
    )


def _describe_slot(known: PowerKnown, charter: Charter, slot: Slot, graded: Activation) -> Document:
    fact, mate = _row(known, charter, slot.node_id), _mate(known, slot.node_id)
    state, why = _state(known, charter, slot, graded)
    is_fixed = state in ("static", "empty", "off")
    is_fresh = mate is not None and _is_fresh(mate)
    share = None
    if fact is not None:
        share = slot.floor_watts + watts_of(fact.row.shares, charter.version.watts)
    cap = whole(mate.cap_watts) if mate is not None and is_fresh else None
    return {
        "slot": slot.name,
        "node": None if mate is None else mate.name,
        "node_id": None if slot.node_id is None else slot.node_id.hex(),
        "floor_watts": slot.floor_watts,
        "is_static": slot.is_static,
        "state": state,
        "share_watts": share,
        "cap_watts": slot.floor_watts if is_fixed else cap,
        "draw_watts": whole(mate.draw_watts) if mate is not None and is_fresh else None,
        "demand_watts": None if fact is None else slot.floor_watts + fact.row.wants.demand_watts,
        "minimum_watts": None if fact is None else slot.floor_watts + fact.row.wants.minimum_watts,
        "priority": None if fact is None else fact.row.wants.priority,
        "version": None if fact is None else fact.row.version.sequence or None,
        "epoch": None if fact is None else list(fact.row.epoch),
        "is_behind": slot.name in graded.late,
        "age_seconds": None if fact is None else round(fact.age_seconds, 1),
        "why": why,
    }


def _state(known: PowerKnown, charter: Charter, slot: Slot, graded: Activation) -> tuple[str, str]:
    """A slot in a word, and why."""
    claimed = dict(graded.states)[slot.name]
    if claimed == "static":
        return "static", "counted at its maximum"
    if claimed == "proven_off":
        if slot.node_id is None:
            return "empty", "an operator has signed that nothing stands there"
        return "off", "an operator has signed that it is off"
    fact, ledger = _row(known, charter, slot.node_id), known.ledger(charter.currency)
    if slot.node_id == known.node_id and ledger is not None and ledger.quarantine:
        return "quarantined", ledger.quarantine
    if fact is None:
        if slot.node_id == known.node_id and known.detail:
            return "missing", known.detail
        return "missing", "it has told nothing of its power"
    mate = _mate(known, slot.node_id)
    if mate is not None and _is_outdated(charter, mate):
        return "missing", f"the agent ignores changes to slots and margin; upgrade {mate.name}"
    if mate is not None and mate.is_unset:
        if slot.node_id == known.node_id and known.unset_reason:
            return "missing", known.unset_reason
        return "missing", "it says itself that nothing bounds its draw"
    if fact.age_seconds > ROW_ALIVE_SECONDS:
        return "silent", "it keeps the cap that it had; its watts stay reserved"
    if fact.row.is_frozen:
        return "closing", "it has said its last word in this epoch, or does not trust its ledger"
    if claimed == "missing":
        return "missing", "its cap is not set and settled yet"
    if fact.row.is_refusing:
        return "refusing", "its hardware does not take a lower cap"
    if slot.name in graded.unread:
        return "unread", "what cap is in force cannot be read: it keeps the one that it had"
    return "enforcing", ""


def _closing(known: PowerKnown, charter: Charter, ledger: LedgerView | None) -> Document | None:
    if ledger is None or not ledger.is_closing or ledger.epoch is None:
        return None
    records = charter.closings_of(ledger.epoch)
    names = {node_id: mate.name for node_id, mate in known.mates.items()}
    return {
        "rank": records[-1].rank if records else 0,
        "absent": [names.get(one, one.short) for one in ledger.absent],
    }


def _row(known: PowerKnown, charter: Charter, node_id: NodeId | None) -> RowFact | None:
    return None if node_id is None else known.rows.get((charter.currency, node_id))


def _mate(known: PowerKnown, node_id: NodeId | None) -> MateFact | None:
    return None if node_id is None else known.mates.get(node_id)


def _is_fresh(mate: MateFact) -> bool:
    return (mate.age_seconds or 0.0) <= FRESH_SECONDS


def _is_out(charter: Charter, slot: Slot) -> bool:
    """Whether who stands there was retired since, and nobody has come in its place."""
    return any(slot.node_id in record.out for record in charter.retired)


def _total(values: list[object]) -> int:
    return sum(value for value in values if isinstance(value, int))
