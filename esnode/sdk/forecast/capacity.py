"""Predicts a rack's capacity from its agents' demand.

`read_capacity` serves `esnode power capacity`. It reads the rack's slots and its nodes' recorded
demand, and leaves the predictions to `describe_capacity`.

A rack may lie in a row or on a feed whose budget is lower than the sum of its racks' budgets. The
rack can then count only on its *part* of that domain, which `DomainParts` estimates. A `Setting` is
a set of slots together with a budget and a peak.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.domain_ids import domain_id_of
from cluster.power.ledger.commands import MILLION, Slot
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import Portion, Portions
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.model.documents.capacity import (
    RackCapacity,
)
from esnode.model.documents.cluster import ClusterStatus, DomainSummary
from esnode.model.documents.power import DomainStatus
from esnode.model.power_states import SlotState
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.power import NODE_POWER, RACK_POWER
from esnode.power.budgets.inventory import InventoryNode, number_of, read_machines
from esnode.power.budgets.proposal import propose, read_local_bounds
from esnode.power.forecast.domain_part import Setting, burst_peak_for, rack_part
from esnode.power.forecast.model import NodeDemand
from esnode.power.forecast.nested import budget_parts
from esnode.power.forecast.rack import Demands, at_full_load, node_slots, thinned
from esnode.power.site.names import resolve_name
from esnode.power.wiring.ids import (
    busway_tag,
    busway_tag_in,
    is_circuit_domain,
    rack_tag,
    rack_tag_in,
)
from esnode.sdk.base.errors import InvalidRequest, Rejected, parsing_response
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.demand import (
    NodeReading,
    known_demands,
    power_documents,
    read_demand,
    read_draw,
    read_present_load,
)
from esnode.sdk.forecast.highest_minute import read_highest_minute
from esnode.sdk.forecast.lost_feed import LostFeed, RatedCircuit, planned_rating, under_fallback
from esnode.sdk.forecast.restrictions import restriction_warnings


def check_bounds(budget_watts: int, peak_watts: int | None, fallback_watts: int | None) -> None:
    """Refuse a peak that is not above the budget, and a fallback that would lower nothing."""
    if peak_watts is not None and peak_watts <= budget_watts:
        raise InvalidRequest(f"--peak must be above the budget of {watts_text(budget_watts)}")
    if fallback_watts is not None and not 0 < fallback_watts < (peak_watts or budget_watts):
        raise InvalidRequest(
            "--fallback must be above 0 and below the budget or its peak "
            f"({watts_text(peak_watts or budget_watts)}); pass the planned budget with --budget"
        )


def read_capacity(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    rack: str | None,
    *,
    budget_watts: int | None,
    peak_watts: int | None,
    added: int | None,
    period_ms: tuple[int, int],
    on_progress: Callable[[str], None] = lambda line: None,
    fallback_watts: int | None = None,
    with_second_feed: bool = False,
    parts: "DomainParts | None" = None,
) -> RackCapacity:
    """Return the capacity document. The control socket relays requests to other nodes."""
    watts = budget_watts
    note = ""
    may_burst = True
    cluster = fetch(endpoint, CLUSTER_STATUS)
    with parsing_response(endpoint.shown):
        machines = read_machines(cluster)
        own_rack = str(cluster["asked"]["rack"])
        rack = (rack or own_rack).removeprefix("rack:")
        domains = cluster.get("domains", ())
        rack_names = sorted({node.rack for node in machines})
        domain_ids = [summary["id"] for summary in domains]
        rack = resolve_name(rack, rack_names, domain_ids)
        racks = rack_names + domain_ids
        if rack not in racks:
            raise InvalidRequest(f"unknown rack {rack}; known racks: {', '.join(racks)}")
        domain, has_budget = read_domain(endpoint, rack, is_own=rack == own_rack)
        if has_budget and domain is None:
            advice = "see `esnode cluster status`"
            raise Rejected(f"no node of rack {rack} responded; {advice}")
        layout = layout_of(domain) if domain else _proposed_layout(endpoint, rack, machines)
        if layout.portions.is_partial:
            raise InvalidRequest(
                f"{rack} carries only a part of each node; predict its rack, which includes it"
            )
        problem = domain["grade_reason"] if domain and domain["grade"] == "C" else None
        # Without a planned budget, predict the present one, or the part that a domain above leaves.
        if watts is None:
            if domain is None:
                raise InvalidRequest(f"rack {rack} has no power budget; pass --budget WATTS")
            watts = int(domain["budget_watts"])
            peak_watts = peak_watts or domain.get("peak_watts")
            parts = parts or DomainParts(endpoint, socket, period_ms)
            part, note = parts.of_rack(rack, Setting(layout, watts, peak_watts), cluster)
            _, watts, peak_watts, _ = part
            may_burst = part.may_burst
        check_bounds(watts, peak_watts, fallback_watts)
        lost_feed = LostFeed.of(
            domain,
            watts,
            peak_watts,
            planned_watts=fallback_watts,
            with_second_feed=with_second_feed,
            is_budget_planned=budget_watts is not None,
        )
        fallback = domain.get("fallback") if domain else None
        is_present = (
            domain is not None
            and (watts, peak_watts) == (domain["budget_watts"], domain.get("peak_watts"))
            and lost_feed.watts == (fallback["watts"] if fallback else None)
        )
        slot_node_ids = {slot.node_id for slot in node_slots(layout)}
        members = [node for node in machines if node.node_id in slot_node_ids]
        on_progress(f"reading the demand of {rack}")
        readings = read_demand(endpoint, socket, members, period_ms, as_range=True)
        parts = parts or DomainParts(endpoint, socket, period_ms)
        inner = parts.inner_settings(rack, domains)
        readings = _with_budgets(readings, inner, may_burst=may_burst)
        others = [name for name in _other_budgets(rack, domains) if name not in inner]
        covering = [*inner, *others]
        if with_second_feed and fallback and not fallback.get("peak_watts"):
            covering.append(rack)  # stated watts outlast a new budget
        if lost_feed.watts or lost_feed.rating:
            circuits = parts.rated_circuits(rack, inner) if lost_feed.rating else {}
            lost_feed = replace(lost_feed, circuits=circuits, fallbacks=parts.fallbacks(covering))
        draw = read_draw(endpoint, socket, members, readings)
        minute = draw and read_highest_minute(endpoint, domain_id_of(rack), members, draw)
    if not any(reading.demand and reading.demand.gpus for reading in readings.values()):
        reasons = (
            f"{reading.name}: {reading.reason}"
            for reading in readings.values()
            if not reading.demand
        )
        raise Rejected(f"no node of rack {rack} reports GPUs with a power limit", *reasons)
    document = describe_capacity(
        rack,
        layout,
        watts,
        peak_watts,
        readings,
        added,
        problem,
        on_progress=on_progress,
        draw=draw,
        minute=minute,
        lost_feed=lost_feed,
        is_present=is_present,
        present=domain,
    )
    recommendation = document["outlook"]["recommendation"]

    # `note` is set if the rack was predicted at an assumed part of a domain's budget.
    if note:  # as a budget, the assumed part would be a cut, and gain nothing
        recommendation |= {"method": None, "gain": None, "command": None}
        recommendation |= {"steps": [], "later_steps": []}
        document["strict_budget_advice"] = []
    elif others and recommendation["steps"]:
        check = f"Check that the budgets of {shortened_list(others)} leave room for this set-up"
        recommendation["steps"].insert(0, f"{check}, with any peak: the gain assumes that they do.")
    notes = [note] if note else []
    if inner:
        notes.append(
            f"The prediction includes the present budgets of {shortened_list(sorted(inner))}, "
            "which added nodes would share"
        )
    if others and lost_feed.rating and (with_second_feed or note):
        notes.append(
            "The results with all feeds assume that the budgets of "
            f"{shortened_list(others)} leave room for them"
        )
    warnings = [f"{line}." for line in (*notes, *parts.take_unread_notes())]
    warnings += restriction_warnings(power_documents(readings).values())
    return {**document, "is_part_assumed": bool(note), "warnings": warnings}


def _with_budgets(
    readings: Mapping[NodeId, NodeReading], settings: Mapping[str, Setting], *, may_burst: bool
) -> dict[NodeId, NodeReading]:
    """Put each node's demand under the budgets that cover the node.

    `may_burst` is false if a binding domain above them allows no joint bursts.
    """
    parts = budget_parts(settings)

    def bounded(node_id: NodeId, demand: NodeDemand | None) -> NodeDemand | None:
        return demand and replace(
            demand, budget_parts=parts.get(node_id, ()), may_burst=may_burst and demand.may_burst
        )

    return {
        node_id: replace(
            reading,
            demand=bounded(node_id, reading.demand),
            limited=bounded(node_id, reading.limited),
        )
        for node_id, reading in readings.items()
    }


def circuits_note(rack: str, domains: Sequence[DomainSummary]) -> str:
    """Say that a prediction leaves out the rack's phases and banks; empty if it has none."""
    circuits = [domain["id"] for domain in domains if rack_tag_in(domain["id"]) == rack_tag(rack)]
    if not circuits:
        return ""
    return (
        f"The prediction for rack {rack} does not include its phases and banks, which can slow "
        f"work further. `esnode power capacity {rack}` includes them"
    )


def _other_budgets(name: str, domains: Sequence[DomainSummary]) -> list[str]:
    """Return the racks and domains that share nodes with a rack or a domain."""
    racks = next((set(domain["racks"]) for domain in domains if domain["id"] == name), {name})
    above = {domain["id"] for domain in domains if racks.intersection(domain["racks"])}
    return sorted((racks | above) - {name})


def _proposed_layout(
    endpoint: AgentEndpoint, rack: str, machines: Sequence[InventoryNode]
) -> Layout:
    """Return the slots that `power budget set` would create."""
    # Without its own power document, the queried node's floor would be a guess.
    is_own = any(node.is_queried and node.rack == rack for node in machines)
    power = fetch(endpoint, NODE_POWER) if is_own else None
    proposal = propose(rack, machines, read_local_bounds(power))
    slots = (
        Slot(name=slot.slot.name, floor_watts=slot.slot.floor_watts, node_id=slot.machine.node_id)
        for slot in proposal.slots
    )
    return Layout(margin_ppm=proposal.spec.margin_ppm, slots=tuple(slots))


def read_domain(
    endpoint: AgentEndpoint, rack: str, *, is_own: bool
) -> tuple[DomainStatus | None, bool]:
    """Return the rack's entry of the power status if there is one, and whether it has a budget."""
    is_governed = False
    if is_own:
        domains = fetch(endpoint, NODE_POWER)["currencies"]
    else:
        power = fetch(endpoint, RACK_POWER, rack)
        domains = power["currencies"]
        is_governed = bool(power.get("is_governed"))
    domain_id = domain_id_of(rack)
    entry = next((entry for entry in domains if entry["currency"] == domain_id), None)
    return entry, entry is not None or is_governed


def layout_of(domain: DomainStatus) -> Layout:
    """Return the slots of an entry of the power status."""
    slots = []
    portions = {}
    for slot in domain["slots"]:
        node_id = None
        if slot["node_id"] and slot["state"] != SlotState.OFF:
            node_id = NodeId.parse(slot["node_id"])
        if node_id is not None and "portion_ratio" in slot:
            parts = round(slot["portion_ratio"] * MILLION)
            portions[node_id] = Portion.of(parts, MILLION)
        slots.append(
            Slot(
                name=slot["slot"],
                floor_watts=slot["floor_watts"],
                is_static=slot["is_static"],
                node_id=node_id,
            )
        )
    return Layout(
        margin_ppm=round(domain["margin_ratio"] * MILLION),
        slots=tuple(slots),
        portions=Portions(by_node=portions),
    )


class DomainParts:
    """Predicts racks' parts of the rows and feeds above them, and reads each of those only once."""

    def __init__(
        self,
        endpoint: AgentEndpoint,
        socket: AgentEndpoint | None,
        period_ms: tuple[int, int] | None = None,
    ) -> None:
        self._endpoint = endpoint
        self._socket = socket
        self._period_ms = period_ms
        self._read_once = cache(self._read_status)
        self._unread: set[str] = set()
        self._demands: dict[str, Demands] = {}

    def of_rack(
        self, rack: str, setting: Setting, cluster: ClusterStatus, *, is_full: bool = False
    ) -> tuple[Setting, str]:
        """Return a rack's lowest part, with a note if that is below its own budget or peak."""
        part = setting
        note = ""
        for domain in cluster.get("domains", ()):
            if rack not in domain["racks"] or domain.get("parts"):  # a division never binds
                continue
            if (lower := self._part(rack, part, domain, cluster, is_full=is_full)) != part:
                part = lower
                note = _part_note(rack, setting, domain["id"], part)
        return part, note

    def inner_settings(self, name: str, domains: Sequence[DomainSummary]) -> dict[str, Setting]:
        """Return the budgets that lie within a rack or a domain: racks, rows and circuits."""
        if is_circuit_domain(name):
            return {}
        racks = next((set(domain["racks"]) for domain in domains if domain["id"] == name), {name})
        tags = set(map(rack_tag, racks))
        # A line's other nodes are assumed to use their equal parts.
        busway_tags = {
            busway_tag(domain["id"]) for domain in domains if racks & set(domain["racks"])
        }
        inner = {
            domain["id"]
            for domain in domains
            if rack_tag_in(domain["id"]) in tags
            or busway_tag_in(domain["id"]) in busway_tags
            or (domain["racks"] and set(domain["racks"]) < racks)
        }
        settings = {key: self._setting(key) for key in (racks | inner) - {name}}
        return {key: setting for key, setting in settings.items() if setting is not None}

    def _part(
        self,
        rack: str,
        setting: Setting,
        domain: DomainSummary,
        cluster: ClusterStatus,
        *,
        is_full: bool,
    ) -> Setting:
        """Return the rack's setting, lowered to what one domain above it leaves for the rack."""
        whole = self._setting(domain["id"])
        others = [self._setting(name) for name in domain["racks"] if name != rack]
        # Without all the budgets, fall back to a part in proportion to them.
        if whole is None or None in others:
            layout, watts, peak_watts, _ = setting
            alone: ClusterStatus = {**cluster, "domains": [domain]}
            watts, peak_watts, _ = part_of_domains(rack, watts, peak_watts, layout, alone)
            return setting._replace(budget_watts=watts, peak_watts=peak_watts)
        node_ids = {slot.node_id for slot in node_slots(whole.layout)}
        if node_ids.isdisjoint(slot.node_id for slot in node_slots(setting.layout)):
            return setting  # the domain counts the rack's whole budget as a static load
        if domain["id"] not in self._demands:
            members = (node for node in read_machines(cluster) if node.node_id in node_ids)
            if self._period_ms is None:
                readings = read_present_load(self._endpoint, self._socket, members)
            else:
                readings = read_demand(
                    self._endpoint, self._socket, members, self._period_ms, as_range=True
                )
            self._demands[domain["id"]] = thinned(known_demands(readings))
        demands = self._demands[domain["id"]]
        demands = at_full_load(demands) if is_full else demands
        return rack_part(setting, whole, list(filter(None, others)), demands)

    def rated_circuits(self, rack: str, inner: Iterable[str]) -> dict[str, RatedCircuit]:
        """Return a rack's phases and banks, or a busway's lines.

        On a second feed, the rating is the fallback.
        """
        circuits = {}
        for name in inner:
            is_own = rack_tag_in(name) == rack_tag(rack) or busway_tag_in(name) == busway_tag(rack)
            if is_own and (domain := self._status(name)):
                fallback = domain.get("fallback")
                rating = planned_rating(domain["budget_watts"], domain.get("peak_watts"))
                if fallback:
                    rating = planned_rating(fallback["watts"], fallback.get("peak_watts"))
                circuits[name] = RatedCircuit(layout_of(domain), rating)
        return circuits

    def fallbacks(self, names: Iterable[str]) -> dict[str, Setting]:
        """Return the settings with a feed lost, of those domains that have a fallback."""
        settings = {}
        for name in names:
            if (domain := self._status(name)) and (fallback := domain.get("fallback")):
                settings[name] = under_fallback(
                    status_setting(domain), fallback["watts"], fallback.get("peak_watts")
                )
        return settings

    def _setting(self, name: str) -> Setting | None:
        domain = self._status(name)
        return status_setting(domain) if domain else None

    def take_unread_notes(self) -> list[str]:
        """Name the budgets that were needed since the last call, but could not be read."""
        names, self._unread = sorted(self._unread), set()
        if not names:
            return []
        return [
            f"The budget of {shortened_list(names)} cannot be read, so the prediction may miss "
            "that limit or its fallback, and be too high. See `esnode cluster status`"
        ]

    def _status(self, name: str) -> DomainStatus | None:
        domain, has_budget = self._read_once(name)
        if has_budget and domain is None:
            self._unread.add(name)
        return domain

    def _read_status(self, name: str) -> tuple[DomainStatus | None, bool]:
        """Like `read_domain`. A domain that does not answer may have a budget."""
        try:
            return read_domain(self._endpoint, name, is_own=False)
        except AgentRefused, AgentUnreachable:
            return None, True


def status_setting(domain: DomainStatus) -> Setting:
    """Return the slots and the budget of an entry of the power status."""
    fallback = domain.get("fallback")
    return Setting(
        layout_of(domain),
        domain["budget_watts"],
        domain.get("peak_watts"),
        burst_peak_for(fallback["watts"] if fallback else None),
    )


def _part_note(rack: str, setting: Setting, domain: str, part: Setting) -> str:
    bound = watts_text(setting.budget_watts)
    part_watts = part.budget_watts
    if setting.peak_watts and part.budget_watts == setting.budget_watts:  # only the peak is lower
        bound = f"{watts_text(setting.peak_watts)} peak"
        part_watts = part.peak_watts or part.budget_watts
    return (
        f"{domain} binds before the {bound} of rack {rack}, so this assumes the "
        f"{watts_text(part_watts)} that its other racks leave. For all its racks, run "
        f"`esnode power capacity {domain}`"
    )


def part_of_domains(
    rack: str, budget_watts: int, peak_watts: int | None, layout: Layout, cluster: ClusterStatus
) -> tuple[int, int | None, str]:
    """Return a rack's part of the domains above it when their demand is unknown, with a note.

    Its part is in proportion to the racks' budgets, which is about what it gets if all are busy.

    The result is the budget, the peak and the note. The note is empty if no domain lowers the rack.
    """
    budgets = {
        row["id"]: number_of(row, "power", "budget_watts", "value") for row in cluster["racks"]
    }
    watts = budget_watts
    caps_watts = peak_watts or budget_watts
    binding = ""

    # Take the lowest part over all domains, separately for the budget and for the sum of the caps.
    for domain in cluster.get("domains", ()):
        if rack not in domain["racks"]:
            continue
        total = sum(budgets.get(name) or budget_watts for name in domain["racks"])
        part, caps_part = (
            max(layout.lowest_budget_watts, int(whole * budget_watts / total))
            for whole in (domain["budget_watts"], domain["peak_watts"] or domain["budget_watts"])
        )
        if part < watts or caps_part < caps_watts:
            watts = min(watts, part)
            caps_watts = min(caps_watts, caps_part)
            binding = domain["id"]
    if not binding:
        return budget_watts, peak_watts, ""
    lowered = Setting(layout, watts, caps_watts if caps_watts > watts else None)
    note = _part_note(rack, Setting(layout, budget_watts, peak_watts), binding, lowered)
    return lowered.budget_watts, lowered.peak_watts, note
