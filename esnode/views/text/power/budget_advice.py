"""Says where a budget's undrawn watts are, and what would release them. For `esnode why`.

Here, a *reserve* is any part of a budget that is set aside but not drawn.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from cluster.power.domain_ids import domain_argument
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.placeholders import only_name
from esnode.base.text import watts_text
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.model.documents.power_parts import HeadroomParts
from esnode.model.power_states import VACANT_SLOTS
from esnode.power.report.cause import NOTABLE_RATIO
from esnode.views.text.power.watt_holders import binding_domain
from esnode.views.text.text import one_line

_SHORTFALL_WATTS = 25
"""A node that demands this much more than its cap is held back by it."""


class _Node(NamedTuple):
    """A node that reports all of these figures."""

    name: str
    draw_watts: int
    cap_watts: int
    demand_watts: int
    floor_watts: int


class _Reserve(NamedTuple):
    """Undrawn watts of one kind, and the sentence about them. Tuples compare by `watts` first."""

    watts: int
    text: str
    remedy: str = ""
    """For the watts that fans and CPUs leave unused."""


def budget_advice(power: NodePowerStatus, ways_out: Sequence[str] = ()) -> str:
    """Name the largest reserve in the budget that holds a node back; empty if that is unknown.

    `power` is the node's own power document, because only it says whether it is calibrated.
    `ways_out` is the advice on a strict budget, which replaces the remedies for fans and CPUs.
    """
    return "\n".join(
        filter(
            None, (_largest_reserve(power, has_ways_out=bool(ways_out)), *map(one_line, ways_out))
        )
    )


def _largest_reserve(power: NodePowerStatus, *, has_ways_out: bool) -> str:
    domain = binding_domain(power)
    # There is no headroom under a temporary limit, or while the draw is unknown.
    if domain is None or not (headroom := domain.get("headroom")):
        return ""
    if advice := peak_advice(power):
        absent = _reserve_of_absent_nodes(domain, headroom)
        is_notable = absent.watts > NOTABLE_RATIO * domain["budget_watts"]
        return one_line(f"{absent.text} {advice}") if is_notable else advice
    is_calibrated = power["cap"].get("is_calibrated")
    largest = max(_reserves(domain, headroom, power["node"], is_calibrated=is_calibrated))
    if largest.watts > NOTABLE_RATIO * domain["budget_watts"]:
        return one_line(
            largest.text if has_ways_out else f"{largest.text} {largest.remedy}".strip()
        )
    name = domain_argument(domain["currency"])
    if headroom["usable_watts"] > NOTABLE_RATIO * domain["budget_watts"]:
        return one_line(
            f"The budget of {name} has watts to spare, which move to busy nodes in seconds."
        )
    return one_line(
        f"The budget of {name} is in full use. `esnode power capacity {name} --budget WATTS` shows "
        "what a larger one would gain."
    )


def peak_advice(power: NodePowerStatus) -> str:
    """Advise a higher peak if a peak holds the node back; otherwise empty."""
    domain = binding_domain(power)
    if domain is None or not power["cap"].get("is_peak_binding"):
        return ""
    name = domain_argument(domain["currency"])
    return one_line(
        f"The {watts_text(domain['peak_watts'])} peak of {name} limits {power['node']}, so a "
        "larger budget alone would not help. Raise the peak if the breaker can carry it: `esnode "
        f"power budget set {name} {domain['budget_watts']} --peak WATTS`."
    )


def _reserve_of_absent_nodes(domain: DomainStatus, headroom: HeadroomParts) -> _Reserve:
    watts = headroom["stranded_watts"] + headroom["unreported_watts"]
    absent = shortened_list(domain.get("absent_nodes") or ["some nodes"])
    node = only_name(domain.get("absent_nodes") or (), "NODE")
    return _Reserve(
        watts,
        f"{watts_text(watts)} of the budget are reserved for unreachable nodes: {absent}. Start "
        f"their agents. Only if a node is powered off, run `esnode cluster recover {node} "
        "--powered-off`.",
    )


def _reserves(
    domain: DomainStatus, headroom: HeadroomParts, node: str, *, is_calibrated: bool | None
) -> Iterator[_Reserve]:
    """Yield each kind of reserve in a budget, with its watts and its remedy."""
    name = domain_argument(domain["currency"])
    slots = domain["slots"]
    vacant = [slot for slot in slots if slot["state"] in VACANT_SLOTS]
    watts = sum(slot["floor_watts"] for slot in vacant)
    empty = only_name([slot["slot"] for slot in vacant], "SLOT")
    yield _Reserve(
        watts,
        f"{watts_text(watts)} of the budget are reserved for slots without a node: "
        f"{shortened_list([slot['slot'] for slot in vacant])}. Fill one with "
        f"`esnode power join`, or release it with `esnode power slot remove {name} {empty}`.",
    )
    yield _reserve_of_absent_nodes(domain, headroom)

    # The nodes that are held back by their caps are considered apart from the others.
    reporting = [
        _Node(slot["node"] or slot["slot"], draw, cap, demand, slot["floor_watts"])
        for slot in slots
        if not slot["is_static"]
        and (draw := slot["draw_watts"]) is not None
        and (cap := slot["cap_watts"]) is not None
        and (demand := slot["demand_watts"]) is not None
    ]
    held_back = [
        slot for slot in reporting if slot.demand_watts > slot.cap_watts + _SHORTFALL_WATTS
    ]
    others = [slot for slot in reporting if slot not in held_back]
    yield _reserve_of_busy_nodes(domain, headroom, held_back, node, is_calibrated=is_calibrated)

    below_floor = [slot for slot in others if slot.draw_watts < slot.floor_watts]
    watts = sum(slot.floor_watts - slot.draw_watts for slot in below_floor)
    remedy = _CALIBRATE if is_calibrated is False else "A floor is never lent to other nodes."
    yield _Reserve(
        watts,
        f"{watts_text(watts)} of the budget are in the floors of nodes that draw less: "
        f"{_names(below_floor)}.",
        remedy,
    )

    over_demanding = [slot for slot in others if _undrawn_demand_watts(slot) > _SHORTFALL_WATTS]
    watts = sum(map(_undrawn_demand_watts, over_demanding))
    yield _Reserve(
        watts,
        f"{_names(over_demanding)} asked for {watts_text(watts)} more than is drawn there. A node "
        "keeps watts for fans and CPUs, for a model server's bursts, and for a job that has "
        f"paused; `esnode power explain {over_demanding[0].name if over_demanding else node}` "
        "says which.",
    )


_CALIBRATE = (
    "`esnode power calibrate -- LOAD_COMMAND` measures the reserve for fans and CPUs, and usually "
    "lowers it."
)


def _reserve_of_busy_nodes(
    domain: DomainStatus,
    headroom: HeadroomParts,
    held_back: Sequence[_Node],
    node: str,
    *,
    is_calibrated: bool | None,
) -> _Reserve:
    """A node that is held back, yet draws less than its cap, reserves the rest for other parts."""
    watts = sum(max(0, slot.cap_watts - slot.draw_watts) for slot in held_back)
    if domain.get("peak_watts"):  # the caps then exceed the budget by design
        watts = min(watts, headroom["busy_reserve_watts"])
    remedy = f"The reserve of {node} is an uncalibrated default: {_CALIBRATE}"
    if is_calibrated is not False:
        option = "A higher peak" if domain.get("peak_watts") else "A peak"
        remedy = (
            f"{option} lets nodes with a power meter use them, if the breaker can carry it "
            "(`esnode power budget set --peak`)."
        )
    return _Reserve(
        watts,
        f"{watts_text(watts)} of the budget are reserved for the fans and CPUs of busy nodes.",
        remedy,
    )


def _undrawn_demand_watts(slot: _Node) -> int:
    """Return the watts that a node demands and holds, beyond both its draw and its floor."""
    asked = min(slot.demand_watts, slot.cap_watts)
    return int(asked - max(slot.draw_watts, slot.floor_watts))


def _names(slots: Sequence[_Node]) -> str:
    return shortened_list([slot.name for slot in slots])
