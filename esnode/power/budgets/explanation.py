"""Explains a node's power cap in sentences, using only the power status document.

This is the text of `esnode power explain`. A node has a *slot* in each *power domain* that covers
it: its rack, and any row or feed with a budget. Its *allocation* there is the slot's fixed *floor*
plus the part of the domain's shared power that the node holds. The document has legacy keys:
`currencies` lists the domains, `currency` is a domain's ID, and `share_watts` is the allocation.
"""

from collections.abc import Sequence
from typing import NamedTuple, cast

from cluster.power.domain_ids import is_rack_domain
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import precise_percent_text, watts_text
from esnode.model.documents.power import (
    CapStatus,
    DeviceStatus,
    DomainStatus,
    NodePowerStatus,
    ServingReserveStatus,
    SlotStatus,
)
from esnode.model.faulty_nodes import faulty_nodes
from esnode.model.feedback import UNCONFIRMED, draw_prefix
from esnode.model.power_states import NodePowerState, SlotState
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.floors import explain_floor, is_reserve_contradicted

PREFIX_DIGITS_MIN = 6
_PAUSED_RATIO = 0.8
"""A device that draws less than this part of its limit is pausing."""
_NO_CAP = cast("CapStatus", {})
"""The cap's figures are read as optional, because an agent of another version may omit any."""
_RESERVE_MET_RATIO = 0.95
"""Smaller differences are not worth a transfer."""
CLASS_WORDS = ("first", "second", "third", "last")
"""One entry for each power priority. Only the number of entries is used."""
UNGOVERNED = (
    "{rack} has no power budget, so {node} is not capped. `esnode power budget set {rack} WATTS` "
    "creates one."
)
OUT_OF_SLOTS = (
    "{node} is not included in its rack's power budget, so it is parked at its lowest cap and "
    "cannot run jobs. Add it with `esnode power join {node}`."
)
STATE_SENTENCES: dict[str, str] = {
    SlotState.STATIC: "Static load: the node does not trade power.",
    SlotState.OFF: "An operator declared the node powered off; it must not draw power.",
    SlotState.MISSING: (
        "The node is not known to enforce a cap, so the rack budget is NOT enforced."
    ),
    SlotState.SILENT: (
        "The node is not reporting. Its hardware keeps the last cap, and its allocation stays "
        "reserved until it reports or an operator retires it."
    ),
    SlotState.UNREAD: (
        "The node's cap cannot be read. Its hardware keeps the last cap, and no jobs start until "
        "the devices respond."
    ),
    SlotState.REFUSING: (
        "The node failed to lower its cap; the other nodes allow for its current cap."
    ),
    SlotState.QUARANTINED: (
        "The node's ledger is lost or outdated. The node is limited to its floor until "
        "`esnode power reset` gives the rack new ledgers, or the node is retired."
    ),
    SlotState.CLOSING: (
        "A node is being decommissioned; this allocation is frozen until the new ledger starts."
    ),
}
_HOLDERS = {
    "bmc": "the BMC or other firmware. A higher budget would not raise the limit",
    "module": "the limit of its superchip module, which the GPUs share with the CPU",
    "site": "the site: another program, such as nvidia-smi, set the limit. Change it there, "
    "or stop that program and set `power_raise_limits = true`. If that is set, run "
    "`esnode release`, then `esnode release --resume`",
    "vendor": "the vendor's default. With `power_raise_limits = true`, a budget may exceed it",
    "thermal": "thermal control; see `esnode control status`",
    "policy": "a policy; see `esnode policy status`",
    "job": "its job's own power limit",
    "calibration": "a running power calibration",
}
"""What keeps a device below its maximum limit, by the `held_by` of the device."""


class _Bound(NamedTuple):
    """The figure with which a node's demand is compared."""

    name: str
    watts: int


def explain(document: NodePowerStatus, text: str) -> list[str]:
    """Explain the node's cap per power domain, then its hardware state if it is local.

    Raises:
        PowerCommandError: the node is unknown.

    `text` is the user's name for the node.
    """
    queried_node = str(document["node"])
    rack = str(document["rack"])
    is_own = text == queried_node
    is_frozen = bool(document.get("freeze"))
    is_contested = any(device.get("is_given_up") for device in document.get("devices") or ())
    sentences: list[str] = []

    # The JSON key `currencies` lists the power domains.
    for domain in document["currencies"]:
        slot = _find_slot(domain, text)
        if slot is not None:
            is_own = is_own or slot.get("node") == queried_node
            name = slot.get("node") or text
            is_paused = _is_paused(document.get("devices") or ()) if is_own else None
            if is_own and _is_regulated(domain, slot):
                slot = _with_own_figures(slot, document.get("cap") or _NO_CAP)
            sentences += _explain_domain(
                domain,
                slot,
                name,
                is_frozen,
                is_paused=is_paused,
                is_contested=is_own and is_contested,
            )
    if not sentences and not is_own:
        slots = [slot for domain in document["currencies"] for slot in domain["slots"]]
        node_names = sorted({str(slot["node"]) for slot in slots if slot.get("node")})
        hint = (
            f"known nodes: {', '.join(node_names)}"
            if node_names
            else "no node of this rack has a budget"
        )
        raise PowerCommandError(f"{text} has no slot in rack {rack}; {hint}", is_usage=True)
    if not sentences:
        template = OUT_OF_SLOTS if document["currencies"] else UNGOVERNED
        sentences.append(template.format(node=queried_node, rack=rack))
    elif is_frozen:
        sentences.append("The rack is frozen, and trades no power until `esnode cluster unfreeze`.")
    sentences += _explain_hardware(document, queried_node) if is_own else _remote_hint(queried_node)
    return sentences


def _find_slot(domain: DomainStatus, text: str) -> SlotStatus | None:
    """Find a slot by its name, or by its node's name or ID prefix."""
    written = text.lower()
    for slot in domain["slots"]:
        is_id = len(written) >= PREFIX_DIGITS_MIN and str(slot.get("node_id")).startswith(written)
        if is_id or text in (slot.get("node"), slot["slot"]):
            return slot
    return None


def _is_regulated(domain: DomainStatus, slot: SlotStatus) -> bool:
    """Whether the budget bounds a mean, and so can hold the node's cap below its allocation."""
    return bool(domain.get("peak_watts")) or slot.get("budget_control") in ("meter", "exceeded")


def _with_own_figures(slot: SlotStatus, cap: CapStatus) -> SlotStatus:
    """Take the demand and the cap from the node itself, as `esnode why` does for its jobs."""
    own = slot.copy()
    ratio = slot.get("portion_ratio", 1)
    if (demand_watts := cap.get("demand_watts")) is not None:
        own["demand_watts"] = round(demand_watts * ratio)
    if (cap_watts := cap.get("in_force_watts")) is not None:
        own["cap_watts"] = round(cap_watts * ratio)
    return own


def _is_paused(devices: Sequence[DeviceStatus]) -> bool:
    """Whether every device is known to draw far less than its limit."""
    loads = [(device.get("draw_watts"), device.get("limit_watts")) for device in devices]
    return bool(loads) and all(
        draw is not None and limit and draw < _PAUSED_RATIO * limit for draw, limit in loads
    )


def _explain_domain(
    domain: DomainStatus,
    slot: SlotStatus,
    name: str,
    is_frozen: bool,
    *,
    is_paused: bool | None,
    is_contested: bool,
) -> list[str]:
    """Explain the node's allocation in one power domain. `is_paused` is None for a peer."""
    domain_id = domain["currency"]
    state = str(slot["state"])
    floor = slot.get("floor_watts")
    share = slot.get("share_watts")
    shared = domain.get("shared_watts")
    sentences = [_explain_allocation(name, slot["slot"], str(domain_id), floor, share, shared)]
    if state == SlotState.STATIC and floor is not None:
        sentences = [f"{name} is in slot {slot['slot']} of {domain_id} with {watts_text(floor)}."]
    if (ratio := slot.get("portion_ratio")) is not None and ratio < 1:
        sentences.append(
            f"{domain_id} carries at most {ratio:.0%} of the node's draw, and its figures are that "
            "portion."
        )
    if state in STATE_SENTENCES:
        reason = (
            None if state == SlotState.SILENT else slot.get("why")
        )  # it would repeat the sentence
        sentences.append(STATE_SENTENCES[state] + (f" ({reason})" if reason else ""))

    # Compare the node's demand with its allocation, if both are known.
    demand = slot.get("demand_watts")
    priority = slot.get("priority")
    if share is not None and demand is not None and state != SlotState.MISSING:
        # Otherwise the node keeps its unused power.
        is_trading = not (state == SlotState.SILENT or is_frozen or is_contested)
        bound = _Bound("allocation", share)
        cap = slot.get("cap_watts")
        if _is_regulated(domain, slot) and cap is not None and cap < share:
            bound = _Bound("cap", cap)
        if is_paused and demand > bound.watts:
            sentences.append(
                f"Not throttled at the moment. The demand of {watts_text(demand)} keeps power "
                "ready for a model server, or for a job that is starting or has paused."
            )
        elif is_trading or demand > bound.watts:
            sentences.append(_explain_demand(bound, demand, priority, is_peer=is_paused is None))
    if domain.get("peak_watts") and state == SlotState.ENFORCING and domain.get("absent_nodes"):
        sentences.append(
            f"Each unreachable node ({shortened_list(domain['absent_nodes'])}) counts against the "
            "budget at its last cap. If several are unreachable, or that cap is unknown, each "
            "counts at up to its share of the peak, which leaves less for the others."
        )
    if (
        domain.get("peak_watts")
        and state == SlotState.ENFORCING
        and (faulty := faulty_nodes(domain))
    ):
        sentences.append(
            f"Each node that cannot confirm its cap ({shortened_list(faulty)}) counts against the "
            "budget at up to its share of the peak, which leaves less for the others. "
            f"`esnode power explain {faulty[0]}` names the cause."
        )
    if slot.get("is_behind") is True:
        sentences.append(
            f"The node has not applied budget version {domain.get('version')} yet; until it does, "
            "any other nodes lower their caps to compensate."
        )
    if closing := domain.get("closing"):
        absent = ", ".join(closing.get("absent") or ())
        sentences.append(
            f"Power trading in {domain_id} is paused while a node is retired"
            + (f"; waiting for acknowledgement from {absent}." if absent else ".")
        )
    if domain.get("is_unanimous") is False:
        sentences.append(
            "The operator log has conflicting budgets. The lowest applies until you run `esnode "
            "power budget set`."
        )
    return sentences


def _explain_allocation(
    name: str, slot: str, domain_id: str, floor: int | None, share: int | None, shared: int | None
) -> str:
    if floor is None or share is None:
        charged = "an unknown floor" if floor is None else f"a floor of {watts_text(floor)}"
        return (
            f"{name} is in slot {slot} of {domain_id} with {charged}; its allocation above the "
            "floor is unknown."
        )
    above = max(0, share - floor)
    part = "" if not shared else f" ({precise_percent_text(above / shared)} of the pool)"
    return (
        f"{name} is allocated {watts_text(share)} in {domain_id}: the {watts_text(floor)} floor of "
        f"slot {slot} plus {watts_text(above)} of shared power{part}."
    )


def _explain_demand(bound: _Bound, demand: int, priority: int | None, *, is_peer: bool) -> str:
    """Compare the node's demand with its allocation or cap."""
    is_known = priority is not None and 0 <= priority < len(CLASS_WORDS)
    priority_text = (
        f"Power priority {priority} (0 is highest)" if is_known else "Power priority unknown"
    )
    shortfall = f"{bound.name} {watts_text(bound.watts)} ({watts_text(demand - bound.watts)} short)"
    if demand > bound.watts and is_peer:
        return (
            f"Demand {watts_text(demand)}, {shortfall}. {priority_text}. The node is either "
            "power-capped, or "
            "keeps power ready for a paused job or a model server; `esnode gpus` shows which GPUs "
            "are capped."
        )
    if demand > bound.watts:
        return f"Power-capped: demand {watts_text(demand)}, {shortfall}. {priority_text}."
    return (
        f"Demand of {watts_text(demand)} is met; unused power is available to other nodes. "
        f"{priority_text}."
    )


def _explain_hardware(document: NodePowerStatus, name: str) -> list[str]:
    """Explain the queried node's hardware state."""
    cap = document.get("cap") or _NO_CAP
    sentences = []
    detail = document.get("detail")
    # A fault that closes the gate is named below, without calling the node enforcing.
    gate = document["gate"]
    closes_gate = not gate["is_open"] and detail == gate["reason"]
    is_fault = closes_gate and document["state"] == NodePowerState.ENFORCING
    if detail and detail != cap.get("reason") and not is_fault:
        sentences.append(f"{name} is {document['state']}: {detail}.".replace("..", "."))
    sentences += _explain_cap(document, cap)
    sentences += explain_devices(document)
    sentences += _explain_draw(cap)
    sentences += _explain_lowest_cap(document, cap, name)
    if not gate["is_open"]:
        sentences.append(f"No jobs can start on the node: {gate['reason']}.")
    return sentences


def _explain_cap(document: NodePowerStatus, cap: CapStatus) -> list[str]:
    """Say which cap the hardware enforces, and what determines it."""
    in_force = cap.get("in_force_watts")
    target_watts = cap.get("wanted_watts")
    sentences = []
    if in_force is not None:
        settled = "has settled" if cap.get("is_settled") is True else "has not settled yet"
        if cap.get("bound_source") == "measured":
            settled += " (confirmed by the devices' measured draw)"
        elif cap.get("bound_source") == "modelled":
            settled += " (based on the settle time, not on measured draw)"
        sentences.append(f"The hardware enforces {watts_text(in_force)}; the cap {settled}.")
    if target_watts is not None and cap.get("reason"):
        # A device without `held_by` is limited by the budget.
        holders = {device.get("held_by") or "budget" for device in document.get("devices") or ()}
        subject = "Limiting factor"
        if holders and "budget" not in holders:
            subject = "No device is limited by the node's cap"
        sentences.append(f"{subject}: {cap['reason']} ({watts_text(target_watts)}).")
    return sentences


def _explain_draw(cap: CapStatus) -> list[str]:
    """Compare the draw with the cap, and name the watts that are withheld or borrowed."""
    in_force = cap.get("in_force_watts")
    draw = cap.get("draw_watts")
    sentences = []
    if draw is not None and in_force:
        source = cap.get("draw_source") or "unknown source"
        mark = draw_prefix(source, is_estimated=cap.get("is_draw_estimated", False))
        sentences.append(
            f"The node draws {mark}{watts_text(round(draw))}, "
            f"{precise_percent_text(draw / in_force)} of its cap (source: {source})."
        )
        if source == UNCONFIRMED:
            sentences.append(
                "The node's meter shows more, and the agent has yet to rule out noise and lag. "
                "`esnode power status` on that node gives the meter's figure."
            )
    borrowed_watts = cap.get("borrowed_watts", 0)
    if draw is not None and (allowance_watts := cap.get("allowance_watts")):
        # Feedback uses a higher estimate than the draw that is shown.
        borrowed_watts = min(borrowed_watts, max(0, round(draw) - allowance_watts))
    for watts, meaning in (
        (cap.get("cover_watts"), "is withheld until all nodes confirm the lower budget"),
        (cap.get("throttle_watts"), "is withheld by the rack's emergency throttle"),
        (
            borrowed_watts,
            "above the node's allowance is in use, because the budget has room in this minute",
        ),
    ):
        if watts:
            sentences.append(f"{watts_text(watts)} {meaning}.")
    return sentences


def _explain_lowest_cap(document: NodePowerStatus, cap: CapStatus, name: str) -> list[str]:
    """Explain the node's floor, and why its cap cannot go lower."""
    sentences = []
    slot = _own_slot(document)
    needed = cap.get("needed_floor_watts")
    if parts := cap.get("floor_parts"):
        is_low = is_reserve_contradicted(document)
        sentences.append(
            explain_floor([name], parts, None if needed else slot, is_reserve_low=is_low)
        )
    if needed and slot:
        rack, slot_name, _ = slot
        sentences.append(
            "That reserve leaves out CPUs without a power limit, or the fans of GPUs above 700 W, "
            f"because the slot has no room for them. Run `esnode power slot set {rack} {slot_name} "
            f"--floor {needed}W`, or measure the reserve with `esnode power calibrate`."
        )
    lowest = cap.get("lowest_watts")
    target_watts = cap.get("wanted_watts")
    if lowest is not None and target_watts is not None and target_watts < lowest:
        sentences.append(
            f"The node cannot be capped below {watts_text(lowest)}: its slot's floor is too low, "
            "or it is parked."
        )
    elif cap.get("is_refusing") is True:
        cause = "The hardware rejects a lower cap"
        floor_watts = cap.get("floor_watts")
        # A refusal lasts until the next write, even if the cap that was too low no longer applies.
        if lowest is not None and floor_watts is not None and floor_watts < lowest:
            cause = "The slot's floor is too low, or the hardware rejects a lower cap"
        sentences.append(f"{cause}; see `esnode power status --gpus`.")
    return sentences


def _own_slot(document: NodePowerStatus) -> tuple[str, str, int] | None:
    """Return the queried node's rack, slot and floor."""
    for domain in document["currencies"]:
        slot = _find_slot(domain, document["node"])
        if slot and is_rack_domain(domain["currency"]) and slot["state"] != SlotState.STATIC:
            return document["rack"], slot["slot"], slot.get("floor_watts") or 0
    return None


def explain_devices(document: NodePowerStatus) -> list[str]:
    """Name each reserve, and what holds a device below its maximum unless that is the budget."""
    # The indices of the devices, by their kind and by a fact that they share.
    groups: dict[tuple[str, str], list[str]] = {}
    is_raise_waiting = (document.get("cap") or _NO_CAP).get("is_raise_waiting")
    has_reserves = any(device.get("serving_reserve") for device in document.get("devices") or ())
    for device in document.get("devices") or ():
        watts = device.get("limit_watts")
        holder = _HOLDERS.get(str(device.get("held_by")))
        if is_raise_waiting and device.get("held_by") in ("site", "vendor"):
            holder = "the original limit, which stays until every node under the budget enforces"
        if document.get("freeze") and device.get("held_by") in ("site", "vendor"):
            holder = "the original limit, which a frozen node never exceeds"
        facts = []
        if watts and holder and watts < (device.get("maximum_watts") or 0):
            facts.append(f"held at {watts_text(watts)} by {holder}")
        if lowest := device.get("lowest_draw_watts"):
            facts.append(
                f"cannot reach the lowest limit under load; counted at {watts_text(lowest)}"
            )
        if device.get("is_given_up"):
            facts.append(
                "another program keeps raising the limit; stop that program. If the node's cap has "
                "room for the raises, other GPUs and nodes cannot use those watts"
            )
        if reserve := device.get("serving_reserve"):
            facts.append(_explain_reserve(reserve, watts))
        elif has_reserves and _is_capped_gpu(device):
            facts.append("capped, and cannot use the power that the serving GPUs hold")
        for fact in facts:
            groups.setdefault((str(device["kind"]).upper(), fact), []).append(str(device["index"]))
    return [f"{kind} {', '.join(indices)}: {fact}." for (kind, fact), indices in groups.items()]


def _is_capped_gpu(device: DeviceStatus) -> bool:
    limit = device.get("limit_watts") or 0
    draw = device.get("draw_watts") or 0
    is_lowered = 0 < limit < (device.get("maximum_watts") or 0)
    is_budgeted = (device["kind"], device.get("held_by")) == ("gpu", "budget")
    return is_budgeted and is_lowered and draw >= 0.95 * limit


def _explain_reserve(reserve: ServingReserveStatus, limit_watts: int | None) -> str:
    if reserve["burst_watts"]:
        return (
            f"serving reserve for {reserve['reason']}. "
            "Even while idle, each keeps as much as a busy GPU gets"
        )
    text = f"serving reserve of {watts_text(reserve['watts'])} each, for {reserve['reason']}"
    if limit_watts is not None and limit_watts < _RESERVE_MET_RATIO * reserve["watts"]:
        text += ". The limit is lower: a reserve gets no more than a busy GPU would"
    return text


def _remote_hint(queried_node: str) -> list[str]:
    return [
        f"Reported by {queried_node}. For hardware details, query the node itself with --agent URL."
    ]
