"""The domains that the circuits of a planned site should have, and what each of them counts."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.highest_draw import Maxima
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import WHOLE, Portion, Portions
from cluster.power.units import PowerDomainId
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.fallback import maxima_of
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import floor_for
from esnode.power.wiring.busway import Busway, busway_of
from esnode.power.wiring.electrical import (
    circuit_rating,
    derived_circuits,
    is_within,
    is_within_its_banks,
    portion_on,
    rack_rating,
)
from esnode.power.wiring.ledgers import Bound, fewest_bounds
from esnode.power.wiring.loads import Load, rack_loads
from esnode.power.wiring.model import NODE_CIRCUITS_MAX, NODE_DOMAINS_MAX, Circuit, Wiring
from esnode.power.wiring.ratings import Allowance, Rating, resolve_budget, within_rating
from esnode.power.wiring.second_feed import SecondFeed
from esnode.power.wiring.signed import outside_slots


@dataclass(frozen=True, slots=True, kw_only=True)
class Planned:
    """A rack, or a domain above racks, as it will be."""

    wiring: Wiring
    layout: Layout
    """With the node in each slot."""
    is_strict: bool
    """It has no peak, and so its circuits have none by default."""
    racks: tuple[str, ...] = ()
    """Of a domain above racks."""
    second_feed: SecondFeed | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedDomain:
    """The domain that one circuit should have."""

    circuit: Circuit
    budget: tuple[int, int | None]
    margin_ppm: int
    portions: Mapping[Load, Portion]
    """The loads that the domain counts."""
    covers: tuple[Circuit, ...] = ()
    """With its own. Empty for a listed circuit, which needs no record of portions."""
    is_merged: bool = False
    fallback: Fallback | None = None
    """Set if the budget or peak is above the circuit's rating."""


class PlannedSite:
    """Derives the wanted domains of racks and busways. Its methods raise `PowerCommandError`."""

    def __init__(
        self,
        rack_of: Callable[[str], Planned],
        domains: Mapping[PowerDomainId, Planned],
        machines: Sequence[InventoryNode],
        names: Mapping[NodeId, str],
    ) -> None:
        """`domains` are those above racks. `names` also has the nodes that `machines` omits."""
        self.rack_of = cache(rack_of)
        self.domains = domains
        self._machines = {node.name: node for node in machines if node.is_reporting}
        self._names = names
        self.loads = cache(self._loads)
        self.rack_domains = cache(self._rack_domains)
        self.busway = cache(self._busway)

    @property
    def maxima(self) -> Maxima:
        """The maximum draw of each reporting node."""
        return maxima_of(self._machines.values())

    def _loads(self, rack: str) -> list[Load]:
        planned = self.rack_of(rack)
        return rack_loads(
            rack,
            planned.wiring,
            planned.layout,
            lambda node_id: self._names.get(node_id, node_id.short),
            partial(self._absent_floor_watts, rack),
        )

    def _absent_floor_watts(self, rack: str, name: str) -> int | None:
        """Return the floor of a listed node that runs, but has no slot in the rack yet."""
        node = self._machines.get(name)
        if node is not None and node.rack != rack:
            raise PowerCommandError(
                f"the wiring of {rack} lists {name}, which is in rack {node.rack}; remove it"
            )
        return None if node is None or node.lowest_watts is None else floor_for(node, None)

    def _rack_domains(self, rack: str) -> list[WantedDomain]:
        """Return the domains of a rack's phases and banks."""
        planned = self.rack_of(rack)
        wiring = planned.wiring
        if not wiring.may_need_domains:
            return []
        loads = self.loads(rack)
        for load in loads:
            count = len(wiring.circuits_counting(load.names))
            if load.is_capped_node and count > NODE_CIRCUITS_MAX:
                raise PowerCommandError(
                    f"{count} phases and banks of {rack} would count {load.name}, and the limit is "
                    f"{NODE_CIRCUITS_MAX}. List the node under just those that it is plugged into "
                    "in the site file, or state its `cords`, and run `esnode power site apply`"
                )
        total = rack_rating(wiring)
        wanted = [_listed_domain(planned, circuit, loads, total) for circuit in wiring.circuits]

        bounds = []
        for circuit in derived_circuits(wiring):
            rating = circuit_rating(wiring, circuit)
            assert rating is not None
            assert total is not None
            portions = tuple(portion_on(wiring, circuit, load) for load in loads)
            if not (
                is_within(max(portions), total, rating) or is_within_its_banks(wiring, circuit)
            ):
                bounds.append(Bound(circuit=circuit, rating=rating, portions=portions))
        limits = dict.fromkeys(_node_indexes(loads), NODE_CIRCUITS_MAX)
        return wanted + [
            _derived_domain(planned, one, loads, total) for one in fewest_bounds(bounds, limits)
        ]

    def _busway(self, domain_id: PowerDomainId) -> Busway | None:
        """Return None for a domain without a breaker."""
        planned = self.domains[domain_id]
        if planned.wiring.breaker is None:
            return None
        racks = {rack: self.rack_of(rack).wiring for rack in planned.racks}
        outside_watts = sum(slot.floor_watts for slot in outside_slots(planned.layout))
        raised = [rack for rack in planned.racks if self.rack_of(rack).second_feed]
        return busway_of(domain_id, planned.wiring, racks, outside_watts, raised)

    def line_domains(self, domain_id: PowerDomainId) -> list[WantedDomain]:
        """Return the domains of a busway's lines."""
        busway = self.busway(domain_id)
        if busway is None or not busway.lines:
            return []
        planned = self.domains[domain_id]
        loads = [load for rack in planned.racks for load in self.loads(rack)]
        loads += (
            Load(rack="", name=slot.name, names=(), floor_watts=slot.floor_watts, is_static=True)
            for slot in outside_slots(planned.layout)
        )
        bounds = []
        for line in busway.lines:
            portions = tuple(busway.portion_on(line, load) for load in loads)
            if not busway.is_implied(portions):
                bounds.append(Bound(circuit=line, rating=busway.line_rating, portions=portions))
        limits = {index: self._line_limit(loads[index]) for index in _node_indexes(loads)}
        # Only the names of nodes are unique across racks.
        loads = [
            load
            if load.is_capped_node or load.is_absent or not load.rack
            else replace(load, name=f"{load.rack}.{load.name}")
            for load in loads
        ]
        return [
            _derived_domain(planned, bound, loads, busway.rating)
            for bound in fewest_bounds(bounds, limits)
        ]

    def _line_limit(self, load: Load) -> int:
        """Return in how many domains of one busway's lines a node has room to be a member."""
        above = [key for key, planned in self.domains.items() if load.rack in planned.racks]
        busway_count = sum(bool((busway := self.busway(key)) and busway.lines) for key in above)
        inside_count = sum(load in wanted.portions for wanted in self.rack_domains(load.rack))
        return (NODE_DOMAINS_MAX - 1 - len(above) - inside_count) // busway_count


def _node_indexes(loads: Iterable[Load]) -> list[int]:
    """Count a listed node before it joins, so that its join changes no other domain."""
    return [index for index, load in enumerate(loads) if load.is_capped_node or load.is_absent]


def _margin_ppm(planned: Planned) -> int:
    # A circuit may have a peak although its rack has none, and a peak needs the default margin.
    return max(planned.layout.margin_ppm, MARGIN_PPM_DEFAULT)


def _listed_domain(
    planned: Planned, circuit: Circuit, loads: Sequence[Load], total: Rating | None
) -> WantedDomain:
    wiring = planned.wiring
    rating = circuit_rating(wiring, circuit)
    allowance = within_rating(circuit.allowance, rating)
    wanted = WantedDomain(
        circuit=circuit,
        budget=resolve_budget(allowance, rating, is_strict=planned.is_strict),
        margin_ppm=_margin_ppm(planned),
        portions={load: WHOLE for load in loads if circuit in wiring.circuits_counting(load.names)},
    )
    # A budget or peak that the site states for one circuit holds with any number of feeds.
    return _raised(planned, wanted, rating, total) if allowance == Allowance() else wanted


def _derived_domain(
    planned: Planned, bound: Bound, loads: Sequence[Load], total: Rating | None
) -> WantedDomain:
    portions = zip(loads, bound.portions, strict=True)
    wanted = WantedDomain(
        circuit=bound.circuit,
        budget=resolve_budget(Allowance(), bound.rating, is_strict=planned.is_strict),
        margin_ppm=_margin_ppm(planned),
        portions={load: portion for load, portion in portions if portion.parts},
        covers=(bound.circuit, *bound.others),
        is_merged=bound.is_merged,
    )
    return _raised(planned, wanted, bound.rating, total)


def _raised(
    planned: Planned, wanted: WantedDomain, rating: Rating | None, total: Rating | None
) -> WantedDomain:
    """Let a circuit use the second feed if its rack or busway does, whose rating is `total`."""
    if planned.second_feed is None or rating is None or total is None:
        return wanted
    raised = planned.second_feed.circuit_of(
        _layout_of(wanted), total, rating, is_strict=planned.is_strict
    )
    if raised is None:
        return wanted
    budget, fallback = raised
    return replace(wanted, budget=budget, fallback=fallback)


def _layout_of(wanted: WantedDomain) -> Layout:
    slots = tuple(
        Slot(
            name=load.name,
            floor_watts=portion.on_circuit(load.floor_watts),
            node_id=load.node_id,
            is_static=load.is_static,
        )
        for load, portion in wanted.portions.items()
    )
    by_node = {load.node_id: portion for load, portion in wanted.portions.items() if load.node_id}
    return Layout(margin_ppm=wanted.margin_ppm, slots=slots, portions=Portions(by_node=by_node))
