"""What the operator log says about a rack's wiring, its busways and their circuits' domains."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import field
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.power.declarations import divided_domains, leaves_of
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import contained_racks, fixed_racks, rack_of_slot
from cluster.power.units import PowerDomainId
from esnode.power.wiring.busway import Busway, busway_of
from esnode.power.wiring.domains import circuit_configs, current_domain_id
from esnode.power.wiring.electrical import derived_circuits, portion_on
from esnode.power.wiring.intent import changing_racks
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import Circuit, Wiring
from esnode.power.wiring.record import wiring_of, wirings_of

if TYPE_CHECKING:
    from esnode.power.wiring.second_feed import SecondFeed


class SignedBusway(NamedTuple):
    """A busway with its budget, and the domains of its lines."""

    busway: Busway
    budget_watts: int
    peak_watts: int | None
    configs: Mapping[Circuit, DomainConfig]
    """The domain that keeps each line within its rating, unless the total does that."""
    fallback: Fallback | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedWiring:
    """A rack's wiring, and the budgets that protect its circuits."""

    wiring: Wiring = field(default_factory=Wiring)
    configs: Mapping[Circuit, DomainConfig] = field(default_factory=dict)
    """The domain that keeps each phase and bank within its rating. Several can share one."""
    busways: tuple[SignedBusway, ...] = ()
    is_changing: bool = False
    """A change of several records has begun, and has not ended."""

    def counts(self, domain_id: PowerDomainId, node_name: str) -> bool:
        """Whether a domain is one of the listed circuits that a node of the rack must join."""
        return any(
            self.configs[circuit].domain_id == domain_id
            for circuit in self.wiring.circuits_counting([node_name])
            if circuit in self.configs
        )


NO_WIRING = SignedWiring()


def signed_second_feed(config: DomainConfig | None) -> SecondFeed | None:
    """Return None unless a domain's signed budget relies on all its feeds."""
    from esnode.power.wiring.second_feed import second_feed_of

    if config is None or config.is_removed:
        return None
    return second_feed_of(config.domain_id, config.fallback, config.budget_watts, config.peak_watts)


def outside_slots(layout: Layout) -> list[Slot]:
    """Return the static loads of a domain that are in none of its racks."""
    return [
        slot
        for slot in layout.slots
        if slot.is_static and not rack_of_slot(slot.name) and not is_rack_domain(slot.name)
    ]


class SignedSite:
    """The wiring of a whole site according to one operator log. Each part is read when needed."""

    def __init__(self, log: OperatorLog) -> None:
        self._log = log
        self._racks: dict[str, SignedWiring] = {}

    @cached_property
    def _configs(self) -> Mapping[PowerDomainId, DomainConfig]:
        return domain_configs_of(self._log, include_removed=True)

    @cached_property
    def busways(self) -> Mapping[PowerDomainId, SignedBusway]:
        """The domains above racks that have a budget and a breaker."""
        owners = [PowerDomainId(owner) for owner in wirings_of(self._log) if ":" in owner]
        divided = divided_domains(self._log.records) if owners else {}
        busways = {}
        for domain_id in owners:
            config = self._configs.get(domain_id)
            budget = divided.get(domain_id) or (
                config if config and not config.is_removed else None
            )
            racks = {
                rack: wiring_of(self._log, rack)
                for leaf in (leaves_of(domain_id, divided) if domain_id in divided else [domain_id])
                for rack in self._racks_under(leaf)
            }
            outside = outside_slots(config.layout) if config else []
            outside_watts = sum(slot.floor_watts for slot in outside)
            raised = [
                one for one in racks if signed_second_feed(self._configs.get(rack_domain_id(one)))
            ]
            wiring = wiring_of(self._log, domain_id)
            busway = busway_of(domain_id, wiring, racks, outside_watts, raised)
            if budget is not None and busway is not None:
                configs = self._covering(domain_id, busway.lines)
                fallback = budget.fallback if isinstance(budget, DomainConfig) else None
                busways[domain_id] = SignedBusway(
                    busway, budget.budget_watts, budget.peak_watts, configs, fallback
                )
        return busways

    @cached_property
    def _busways_by_rack(self) -> Mapping[str, list[SignedBusway]]:
        by_rack = defaultdict(list)
        for signed in self.busways.values():
            for rack in signed.busway.racks:
                by_rack[rack].append(signed)
        return by_rack

    def _racks_under(self, domain_id: PowerDomainId) -> list[str]:
        if is_rack_domain(domain_id):
            return [domain_argument(domain_id)]
        config = self._configs.get(domain_id)
        return sorted({*contained_racks(config, {}), *fixed_racks(config)}) if config else []

    def _covering(self, owner: str, circuits: tuple[Circuit, ...]) -> dict[Circuit, DomainConfig]:
        """Return the domain that claims to cover each circuit, where there is one."""
        configs = circuit_configs(owner, self._configs) if circuits else []
        by_key = {key: config for config in configs for key in config.portions.covers}
        return {circuit: by_key[circuit.key] for circuit in circuits if circuit.key in by_key}

    def rack(self, rack: str) -> SignedWiring:
        """Return the part that concerns one rack."""
        if rack not in self._racks:
            self._racks[rack] = self._read_rack(rack)
        return self._racks[rack]

    def _read_rack(self, rack: str) -> SignedWiring:
        wiring = wiring_of(self._log, rack)
        configs = self._covering(rack, derived_circuits(wiring)) if wiring.may_need_domains else {}
        for circuit in wiring.circuits:
            if config := self._configs.get(current_domain_id(rack, circuit, self._configs)):
                configs[circuit] = config
        # `esnode power budget set` records the breaker first, which so serves as its intent.
        lacks_budget = wiring.breaker is not None and rack_domain_id(rack) not in self._configs
        return SignedWiring(
            wiring=wiring,
            configs=configs,
            busways=tuple(self._busways_by_rack.get(rack, ())),
            is_changing=lacks_budget or rack in changing_racks(self._log),
        )

    def required_domains(
        self, rack: str, node_name: str, node_id: NodeId | None
    ) -> list[PowerDomainId]:
        """Return the circuits that must admit a node before it may draw more than its floor."""
        if not wirings_of(self._log):
            return []
        rack_config = self._configs.get(rack_domain_id(rack))
        if rack_config is None or rack_config.is_removed:
            return []
        listed = wiring_of(self._log, rack).circuits_counting([node_name])
        counting = [
            config
            for config in self._configs.values()
            if node_id in config.portions.by_node and not config.is_removed
        ]
        # A recovery gives a replacement its slot first, and can fail before any circuit lists it.
        if not counting and node_id in rack_config.holders:
            counting = self._domains_by_wiring(rack, node_name, node_id)
        return [
            *(current_domain_id(rack, circuit, self._configs) for circuit in listed),
            *(
                config.domain_id
                for config in counting
                if not any(slot.is_static and slot.node_id == node_id for slot in config.slots)
            ),
        ]

    def _domains_by_wiring(
        self, rack: str, node_name: str, node_id: NodeId | None
    ) -> list[DomainConfig]:
        """Return the existing domains of the derived circuits and lines that carry a node."""
        signed = self.rack(rack)
        wiring = signed.wiring
        load = Load(rack=rack, name=node_name, names=(node_name,), floor_watts=0, node_id=node_id)
        configs = [
            config
            for circuit, config in signed.configs.items()
            if circuit not in wiring.circuits and portion_on(wiring, circuit, load).parts
        ]
        for busway, _, _, by_line, _ in signed.busways:
            configs += (one for line, one in by_line.items() if busway.portion_on(line, load).parts)
        return list({config.domain_id: config for config in configs}.values())


signed_site = cached_per_log(SignedSite)


def signed_wiring(log: OperatorLog, rack: str) -> SignedWiring:
    """Read a rack's wiring and its circuits from the operator log."""
    return signed_site(log).rack(rack)


def required_domains(
    log: OperatorLog, rack: str, node_name: str, node_id: NodeId | None
) -> list[PowerDomainId]:
    """Return the circuits that must admit a node before it may draw more than its floor."""
    return signed_site(log).required_domains(rack, node_name, node_id)
