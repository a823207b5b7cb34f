"""Racks in two rows and on two feeds across the rows, with a checker for every domain."""

from collections.abc import Mapping
from typing import Any

from cluster.base.ids import NodeId
from cluster.base.signatures import Signer
from cluster.power.domain_ids import is_rack_domain
from cluster.power.units import Epoch, PowerDomainId
from simulations.power.chaos import CALM_SECONDS, SECONDS, PowerChaos
from simulations.power.checker import Checker
from simulations.power.machine import Machine
from simulations.power.node import PowerNode
from simulations.power.operator import FLOOR_WATTS
from simulations.power.outcome import Figure
from simulations.power.site import Site
from simulations.power.site_operator import Domain, SiteOperator, rack_domain, rack_name

_RACK_RATIO = 1.4
_ROW_RATIO = 1.1
_FEED_RATIO = 1.15
"""Shared watts, relative to an equal part of the site's."""


class NestedSite(Site):
    """A site whose `dynamic_watts` are those of the top domain."""

    operator: SiteOperator

    def __init__(
        self, count: int, seed: int, *, is_one_row: bool = False, rack_nodes: int = 0, **more: Any
    ) -> None:
        """With `is_one_row`, the top domain is the only one above the racks."""
        self._is_one_row = is_one_row
        # Feeds cut across the rows only if there are four racks.
        self._rack_nodes = rack_nodes or (2 if count < 16 and not is_one_row else 4)
        self._racks: dict[NodeId, str] = {}
        self._slot_of: dict[int, str] = {}
        """By machine."""
        self._newest_slot = ""
        super().__init__(count, seed, **more)

    def _make_operator(
        self, slots: Mapping[str, NodeId | None], static_watts: int, feed_watts: int | None
    ) -> SiteOperator:
        names = tuple(map(rack_name, range(max(2, len(slots) // self._rack_nodes))))
        racks: dict[str, dict[str, NodeId | None]] = {name: {} for name in names}
        for index, (slot, node_id) in enumerate(slots.items()):
            racks[names[index * len(names) // len(slots)]][slot] = node_id

        def watts(ratio: float, *inside: str) -> int:
            count = sum(len(racks[name]) for name in inside)
            return int(count * (FLOOR_WATTS + ratio * self.dynamic_watts / len(slots)))

        half = len(names) // 2
        above = {"site:main": (1.0, names)}
        if not self._is_one_row:
            above |= {"row:a": (_ROW_RATIO, names[:half]), "row:b": (_ROW_RATIO, names[half:])}
            above |= {"feed:a": (_FEED_RATIO, names[::2]), "feed:b": (_FEED_RATIO, names[1::2])}
        domains = [rack_domain(name, watts(_RACK_RATIO, name)) for name in names]
        domains += [
            Domain(PowerDomainId(name), inside, watts(ratio, *inside))
            for name, (ratio, inside) in above.items()
        ]
        return SiteOperator(domains, racks)

    def _make_machine(self, index: int, maximum_watts: int) -> Machine:
        self._newest_slot = list(self.operator.slots)[index]
        machine = super()._make_machine(index, maximum_watts)
        self._slot_of[id(machine)] = self._newest_slot
        return machine

    def _checkers_of(self, machine: Machine) -> list[Checker]:
        slot = self._slot_of.get(id(machine), self._newest_slot)
        return [
            checker for key, checker in self.checkers.items() if self.operator.contains(key, slot)
        ]

    def _add(self, signer: Signer, slot: str, machine: Machine) -> PowerNode:
        node = super()._add(signer, slot, machine)
        self._racks[node.node_id], node.racks = self.operator.rack_of_slot[slot], self._racks
        return node

    def join(self) -> None:
        """Add a busy node to the rack of an empty slot, and to each domain above it much later."""
        taken = {node.slot for node in self.nodes.values()}
        for index, slot in enumerate(self.operator.slots):
            if slot in taken:
                continue
            node = self._add(
                self._keys.new_signer(self.chance.randbytes), slot, self.machines[index]
            )
            node.weight, node.machine.demand_watts = 8, node.machine.maximum_watts
            for domain_id in self.checkers:
                if self.operator.contains(domain_id, slot):
                    seconds = 0.0 if is_rack_domain(domain_id) else self.chance.uniform(15, 25)
                    self.world.after(seconds, self._admit, domain_id, node)
            node.records_persisted_count = self.operator.count
            node.start()

    def _admit(self, domain_id: PowerDomainId, node: PowerNode) -> None:
        self.operator.admit(domain_id, node.node_id, node.slot)
        self.publish()

    def lose(self, node: PowerNode) -> None:
        """Power a machine off, and retire its node at every level."""
        self.kill(node)
        node.machine.power_off()
        node.is_retired = True
        self.operator.retire_everywhere(node.node_id)
        self.publish()

    def scale_budget(self, domain_id: PowerDomainId, ratio: float) -> None:
        """Set a domain's shared watts to a multiple of those that it had at first."""
        floors = self.operator.domain_config(domain_id).layout.charged_watts
        shared = self.operator.domains[domain_id].budget_watts - floors
        self.operator.set_budget(floors + int(ratio * shared), domain_id)
        self.publish()


def play_nested_chaos(site: NestedSite) -> dict[str, Figure]:
    """Inject the faults of a rack's chaos run, with budget changes at every level."""
    world = site.world
    chance = site.chance
    end = SECONDS - CALM_SECONDS
    site.until_seconds = end
    PowerChaos(site).plan_faults(end)
    for _ in range(2):
        world.at(chance.uniform(5, end - 40), site.partition)
        world.at(chance.uniform(10, end), site.shift)
    for domain_id in site.checkers:
        world.at(chance.uniform(20, end), site.scale_budget, domain_id, chance.uniform(0.6, 1.1))
    world.at(chance.uniform(10, 30), site.join)
    world.at(chance.uniform(60, end), site.lose, chance.choice(site.living))
    site.run_until(SECONDS)
    epochs_by_domain = (_live_epochs(checker) for checker in site.checkers.values())
    excess_watts = max(checker.worst_excess_watts for checker in site.checkers.values())
    return {
        "domains_total": len(site.checkers),
        "transfers_total": sum(node.credited_total for node in site.nodes.values()),
        "one_epoch_total": int(all(len(epochs) == 1 for epochs in epochs_by_domain)),
        "quarantined_total": sum(node.is_quarantined for node in site.nodes.values()),
        "alarms_total": sum(len(node.alarms) for node in site.nodes.values()),
        "excess_watts": round(excess_watts, 1),
    }


def _live_epochs(checker: Checker) -> set[Epoch | None]:
    """Return the epochs of a domain's nodes that are not retired."""
    return {
        account.epoch
        for node_id, account in checker.accounts.items()
        if not checker.nodes[node_id].is_retired
    }
