"""The operator log of several racks and the domains above them."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.fair_share import split
from cluster.power.ledger.commands import GenesisCommand, JoinCommand, RetireCommand, Slot
from cluster.power.ledger.nesting import nested_slot_name
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, PowerDomainId
from simulations.power.operator import DOMAIN_ID, FLOOR_WATTS, SimulatedOperator


class Domain(NamedTuple):
    """A rack, or a budget over racks."""

    domain_id: PowerDomainId
    racks: tuple[str, ...]
    budget_watts: int
    peak_watts: int | None = None


def rack_name(index: int) -> str:
    """Return the name of a simulated rack. The first rack's domain is `DOMAIN_ID`."""
    return f"r{index:02}"


def rack_domain(rack: str, budget_watts: int, peak_watts: int | None = None) -> Domain:
    """Return a rack's own domain."""
    return Domain(rack_domain_id(rack), (rack,), budget_watts, peak_watts)


class SiteOperator(SimulatedOperator):
    """Creates each domain from the slots of its racks."""

    def __init__(
        self,
        domains: Sequence[Domain],
        racks: Mapping[str, Mapping[str, NodeId | None]],
        *,
        floor_watts: int = FLOOR_WATTS,
        margin_ppm: int = 0,
    ) -> None:
        """`racks` has each rack's slots, whose names are unique across the site."""
        self.domains = {domain.domain_id: domain for domain in domains}
        self.rack_of_slot = {slot: rack for rack, slots in racks.items() for slot in slots}
        first = self.domains[DOMAIN_ID]
        super().__init__(
            first.budget_watts,
            racks[first.racks[0]],
            floor_watts=floor_watts,
            margin_ppm=margin_ppm,
        )
        self.slots = {slot: node for slots in racks.values() for slot, node in slots.items()}
        for domain in domains:
            if domain is not first:
                self._create(domain, floor_watts, margin_ppm)
            if domain.peak_watts is not None:
                self.set_budget(domain.budget_watts, domain.domain_id, domain.peak_watts)

    def _create(self, domain: Domain, floor_watts: int, margin_ppm: int) -> None:
        slots = tuple(
            Slot(name=self._name_in(domain.domain_id, slot), floor_watts=floor_watts, node_id=node)
            for slot, node in self.slots.items()
            if self.contains(domain.domain_id, slot)
        )
        holders = [slot.node_id for slot in slots if slot.node_id is not None]
        self._sign(
            GenesisCommand(
                domain_id=domain.domain_id,
                budget_watts=domain.budget_watts,
                margin_ppm=margin_ppm,
                slots=slots,
                shares=tuple(zip(holders, split(SHARES_TOTAL, [1] * len(holders)), strict=True)),
            )
        )

    def _name_in(self, domain_id: PowerDomainId, slot: str) -> str:
        is_rack = is_rack_domain(domain_id)
        return slot if is_rack else nested_slot_name(self.rack_of_slot[slot], slot)

    def contains(self, domain_id: PowerDomainId, slot: str) -> bool:
        """Whether the machine in a slot draws from a domain."""
        return self.rack_of_slot[slot] in self.domains[domain_id].racks

    def admit(self, domain_id: PowerDomainId, node_id: NodeId, slot: str) -> None:
        """Assign a node to its slot in one domain, before any retirement."""
        name = self._name_in(domain_id, slot)
        self._sign(JoinCommand(domain_id=domain_id, node_id=node_id, slot=name, epoch=FIRST_EPOCH))

    def retire_everywhere(self, gone: NodeId) -> None:
        """Sign the first retirement of each domain that has this node."""
        for domain_id in self.domains:
            if gone in (members := self.domain_config(domain_id).members_of(FIRST_EPOCH)):
                self._sign(
                    RetireCommand(
                        domain_id=domain_id,
                        epoch=FIRST_EPOCH,
                        rank=0,
                        members=members,
                        retired=(gone,),
                    )
                )
