"""Disk rollbacks and a malicious member on a lossy network.

Only peers can detect a rollback, so the other nodes stay up.
"""

from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.ledger.messages import AccountUpdate
from cluster.power.rows import Credit, PowerDemand
from cluster.power.units import BudgetVersion
from simulations.power.node import PowerNode
from simulations.power.operator import DOMAIN_ID
from simulations.power.site import Site

ROUNDS = 5
ROUND_SECONDS = 25.0
WARM_SECONDS = 20.0
DOWN_SECONDS = 2.0
REPLACED_SECONDS = 10.0
ENTRIES_MAX = 30
LIE_SECONDS = 2.0


@dataclass(slots=True)
class DiskRollbacks:
    """Rolls back one disk per round while a member broadcasts false rows."""

    site: Site
    lies: bool = True
    set_back: dict[NodeId, None] = field(default_factory=dict)
    noticed_total: int = 0
    forgotten_total: int = 0

    def play(self) -> None:
        """Run all rounds and a recovery period."""
        site = self.site
        site.checker.checks_nodes = False  # a rolled-back disk misstates the node's balance
        liar = next(iter(site.nodes.values()))
        if self.lies:
            site.world.at(WARM_SECONDS, self._lie, liar)
        for number in range(ROUNDS):
            begin = WARM_SECONDS + number * ROUND_SECONDS
            site.world.at(begin, site.shift)
            site.world.at(begin + site.chance.uniform(0.5, 4.0), self._set_back, liar)
        site.run_until(WARM_SECONDS + (ROUNDS + 1) * ROUND_SECONDS)

    def _set_back(self, liar: PowerNode) -> None:
        site = self.site
        node = site.chance.choice([node for node in site.living if node is not liar and node.is_up])
        site.crash(node, DOWN_SECONDS)
        self.forgotten_total += node.disk.set_back(site.chance.randint(1, ENTRIES_MAX))
        self.set_back[node.node_id] = None
        site.world.after(REPLACED_SECONDS, self._replace, node)

    def _replace(self, node: PowerNode) -> None:
        self.noticed_total += is_held(node)
        self.site.kill(node)
        self.site.replace(node)

    def _lie(self, liar: PowerNode) -> None:
        site = self.site
        for node in site.living:
            rows = [] if liar.power is None else liar.power.rows(liar.now)
            for _, row in rows:
                report = replace(
                    row,
                    version=BudgetVersion(sequence=0, watts=2**60),
                    demand=PowerDemand(
                        demand_watts=2**62, minimum_watts=2**62, maximum_watts=2**62
                    ),
                    credits=(Credit(donor=node.node_id, sequence=10**9),),
                )
                if node is not liar:
                    site.send(liar.node_id, node.node_id, (DOMAIN_ID, AccountUpdate(row=report)))
        site.world.after(LIE_SECONDS, self._lie, liar)


def is_held(node: PowerNode) -> bool:
    """Return whether a running node withholds its shares because its ledger is suspect."""
    power = node.power
    return power is not None and any(
        view.quarantine or (view.own_shares > 0 and view.allowance_watts == 0)
        for view in power.view(node.now).ledgers
    )
